# shellcheck shell=sh
# Removes the service that reads the secrets: now, in case an earlier run has left it, and again when stdin ends. That
# also happens if the client is killed.
#
# Input: DOCKER_CLIENT is the command that reaches dockerd, and SERVICE is the service's name.
# Output: the line "ready", once the service may be created.

remove() { $DOCKER_CLIENT service rm "$SERVICE" >/dev/null 2>&1 || true; }
remove
trap remove EXIT
trap exit HUP INT PIPE TERM
echo ready
cat >/dev/null
