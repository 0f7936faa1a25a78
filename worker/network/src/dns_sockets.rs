//! The sockets of a container's DNS resolver. They are opened in its namespace and served by the daemon from outside.

use std::fs::File;
use std::io;
use std::net::{SocketAddrV4, TcpListener, UdpSocket};
use std::path::Path;
use std::sync::Arc;

use nix::sched::{CloneFlags, setns};

use super::firewall::ResolverPorts;
use super::netlink::{cookie_of, on_temporary_thread};

/// Sockets on ephemeral ports of 127.0.0.11 in a container's namespace. Queries to port 53 are redirected to them.
#[derive(Debug)]
pub struct ResolverSockets {
    /// Non-blocking.
    pub udp: UdpSocket,
    /// Non-blocking.
    pub tcp: TcpListener,
    /// Used to open more sockets in the same namespace.
    pub(crate) netns: NetnsHandle,
    pub(super) ports: ResolverPorts,
    /// The namespace's cookie. `None` before Linux 5.14.
    pub(super) cookie: Option<u64>,
}

/// A handle to a container's network namespace.
#[derive(Debug, Clone)]
pub(crate) struct NetnsHandle(Arc<File>);

impl NetnsHandle {
    /// Runs short blocking work inside the namespace. Sockets that it opens stay in that namespace.
    pub(crate) async fn within<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let namespace = Arc::clone(&self.0);
        let enter = move || {
            on_temporary_thread(|| {
                setns(&*namespace, CloneFlags::CLONE_NEWNET)?;
                work()
            })
        };
        tokio::task::spawn_blocking(enter).await?
    }
}

impl ResolverSockets {
    /// Opens the sockets in the namespace mounted at `namespace`.
    pub(super) fn open(namespace: &Path) -> io::Result<Self> {
        on_temporary_thread(|| {
            let namespace = File::open(namespace)?;
            setns(&namespace, CloneFlags::CLONE_NEWNET)?;
            // Use an ephemeral port, so that the container can run its own DNS server on the wildcard address.
            let any = SocketAddrV4::new(ResolverPorts::ADDRESS, 0);
            let (udp, tcp) = (UdpSocket::bind(any)?, TcpListener::bind(any)?);
            udp.set_nonblocking(true)?;
            tcp.set_nonblocking(true)?;
            let ports = ResolverPorts { udp: udp.local_addr()?.port(), tcp: tcp.local_addr()?.port() };
            let cookie = cookie_of(&udp).ok();
            Ok(Self { udp, tcp, netns: NetnsHandle(Arc::new(namespace)), ports, cookie })
        })
    }
}
