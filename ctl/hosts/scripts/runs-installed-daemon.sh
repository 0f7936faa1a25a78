# shellcheck shell=sh
# Checks whether the running daemon is the installed program. An installation replaces the file, so a daemon that has
# not restarted since has another inode.
#
# Input: DAEMON comes from find-daemon.sh.
# Output: "yes", or nothing.

for file in /usr/bin/shoald /usr/local/bin/shoald; do
    # shellcheck disable=SC3013 # dash, Bash and BusyBox all have -ef.
    [ ! "$DAEMON/exe" -ef "$file" ] || echo yes
done
