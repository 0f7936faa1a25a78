//! Reads the header of the PROXY protocol, versions 1 and 2, and no byte beyond it. It also notices a load balancer
//! that sends none, whose connections end before they name a route.

use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;

use crate::limits::{HEADERLESS_CONNECTIONS_MIN, HEADERLESS_REPORT_TIME};

/// The start of a version 2 header.
const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// The longest header of version 1, according to the specification.
const LINE_BYTES_MAX: usize = 107;

/// The commands of version 2, with the version in the upper half.
const COMMAND_LOCAL: u8 = 0x20;
const COMMAND_PROXY: u8 = 0x21;

/// The address families of version 2, with the transport in the lower half.
const UNSPECIFIED: u8 = 0;
const TCP_OVER_IPV4: u8 = 0x11;
const TCP_OVER_IPV6: u8 = 0x21;

/// The latest connections from trusted peers, for as long as all of them lack the header.
#[derive(Debug, Default)]
pub(crate) struct MissingHeaders(Mutex<Option<Series>>);

#[derive(Debug, Clone, Copy)]
struct Series {
    connections: u32,
    last_peer: IpAddr,
    last_at: Instant,
}

impl MissingHeaders {
    /// Like [`read_client`], and notes the outcome. A connection without data, as of a TCP health check, does not count.
    pub(crate) async fn read_client(&self, stream: &mut TcpStream, peer: IpAddr) -> Option<IpAddr> {
        if stream.peek(&mut [0]).await.ok()? == 0 {
            return None;
        }
        let client = read_client(stream, peer).await;
        let mut series = self.lock();
        let earlier = series.take().map_or(0, |series| series.connections);
        if client.is_none() {
            *series = Some(Series {
                connections: earlier.saturating_add(1),
                last_peer: peer.to_canonical(),
                last_at: Instant::now(),
            });
        }
        client
    }

    /// Returns a peer that keeps connecting without the header.
    pub(crate) fn peer(&self) -> Option<IpAddr> {
        let series = (*self.lock())?;
        let is_recent = series.last_at.elapsed() < HEADERLESS_REPORT_TIME;
        (is_recent && series.connections >= HEADERLESS_CONNECTIONS_MIN).then_some(series.last_peer)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Series>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the client's address, or `peer` for the load balancer's own connections. `None` means an invalid header.
async fn read_client(stream: &mut (impl AsyncRead + Unpin), peer: IpAddr) -> Option<IpAddr> {
    let mut header = vec![0; SIGNATURE.len()];
    stream.read_exact(&mut header).await.ok()?;
    if header == SIGNATURE {
        let [command, family, length_high, length_low] = stream.read_u32().await.ok()?.to_be_bytes();
        let mut addresses = vec![0; u16::from_be_bytes([length_high, length_low]).into()];
        stream.read_exact(&mut addresses).await.ok()?;
        // The client's address comes first in the address block.
        return match (command, family) {
            (COMMAND_PROXY, TCP_OVER_IPV4) => Some((*addresses.first_chunk::<4>()?).into()),
            (COMMAND_PROXY, TCP_OVER_IPV6) => Some((*addresses.first_chunk::<16>()?).into()),
            (COMMAND_LOCAL, _) | (COMMAND_PROXY, UNSPECIFIED) => Some(peer),
            _ => None,
        };
    }
    // Version 1 is a line of text.
    while header.starts_with(b"PROXY ") && !header.ends_with(b"\r\n") && header.len() < LINE_BYTES_MAX {
        header.push(stream.read_u8().await.ok()?);
    }
    let line = str::from_utf8(&header).ok()?.strip_suffix("\r\n")?;
    let fields: Vec<&str> = line.split(' ').collect();
    match fields[..] {
        ["PROXY", "TCP4" | "TCP6", client, _, _, _] => client.parse().ok(),
        ["PROXY", "UNKNOWN", ..] => Some(peer),
        _ => None,
    }
}
