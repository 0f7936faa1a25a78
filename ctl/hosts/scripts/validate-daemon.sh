# shellcheck shell=sh
# Has a new shoald validate the running daemon's settings, including the flags that its unit gives it.
#
# Input: DAEMON comes from find-daemon.sh, and SHOALD is the path of the new program.
# Output: the exit code says whether the settings are valid, and stderr says why not.

cd "$DAEMON/cwd" || exit
tail -z -n +2 "$DAEMON/cmdline" | xargs -0 "$SHOALD" --validate
