#!/bin/sh
# Assigns each floating IPv4 address to its holder in Hetzner Cloud. The servers must be named like the nodes.
# Every manager needs this script, the hcloud CLI, and an API token in the file below.
set -eu
HCLOUD_TOKEN=$(cat "${TOKEN_FILE:-/etc/shoal/hcloud-token}")
export HCLOUD_TOKEN

known=$(hcloud floating-ip list --output noheader --output columns=id,ip)
echo "$SHOAL_HOLDERS" | while read -r address name _; do
    [ -n "$address" ] || continue
    id=$(echo "$known" | awk -v address="$address" '$2 == address { print $1 }')
    hcloud floating-ip assign "${id:?the project has no floating IP $address}" "$name"
done
