# shellcheck shell=sh
# Defines the functions that add rules to firewalld. Users also paste them into their own shells.
#
# Input: none. The arguments of each function are flags of firewall-cmd.
# Output: none.

# Reloading the permanent configuration instead would drop the rules that other programs have added at runtime.
add_rules() {
    firewall-cmd "$@"
    firewall-cmd --permanent "$@"
}

# A packet meets the rules of only one zone, and the nodes' interface may be in any. These rules name their sources.
admit_nodes() {
    for zone in $(firewall-cmd --get-default-zone; firewall-cmd --get-active-zones | cut -d' ' -f1); do
        add_rules --zone="$zone" "$@"
    done
}

# These rules admit everyone, so they go only to the default zone, and to that of the preferred default route.
admit_visitors() {
    uplink=$({ ip -4 route show default; ip -6 route show default; } | sed -n 's/.* dev \([^ ]*\).*/\1/p' | head -n 1)
    default_zone=$(firewall-cmd --get-default-zone)
    zone=$(firewall-cmd --get-zone-of-interface="$uplink" 2>/dev/null) || zone=$default_zone
    add_rules --zone="$default_zone" "$@"
    if [ "$zone" != "$default_zone" ]; then add_rules --zone="$zone" "$@"; fi
}
