#!/bin/sh
# Assigns each floating address to its holder in Hetzner Cloud. The servers must be named like the nodes.
# Every manager needs this script, the hcloud CLI, and an API token in the file below.
set -eu
HCLOUD_TOKEN=$(cat "${TOKEN_FILE:-/etc/shoal/hcloud-token}")
export HCLOUD_TOKEN

known=$(hcloud floating-ip list --output noheader --output columns=id,ip)
echo "$SHOAL_HOLDERS" | while read -r address name _; do
    [ -n "$address" ] || continue
    # hcloud lists an IPv6 address as its /64, such as 2001:db8:1:2::/64.
    id=$(echo "$known" | awk -v address="$address" '
        # Returns the first four groups, with the zeros that "::" stands for.
        function network(ip,    groups, zeros, count) {
            zeros = ":"
            for (count = split(ip, groups, ":"); count <= 8; count++) zeros = zeros "0:"
            sub(/::/, zeros, ip)
            split(ip, groups, ":")
            return groups[1] ":" groups[2] ":" groups[3] ":" groups[4]
        }
        $2 == address || (sub(/\/64$/, "", $2) && network($2) == network(address)) { print $1; exit }')
    hcloud floating-ip assign "${id:?the project has no floating IP $address}" "$name"
done
