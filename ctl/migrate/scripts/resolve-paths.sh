# shellcheck shell=sh
# Resolves the symbolic links in paths, which need not exist.
#
# Input: absolute paths on stdin, each followed by a null byte.
# Output: their real paths, in the same order and form.

xargs -0r realpath -mz --
