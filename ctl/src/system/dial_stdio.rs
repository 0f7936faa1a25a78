//! `shoal system dial-stdio`: relays standard input and output to the daemon. It is the remote half of `ssh://`.

use std::io::ErrorKind;

use shoal_client::{Endpoint, read_hijacked};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::input::stdin;
use shoal_console::streams::print_bytes;
use tokio::io::{AsyncWriteExt, copy, split};

/// Relays until the daemon closes the connection. The end of standard input closes only the sending half.
pub(crate) async fn dial_stdio(endpoint: &Endpoint) -> Result<u8, Error> {
    let (mut from_daemon, mut to_daemon) = split(endpoint.dial().await?);
    let mut input = stdin()?;
    shoal_spawn::spawn(async move {
        // If the daemon stops reading, its response still has to be relayed, so errors here are not fatal.
        let _copied = copy(&mut input, &mut to_daemon).await;
        let _closed = to_daemon.shutdown().await;
    });
    let mut buffer = vec![0; 32 * 1024];
    loop {
        match read_hijacked(&mut from_daemon, &mut buffer).await {
            Ok(0) => return Ok(EXIT_SUCCESS),
            Ok(count) => print_bytes(&buffer[..count])?,
            // A Unix socket reports a reset after its last byte if the daemon left input unread.
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return Ok(EXIT_SUCCESS),
            Err(error) => {
                return Err(Error::Body {
                    action: "relay the connection",
                    source: error.into(),
                });
            }
        }
    }
}
