//! Decides which addresses the published hosts have in DNS.
//!
//! If no serving node has a public address of one family, the existing records of that family are left as they are.
//! Stale records may still work, whereas a host without records cannot be reached at all.

use std::collections::BTreeSet;
use std::net::IpAddr;

use shoal_proto::model::{FloatingNode, Labels};
use shoal_syntax::label::{self, LabelError, PUBLIC_ADDRESS};

use crate::AddressRecords;
use crate::labels::floating::is_unicast;
use crate::limits::PUBLISHED_ADDRESSES_MAX;
use crate::routes::provider;
use crate::store::Tables;

/// Returns the records that the hosts should have, or `None` if no serving node has a public address.
pub(super) fn wanted(tables: &Tables, hosts: &[&str], serving: &[FloatingNode]) -> Option<AddressRecords> {
    let all: BTreeSet<IpAddr> = serving.iter().flat_map(|node| public_addresses(tables, node)).collect();
    let ipv4 = all
        .iter()
        .filter(|address| address.is_ipv4())
        .take(PUBLISHED_ADDRESSES_MAX);
    let ipv6 = all
        .iter()
        .filter(|address| address.is_ipv6())
        .take(PUBLISHED_ADDRESSES_MAX);
    let addresses: Vec<IpAddr> = ipv4.chain(ipv6).copied().collect();
    if addresses.is_empty() {
        return None;
    }
    let hosts = hosts
        .iter()
        .map(|host| ((*host).to_owned(), provider(tables, host)))
        .collect();
    Some(AddressRecords { hosts, addresses })
}

/// Returns the addresses in the node's label `PUBLIC_ADDRESS`, or else its advertised address if that is public. In a
/// cloud, nodes advertise private addresses, and publishing those would take a working site off the internet.
fn public_addresses(tables: &Tables, node: &FloatingNode) -> Vec<IpAddr> {
    let stated = tables
        .node(node.id)
        .and_then(|stored| stated_addresses(&stored.spec.labels).ok())
        .unwrap_or_default();
    let is_private = match node.address {
        // The second range is 100.64.0.0/10, for carrier-grade NAT.
        IpAddr::V4(address) => address.is_private() || matches!(address.octets(), [100, 64..128, ..]),
        IpAddr::V6(address) => address.is_unique_local(),
    };
    if stated.is_empty() && !is_private && is_unicast(node.address) {
        vec![node.address]
    } else {
        stated
    }
}

/// Reads the public addresses in a node's labels.
pub(crate) fn stated_addresses(labels: &Labels) -> Result<Vec<IpAddr>, LabelError> {
    let parse = |entry: &str| {
        let address = entry.parse().ok().filter(|address| is_unicast(*address));
        address.ok_or_else(|| LabelError::invalid(PUBLIC_ADDRESS, entry, "use an IP address that clients can reach"))
    };
    label::list(labels, PUBLIC_ADDRESS)?.into_iter().map(parse).collect()
}
