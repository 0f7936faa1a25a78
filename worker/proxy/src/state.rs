//! What all connections share, and what the requests of one connection share.

use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use hyper::header::HeaderValue;
use tokio::sync::watch;

use crate::access_log::AccessLog;
use crate::activity::Activity;
use crate::proxy_protocol::MissingHeaders;
use crate::table::Table;

/// What all connections share.
#[derive(Debug)]
pub(crate) struct ProxyState {
    pub(crate) table: ArcSwap<Table>,
    pub(crate) log: AccessLog,
    pub(crate) is_stopping: watch::Sender<bool>,
    pub(crate) missing_headers: MissingHeaders,
}

impl ProxyState {
    /// Returns a peer that must send the PROXY header, but keeps connecting without it.
    pub(crate) fn headerless_peer(&self) -> Option<IpAddr> {
        let settings = Arc::clone(&self.table.load().settings);
        let peer = self.missing_headers.peer()?;
        (settings.proxy_protocol && settings.trusts(peer)).then_some(peer)
    }
}

/// One connection of a client, as its requests see it.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) proxy: Arc<ProxyState>,
    /// The index of the thread that serves the connection, which selects the pools of connections to tasks.
    pub(crate) thread: usize,
    pub(crate) activity: Arc<Activity>,
    pub(crate) origin: Origin,
}

/// Where a request comes from.
#[derive(Debug, Clone)]
pub(crate) struct Origin {
    pub(crate) address: IpAddr,
    pub(crate) address_text: HeaderValue,
    pub(crate) is_tls: bool,
    /// Whether the connection to the proxy uses TLS 1.2, the oldest version that it accepts.
    pub(crate) is_tls12: bool,
}

impl Origin {
    pub(crate) fn new(address: IpAddr, is_tls: bool) -> Self {
        let address = address.to_canonical();
        Self {
            address,
            address_text: address
                .to_string()
                .try_into()
                .unwrap_or(HeaderValue::from_static("unknown")),
            is_tls,
            is_tls12: false,
        }
    }

    pub(crate) fn scheme(&self) -> &'static str {
        if self.is_tls { "https" } else { "http" }
    }
}
