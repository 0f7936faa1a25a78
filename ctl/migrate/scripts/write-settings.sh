# shellcheck shell=sh
# Replaces /etc/shoal/daemon.json if it differs, and then restarts a running shoald. Only root may read the new file,
# because it can have the password of a proxy.
#
# Input: the new contents on stdin. SIZE is their length in bytes, which reveals a lost connection.
# Output: none.

cd /etc/shoal || exit
(umask 077; head -c "$SIZE" >daemon.json.new)
[ "$(wc -c <daemon.json.new)" = "$SIZE" ]
if cmp -s daemon.json.new daemon.json; then rm daemon.json.new; exit; fi
[ ! -e daemon.json ] || cp -p daemon.json daemon.json.before-migration
sync daemon.json.new
mv daemon.json.new daemon.json
if systemctl is-active --quiet shoald.service; then systemctl restart shoald.service; fi
