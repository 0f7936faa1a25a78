# shellcheck shell=sh
# Finds the process of the host's shoald, and fails unless systemd runs it. The proxy is the same program, but is in the
# mount namespace of a container.
#
# Input: none.
# Output: none. It sets DAEMON to the process's directory in /proc, for the script that follows it in the same shell.

DAEMON=
# shellcheck disable=SC2013,SC3013 # The paths have no spaces, and dash, Bash and BusyBox all have -ef.
for name in $(grep -lx shoald /proc/[0-9]*/comm 2>/dev/null); do
    if [ -z "$DAEMON" ] && [ "${name%comm}ns/mnt" -ef /proc/1/ns/mnt ]; then DAEMON=${name%/comm}; fi
done
if [ -z "$DAEMON" ] || ! systemctl --quiet is-active shoald.service; then
    echo "shoald does not run as the systemd unit shoald.service, so this host must be upgraded by hand" >&2
    exit 1
fi
