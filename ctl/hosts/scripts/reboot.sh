# shellcheck shell=sh
# Reboots the host, and lasts until the shutdown kills it. An exit code above 128 means that the shutdown has killed
# systemctl first, which is no failure.
#
# Input: the script also ends when stdin does.
# Output: one line with the reason if the reboot is refused, and otherwise nothing.

# shellcheck disable=SC2086 # Without quotes, a message of several lines becomes one line.
said=$(systemctl reboot 2>&1 </dev/null) || [ $? -gt 128 ] || echo $said
exec cat
