//! Reads the header of the PROXY protocol, versions 1 and 2, and no byte beyond it.

use std::net::IpAddr;

use tokio::io::{AsyncRead, AsyncReadExt};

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

/// Returns the client's address, or `peer` for the load balancer's own connections. `None` means an invalid header.
pub(crate) async fn read_client(stream: &mut (impl AsyncRead + Unpin), peer: IpAddr) -> Option<IpAddr> {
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
