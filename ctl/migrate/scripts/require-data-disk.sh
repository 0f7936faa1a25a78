# shellcheck shell=sh
# Makes shoald wait for the disk of its data root. It would otherwise start empty if that disk is mounted late.
#
# Input: DATA_ROOT is the path.
# Output: none.

mkdir -p /etc/systemd/system/shoald.service.d
printf '[Unit]\nRequiresMountsFor="%s"\n' "$DATA_ROOT" >/etc/systemd/system/shoald.service.d/data-root.conf
