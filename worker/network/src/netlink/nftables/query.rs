//! The request header and the chain description shared by the code that reads nftables state.

use netlink_packet_netfilter::nftables::NfTablesMessage;
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily};

/// A chain that is there, whoever made it.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FoundChain {
    pub(crate) table: String,
    pub(crate) name: String,
    /// Rules in it and references to it.
    pub(crate) uses: u32,
    /// It sees forwarded packets and drops what no rule accepts.
    pub(crate) drops_forwarded: bool,
    /// It may refuse packets that arrive or are forwarded, if it has rules.
    pub(crate) filters: bool,
    /// It filters forwarded packets.
    pub(crate) forward: bool,
    /// It filters what is for the host itself.
    pub(crate) input: bool,
    /// Lower is earlier.
    pub(crate) priority: i32,
    /// As the kernel numbers protocol families.
    pub(crate) family: u8,
}

pub(super) fn question(message: NfTablesMessage) -> NetfilterMessage {
    NetfilterMessage::new(NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, 0), message)
}
