# shellcheck shell=sh
# dockerd makes the host drop forwarded packets, and with br_netfilter even those between two containers on one of
# Shoal's bridges. This script accepts the bridges' interface group, after the user's own rules. prepare-host.sh
# installs it on the host.
#
# Input: none.
# Output: none.

for tables in iptables ip6tables; do
    $tables -w -S DOCKER-USER >/dev/null 2>&1 || continue
    for end in src dst; do
        rule="FORWARD -m devgroup --$end-group 0x5c000000 -j ACCEPT"
        # shellcheck disable=SC2086 # The rule is a list of arguments.
        $tables -w -C $rule 2>/dev/null || $tables -w -A $rule
    done
    # dockerd would masquerade the traffic between Shoal's containers in a subnet that both have. It puts its rules
    # first at each start.
    rule='POSTROUTING -m devgroup --dst-group 0x5c000000 -m conntrack ! --ctstate DNAT -j ACCEPT'
    # shellcheck disable=SC2086 # The rule is a list of arguments.
    if $tables -w -t nat -S DOCKER >/dev/null 2>&1; then
        $tables -w -t nat -D $rule 2>/dev/null || true
        $tables -w -t nat -I $rule
    fi
done
