# shellcheck shell=sh
# Installs restic, which makes the backups, with the host's package manager.
#
# Input: none.
# Output: none. After a failure, stderr says why.

export DEBIAN_FRONTEND=noninteractive
with_apt() { timeout 300 apt-get -qq -o DPkg::Lock::Timeout=120 -o Acquire::Retries=0 "$@"; }
if command -v apt-get >/dev/null; then
    # The package lists of a new host may be missing or stale.
    with_apt install -y --no-install-recommends restic 2>/dev/null || { with_apt update && with_apt install -y --no-install-recommends restic; }
elif command -v dnf >/dev/null; then
    timeout 300 dnf install -q -y restic
elif command -v zypper >/dev/null; then
    timeout 300 zypper -q -n install restic
else
    echo "it has neither apt-get, dnf nor zypper" >&2
    exit 1
fi >/dev/null </dev/null
