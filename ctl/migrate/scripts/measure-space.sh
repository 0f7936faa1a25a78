# shellcheck shell=sh
# Measures the room for Shoal's data root, which need not exist yet.
#
# Input: DATA_ROOT is its path.
# Output: the kibibytes that it already uses, if it exists, and those that are free on its disk, each on a line.

root=$DATA_ROOT
if [ -d "$root" ]; then du -sxk "$root" 2>/dev/null | cut -f1; fi
while [ ! -d "$root" ]; do root=$(dirname "$root"); done
df -Pk "$root" | awk 'NR == 2 { print $4 }'
