//! The sockets of the containers' DNS resolvers. They are opened in each container's namespace and served by the daemon
//! from outside.
//!
//! A container keeps the same sockets for as long as its endpoint exists. The engine has the keeper hold duplicates and
//! returns them to this module after a restart, so queries wait in the sockets while no daemon runs.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::net::{SocketAddrV4, TcpListener, UdpSocket};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nix::sched::{CloneFlags, setns};
use shoal_spawn::spawn_blocking;

use crate::firewall::ResolverPorts;
use crate::netlink::{cookie_of, on_temporary_thread};

/// The DNS sockets of all containers, by container ID. Clones share the same table.
#[derive(Debug, Clone, Default)]
pub struct DnsSockets(Arc<Mutex<HashMap<String, Arc<ResolverSockets>>>>);

/// Sockets on ephemeral ports of 127.0.0.11 in a container's namespace. Queries to port 53 are redirected to them.
#[derive(Debug)]
pub struct ResolverSockets {
    /// Non-blocking.
    pub udp: UdpSocket,
    /// Non-blocking.
    pub tcp: TcpListener,
    pub(crate) ports: ResolverPorts,
    /// The namespace's cookie. `None` before Linux 5.14.
    pub(crate) cookie: Option<u64>,
    namespace: File,
    search: Mutex<Vec<String>>,
}

impl DnsSockets {
    /// Returns a container's sockets. If it has none yet, opens them in the namespace mounted at `namespace`.
    ///
    /// # Errors
    /// Fails if the namespace does not exist or a socket cannot be opened.
    pub fn open(&self, container: &str, namespace: &Path) -> io::Result<Arc<ResolverSockets>> {
        if let Some(known) = self.table().get(container) {
            return Ok(Arc::clone(known));
        }
        let namespace = File::open(namespace)?;
        // Use an ephemeral port, so that the container can run its own DNS server on the wildcard address.
        let any = SocketAddrV4::new(ResolverPorts::ADDRESS, 0);
        let (udp, tcp) = enter(&namespace, || Ok((UdpSocket::bind(any)?, TcpListener::bind(any)?)))?;
        let opened = Arc::new(ResolverSockets::new(udp, tcp, namespace)?);
        Ok(Arc::clone(self.table().entry(container.to_owned()).or_insert(opened)))
    }

    /// Takes over the sockets that an earlier daemon opened. Must be called before the container's endpoint is adopted.
    ///
    /// # Errors
    /// Fails if the namespace does not exist or the descriptors are not IP sockets.
    pub fn inherit(&self, container: &str, namespace: &Path, udp: OwnedFd, tcp: OwnedFd) -> io::Result<()> {
        let sockets = ResolverSockets::new(udp.into(), tcp.into(), File::open(namespace)?)?;
        self.table().insert(container.to_owned(), Arc::new(sockets));
        Ok(())
    }

    /// Forgets a container's sockets, which would otherwise keep its namespace alive.
    pub fn remove(&self, container: &str) {
        self.table().remove(container);
    }

    fn table(&self) -> MutexGuard<'_, HashMap<String, Arc<ResolverSockets>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ResolverSockets {
    fn new(udp: UdpSocket, tcp: TcpListener, namespace: File) -> io::Result<Self> {
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        let ports = ResolverPorts {
            udp: udp.local_addr()?.port(),
            tcp: tcp.local_addr()?.port(),
        };
        let cookie = cookie_of(&udp).ok();
        Ok(Self {
            udp,
            tcp,
            ports,
            cookie,
            namespace,
            search: Mutex::default(),
        })
    }

    /// Sets the domains in which the resolver looks for names without a dot that no container has. The resolver
    /// searches on the container's behalf: its resolv.conf says `ndots:0` so that container names are tried first, and
    /// musl then ignores the search list.
    pub fn set_search_domains(&self, domains: Vec<String>) {
        *self.search.lock().unwrap_or_else(PoisonError::into_inner) = domains;
    }

    pub(super) fn search_domains(&self) -> Vec<String> {
        self.search.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Runs short blocking work inside the namespace. Sockets that it opens stay in that namespace.
    pub(super) async fn within<T: Send + 'static>(
        self: Arc<Self>,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        spawn_blocking(move || enter(&self.namespace, work)).await?
    }
}

fn enter<T: Send>(namespace: &File, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    on_temporary_thread(|| {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        work()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherited_sockets_are_reused_with_their_waiting_queries() {
        let (udp, tcp) = (
            UdpSocket::bind("127.0.0.1:0").unwrap(),
            TcpListener::bind("127.0.0.1:0").unwrap(),
        );
        let address = udp.local_addr().unwrap();
        UdpSocket::bind("127.0.0.1:0")
            .unwrap()
            .send_to(b"query", address)
            .unwrap();
        let table = DnsSockets::default();
        table
            .inherit("c", Path::new("/proc/self/ns/net"), udp.into(), tcp.into())
            .unwrap();

        let sockets = table.open("c", Path::new("/nonexistent")).unwrap();
        assert_eq!(sockets.ports.udp, address.port());
        sockets.udp.set_nonblocking(false).unwrap();
        assert_eq!(sockets.udp.recv(&mut [0; 16]).unwrap(), 5);
        table.remove("c");
        table.open("c", Path::new("/nonexistent")).unwrap_err();
    }
}
