//! Reads the header of the PROXY protocol, versions 1 and 2, and no byte beyond it.

use std::net::IpAddr;

use tokio::io::{AsyncRead, AsyncReadExt};

const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
const LINE_BYTES_MAX: usize = 107;

/// Returns the client's address, or `peer` for the load balancer's own connections. `None` means an invalid header.
pub(crate) async fn read_client(stream: &mut (impl AsyncRead + Unpin), peer: IpAddr) -> Option<IpAddr> {
    let mut header = vec![0; SIGNATURE.len()];
    stream.read_exact(&mut header).await.ok()?;
    if header == SIGNATURE {
        let [command, family, high, low] = stream.read_u32().await.ok()?.to_be_bytes();
        let mut rest = vec![0; u16::from_be_bytes([high, low]).into()];
        stream.read_exact(&mut rest).await.ok()?;
        return match (command, family) {
            (0x21, 0x11) => Some((*rest.first_chunk::<4>()?).into()),
            (0x21, 0x21) => Some((*rest.first_chunk::<16>()?).into()),
            (0x20, _) | (0x21, 0) => Some(peer),
            _ => None,
        };
    }
    while header.starts_with(b"PROXY ") && !header.ends_with(b"\r\n") && header.len() < LINE_BYTES_MAX {
        header.push(stream.read_u8().await.ok()?);
    }
    match str::from_utf8(&header)
        .ok()?
        .strip_suffix("\r\n")?
        .split(' ')
        .collect::<Vec<_>>()[..]
    {
        ["PROXY", "TCP4" | "TCP6", client, _, _, _] => client.parse().ok(),
        ["PROXY", "UNKNOWN", ..] => Some(peer),
        _ => None,
    }
}
