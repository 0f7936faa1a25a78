# shellcheck shell=sh
# Lists the directories that a container must mount to run the host's own `sleep`.
#
# Input: none.
# Output: those that exist, one on each line.

ls -d /bin /lib /lib64 /usr 2>/dev/null || true
