# shellcheck shell=sh
# Runs the user's command before a reboot. A lost connection must not end it, so its output goes to a file, and only
# the program that shows that file depends on the connection.
#
# Input: COMMAND is a shell command.
# Output: the command's, which also stays in /var/log/shoal-maintenance.log. The exit code is the command's.

exec 9>/run/shoal-maintenance.lock
flock -n 9 || { echo "waiting for the command of an earlier run"; flock 9; }
[ "$COMMAND" != : ] || exit 0
log=/var/log/shoal-maintenance.log
install -m 600 /dev/null "$log"
setsid sh -c "$COMMAND" >"$log" 2>&1 </dev/null 9>&- &
tail -n +1 -s 0.2 --pid=$! -f "$log" || true
wait $!
