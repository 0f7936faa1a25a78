//! Tests which addresses and ports of new hosts reach each other, before anything is installed.
//!
//! Each host runs the uploaded client as `shoal probe`, and exchanges lines of JSON with a [`Prober`]:
//!
//! 1. The first request has a token and the ports to listen on. The response lists the ports that are already in use.
//! 2. Each later request lists targets on other hosts. The response lists those that this host cannot reach.
//!
//! A listener answers with its token, which proves that it is the host that was meant, and not another one with the
//! same private address.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shoal_client::ssh::quote;
use shoal_console::error::Error;
use shoal_console::input::stdin;
use shoal_console::streams::print_line;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::connection::{Connection, Session};
use crate::firewall::Port;
use crate::limits::{HOST_OUTPUT_BYTES_MAX, PROBE_RESEND_INTERVAL, PROBE_TIMEOUT};
use crate::ssh::allow_many_files;
use crate::upload::Upload;

/// One port at one address of a host, which the other hosts try to reach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProbeTarget {
    /// The host's name.
    pub(crate) host: String,
    pub(crate) address: IpAddr,
    pub(crate) port: Port,
    /// What the listener must answer. It is empty for a daemon's TCP port, which only has to accept the connection.
    pub(crate) token: String,
}

/// The client's end of `shoal probe`.
#[derive(Debug)]
pub(crate) struct Prober {
    session: Session,
}

impl Prober {
    /// Starts `shoal probe` from the uploaded package.
    pub(crate) async fn start(connection: &Connection, upload: &Upload) -> io::Result<Self> {
        let command = format!("exec {} probe", quote(&upload.program("shoal")));
        let session = connection.start(&command).await?;
        Ok(Self { session })
    }

    /// Has the host answer with `token` on the ports. Returns those that another program uses. This is the first
    /// request.
    pub(crate) async fn listen(&mut self, token: &str, ports: &[Port]) -> io::Result<Vec<Port>> {
        self.exchange(&serde_json::to_string(&(token, ports))?).await
    }

    /// Returns the targets that the host does not reach.
    pub(crate) async fn unreachable(&mut self, targets: &[ProbeTarget]) -> io::Result<Vec<ProbeTarget>> {
        self.exchange(&serde_json::to_string(targets)?).await
    }

    /// Ends `shoal probe`, and returns when its ports are free again.
    pub(crate) async fn stop(self) -> io::Result<()> {
        self.session.finish().await?;
        Ok(())
    }

    async fn exchange<T: DeserializeOwned>(&mut self, request: &str) -> io::Result<T> {
        self.session.write_line(request).await?;
        let response = self.session.read_line().await?;
        Ok(serde_json::from_str(&response)?)
    }
}

/// Runs the host's end of `shoal probe`, on standard input and output.
pub async fn serve_probes() -> Result<(), Error> {
    allow_many_files();
    let failed = |source| Error::Input { source };
    let invalid = |error: serde_json::Error| failed(error.into());
    let mut lines = BufReader::new(stdin()?.take(HOST_OUTPUT_BYTES_MAX)).lines();
    let first = lines.next_line().await.map_err(failed)?.unwrap_or_default();
    let (token, ports): (String, Vec<Port>) = serde_json::from_str(&first).map_err(invalid)?;
    let mut in_use = Vec::new();
    for port in ports {
        // An IPv6 socket serves both families, but the host may have no IPv6.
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
        let targets: Vec<ProbeTarget> = serde_json::from_str(&line).map_err(invalid)?;
        let unreached = unreachable(targets, PROBE_TIMEOUT).await;
        print_line(&serde_json::to_string(&unreached).map_err(invalid)?)?;
    }
    Ok(())
}

/// Starts a task that sends the token to each TCP connection, or echoes it over UDP. Returns the bound port's number.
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

/// Probes all targets at once, and returns those that do not answer with their token within `limit`.
async fn unreachable(targets: Vec<ProbeTarget>, limit: Duration) -> Vec<ProbeTarget> {
    let answers = join_all(targets.iter().map(|target| is_reached(target, limit))).await;
    let mut unreached = Vec::new();
    for (target, has_answered) in targets.into_iter().zip(answers) {
        if !has_answered {
            unreached.push(target);
        }
    }
    unreached
}

async fn is_reached(target: &ProbeTarget, limit: Duration) -> bool {
    match timeout(limit, fetch_reply(target)).await {
        Ok(outcome) => outcome.is_ok_and(|reply| reply == target.token.as_bytes()),
        Err(_elapsed) => false,
    }
}

/// Returns as many bytes of the target's reply as its token has. Over UDP, it asks until there is a reply.
async fn fetch_reply(target: &ProbeTarget) -> io::Result<Vec<u8>> {
    let token = target.token.as_bytes();
    let mut reply = vec![0; token.len()];
    match target.port {
        Port::Tcp(port) => {
            let mut stream = TcpStream::connect((target.address, port)).await?;
            stream.read_exact(&mut reply).await?;
        }
        Port::Udp(port) => {
            let any_address = if target.address.is_ipv4() {
                "0.0.0.0:0"
            } else {
                "[::]:0"
            };
            // The socket is not connected, because the reply can come from another of the host's addresses.
            let socket = UdpSocket::bind(any_address).await?;
            loop {
                socket.send_to(token, (target.address, port)).await?;
                let reply_or_timeout = timeout(PROBE_RESEND_INTERVAL, socket.recv_from(&mut reply)).await;
                if reply_or_timeout.is_ok() {
                    break;
                }
            }
        }
    }
    Ok(reply)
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
                .map(|port| ProbeTarget {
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
