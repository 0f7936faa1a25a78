# shellcheck shell=sh
# Measures the blocks that directories occupy. Unlike Docker's sizes, these leave out the holes of sparse files.
#
# Input: the directories on stdin, one on each line.
# Output: a line for each, with its kibibytes. The line is empty if the directory is gone.

while IFS= read -r directory; do
    printf '%s\n' "$(du -skD -- "$directory" 2>/dev/null | cut -f1)"
done
