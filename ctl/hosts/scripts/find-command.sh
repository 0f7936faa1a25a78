# shellcheck shell=sh
# Checks whether a command that run-command.sh has started is still running.
#
# Output: "yes", or nothing.

flock -n /run/shoal-maintenance.lock true || echo yes
