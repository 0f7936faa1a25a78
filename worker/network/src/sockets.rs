//! The sockets of a container's resolver: opened in its namespace, served from outside.

use std::fs::File;
use std::io;
use std::net::{SocketAddrV4, TcpListener, UdpSocket};
use std::path::Path;
use std::sync::Arc;

use nix::sched::{CloneFlags, setns};

use super::firewall::ResolverPorts;
use super::netlink::{cookie_of, in_throw_away_thread};

/// Sockets on 127.0.0.11 in a container's namespace, at ports that nobody else had. Queries to port 53 come here.
#[derive(Debug)]
pub struct ResolverSockets {
    /// For datagrams; does not block.
    pub udp: UdpSocket,
    /// For connections; does not block.
    pub tcp: TcpListener,
    /// Opens others where these are.
    pub(crate) door: NamespaceDoor,
    pub(super) ports: ResolverPorts,
    /// Of their namespace; none before Linux 5.14.
    pub(super) cookie: Option<u64>,
}

/// The way into a container's network namespace.
#[derive(Debug, Clone)]
pub(crate) struct NamespaceDoor(Arc<File>);

impl NamespaceDoor {
    /// Does work there that does not block for long: sockets that it opens stay there.
    pub(crate) async fn within<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let namespace = Arc::clone(&self.0);
        let enter = move || {
            in_throw_away_thread(|| {
                setns(&*namespace, CloneFlags::CLONE_NEWNET)?;
                work()
            })
        };
        tokio::task::spawn_blocking(enter).await?
    }
}

impl ResolverSockets {
    /// Opens them in the namespace that is kept on a file.
    pub(super) fn open(namespace: &Path) -> io::Result<Self> {
        in_throw_away_thread(|| {
            let namespace = File::open(namespace)?;
            setns(&namespace, CloneFlags::CLONE_NEWNET)?;
            // A port of its own, so that a container may have a name server on every address.
            let any = SocketAddrV4::new(ResolverPorts::ADDRESS, 0);
            let (udp, tcp) = (UdpSocket::bind(any)?, TcpListener::bind(any)?);
            udp.set_nonblocking(true)?;
            tcp.set_nonblocking(true)?;
            let ports = ResolverPorts { udp: udp.local_addr()?.port(), tcp: tcp.local_addr()?.port() };
            let cookie = cookie_of(&udp).ok();
            Ok(Self { udp, tcp, door: NamespaceDoor(Arc::new(namespace)), ports, cookie })
        })
    }
}
