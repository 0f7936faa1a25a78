# shellcheck shell=sh
# Hashes the installed programs, and those of an unpacked package.
#
# Input: INSTALL_PREFIX is /usr or /usr/local, and DIRECTORY is the path that receive-package.sh has printed.
# Output: one line for each of the two, or nothing if Shoal is not installed under that prefix.

[ -e "$INSTALL_PREFIX/bin/shoald" ] || exit 0
for prefix in "$INSTALL_PREFIX" "$DIRECTORY"; do
    cat "$prefix"/bin/shoal "$prefix"/bin/shoald "$prefix"/bin/shoal-runtime | sha256sum
done
