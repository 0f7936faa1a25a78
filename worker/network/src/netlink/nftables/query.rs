//! The request header and the chain description shared by the code that reads nftables state.

use netlink_packet_netfilter::nftables::NfTablesMessage;
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily};

/// An existing chain, from any table.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FoundChain {
    pub(crate) table: String,
    pub(crate) name: String,
    /// The number of rules in the chain plus references to it.
    pub(crate) uses: u32,
    /// Whether it is a forward chain that drops whatever no rule accepts.
    pub(crate) drops_forwarded: bool,
    /// Whether it is a prerouting or forward filter chain, whose rules could deny packets.
    pub(crate) filters: bool,
    /// Whether it is on the forward hook.
    pub(crate) forward: bool,
    /// Whether it is a filter chain on the input hook.
    pub(crate) input: bool,
    /// Whether it is a NAT chain on the prerouting hook.
    pub(crate) translates: bool,
    /// Whether it is a base chain whose policy is to drop.
    pub(crate) drops_by_policy: bool,
    /// Lower is earlier.
    pub(crate) priority: i32,
    /// The kernel's `NFPROTO_*` number.
    pub(crate) family: u8,
}

pub(super) fn request_message(message: NfTablesMessage) -> NetfilterMessage {
    NetfilterMessage::new(NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, 0), message)
}
