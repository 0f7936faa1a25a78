# shellcheck shell=sh
# Starts shoald, now and at each boot.
#
# Input: none.
# Output: none.

systemctl --quiet enable shoald.socket shoald.service
systemctl start shoald.service
