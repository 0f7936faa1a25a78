# shellcheck shell=sh
# Checks whether a daemon's process still exists. One that systemd has restarted has another ID.
#
# Input: DAEMON is the directory in /proc that find-daemon.sh has found earlier.
# Output: "yes", or nothing.

if grep -qsx shoald "$DAEMON/comm"; then echo yes; fi
