# shellcheck shell=sh
# Finds out whether systemd starts shoald at boot.
#
# Input: none.
# Output: "yes", or nothing.

if systemctl --quiet is-enabled shoald.service; then echo yes; fi
