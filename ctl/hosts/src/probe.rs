//! Tests which addresses and ports of new hosts reach each other, before anything is installed.
//!
//! Each host runs the uploaded client as `shoal probe`. It reads a line that says where to listen and answers with the
//! ports that are in use. It then answers each line of targets with those that it cannot reach, until its input ends.
//! A listener proves with a token that it is the host that was meant, and not another with the same private address.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shoal_console::error::Error;
use shoal_console::input::stdin;
use shoal_console::streams::print_line;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::firewall::Port;
use crate::limits::{HOST_OUTPUT_BYTES_MAX, PROBE_RESEND_INTERVAL, PROBE_TIMEOUT};
use crate::package::Upload;
use crate::ssh::{Connection, Session, allow_many_files};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Target {
    /// The host's name.
    pub(crate) host: String,
    pub(crate) address: IpAddr,
    pub(crate) port: Port,
    /// Empty for a daemon's TCP port, which only has to accept the connection.
    pub(crate) token: String,
}

/// The client's end of `shoal probe`.
#[derive(Debug)]
pub(crate) struct Prober(Session);

impl Prober {
    /// Starts to listen, with the upload's directory as the token. Also returns the ports that are in use.
    pub(crate) async fn start(
        connection: &Connection,
        upload: &Upload,
        ports: &[Port],
    ) -> io::Result<(Self, Vec<Port>)> {
        let mut prober = Self(
            connection
                .start(&format!("exec {} probe", upload.program("shoal")))
                .await?,
        );
        let in_use = prober
            .exchange(serde_json::to_string(&(&upload.directory, ports))?)
            .await?;
        Ok((prober, in_use))
    }

    pub(crate) async fn unreachable(&mut self, targets: &[Target]) -> io::Result<Vec<Target>> {
        self.exchange(serde_json::to_string(targets)?).await
    }

    /// Returns when the ports are free again.
    pub(crate) async fn stop(self) -> io::Result<()> {
        self.0.finish().await.map(drop)
    }

    async fn exchange<T: DeserializeOwned>(&mut self, request: String) -> io::Result<T> {
        self.0.0.write_all((request + "\n").as_bytes()).await?;
        Ok(serde_json::from_str(&self.0.read_line().await?)?)
    }
}

/// Runs `shoal probe`.
pub async fn serve_probes() -> Result<(), Error> {
    allow_many_files();
    let failed = |source| Error::Input { source };
    let invalid = |error: serde_json::Error| failed(error.into());
    let mut lines = BufReader::new(stdin()?.take(HOST_OUTPUT_BYTES_MAX)).lines();
    let first = lines.next_line().await.map_err(failed)?.unwrap_or_default();
    let (token, ports): (String, Vec<Port>) = serde_json::from_str(&first).map_err(invalid)?;
    let mut in_use = Vec::new();
    for port in ports {
        let mut outcome = listen(Ipv6Addr::UNSPECIFIED.into(), port, token.clone()).await;
        if outcome.is_err() {
            outcome = listen(Ipv4Addr::UNSPECIFIED.into(), port, token.clone()).await;
        }
        if outcome.is_err() {
            in_use.push(port);
        }
    }
    print_line(&serde_json::to_string(&in_use).map_err(invalid)?)?;
    while let Some(line) = lines.next_line().await.map_err(failed)? {
        let targets: Vec<Target> = serde_json::from_str(&line).map_err(invalid)?;
        print_line(&serde_json::to_string(&unreachable(targets, PROBE_TIMEOUT).await).map_err(invalid)?)?;
    }
    Ok(())
}

/// Sends the token to each TCP connection, and echoes it over UDP. Returns the port's number.
async fn listen(address: IpAddr, port: Port, token: String) -> io::Result<u16> {
    match port {
        Port::Tcp(port) => {
            let listener = TcpListener::bind((address, port)).await?;
            let port = listener.local_addr()?.port();
            shoal_spawn::spawn(async move {
                while let Ok((mut stream, _)) = listener.accept().await {
                    let _gone = stream.write_all(token.as_bytes()).await;
                }
            });
            Ok(port)
        }
        Port::Udp(port) => {
            let socket = UdpSocket::bind((address, port)).await?;
            let port = socket.local_addr()?.port();
            shoal_spawn::spawn(async move {
                let mut request = vec![0; token.len()];
                while let Ok((count, sender)) = socket.recv_from(&mut request).await {
                    if request[..count] == *token.as_bytes() {
                        let _gone = socket.send_to(&request, sender).await;
                    }
                }
            });
            Ok(port)
        }
    }
}

async fn unreachable(targets: Vec<Target>, limit: Duration) -> Vec<Target> {
    let test = async |target: Target| match timeout(limit, reaches(&target)).await {
        Ok(Ok(true)) => None,
        _ => Some(target),
    };
    join_all(targets.into_iter().map(test))
        .await
        .into_iter()
        .flatten()
        .collect()
}

async fn reaches(target: &Target) -> io::Result<bool> {
    let token = target.token.as_bytes();
    let mut reply = vec![0; token.len()];
    match target.port {
        Port::Tcp(port) => {
            TcpStream::connect((target.address, port))
                .await?
                .read_exact(&mut reply)
                .await?;
        }
        Port::Udp(port) => {
            let socket = UdpSocket::bind(if target.address.is_ipv4() {
                "0.0.0.0:0"
            } else {
                "[::]:0"
            })
            .await?;
            // The socket is not connected, because the reply can come from another of the host's addresses.
            loop {
                socket.send_to(token, (target.address, port)).await?;
                if timeout(PROBE_RESEND_INTERVAL, socket.recv_from(&mut reply))
                    .await
                    .is_ok()
                {
                    break;
                }
            }
        }
    }
    Ok(reply == token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn another_host_at_the_same_address_does_not_count() {
        let address = IpAddr::from(Ipv4Addr::LOCALHOST);
        let tcp = Port::Tcp(listen(address, Port::Tcp(0), "one".to_owned()).await.unwrap());
        let udp = Port::Udp(listen(address, Port::Udp(0), "one".to_owned()).await.unwrap());
        let targets = |token: &str| {
            [tcp, udp]
                .map(|port| Target {
                    host: String::new(),
                    address,
                    port,
                    token: token.to_owned(),
                })
                .to_vec()
        };
        assert_eq!(unreachable(targets("one"), Duration::from_secs(60)).await, []);
        assert_eq!(unreachable(targets("two"), PROBE_RESEND_INTERVAL).await, targets("two"));
        assert!(listen(address, tcp, String::new()).await.is_err(), "the port is in use");
    }
}
