# shellcheck shell=sh
# Finds the host's active firewall.
#
# Input: none.
# Output: "firewall ufw", "firewall firewalld", or nothing.

if LC_ALL=C ufw status 2>/dev/null | grep -q '^Status: active'; then
    echo firewall ufw
elif firewall-cmd --state >/dev/null 2>&1; then
    echo firewall firewalld
fi
