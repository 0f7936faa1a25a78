# shellcheck shell=sh
# Finds the file systems of directories, which need not exist.
#
# Input: the directories on stdin, one on each line.
# Output: a line for each, with the device number, a space, and "used" if it is a link or has files, or else "free".

while IFS= read -r directory; do
    state=free
    if [ -L "$directory" ] || [ -n "$(ls -A "$directory" 2>/dev/null)" ]; then state=used; fi
    while [ ! -d "$directory" ]; do directory=$(dirname "$directory"); done
    echo "$(stat -Lc %d "$directory") $state"
done
