//! Connects to a TCP port from inside a container's network namespace, so the port need not be published.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use nix::sched::{CloneFlags, setns};
use shoal_api::ApiError;
use shoal_engine::{ContainerError, Engine, RunState};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::containers::container_error;
use crate::limits::PORT_CONNECT_TIMEOUT;

/// Connects to a port of a running container. Tries the loopback addresses, then those of the container's interfaces.
pub(super) async fn connect(engine: &Engine, container: &str, port: u16) -> Result<TcpStream, ApiError> {
    let view = engine.inspect(container).map_err(container_error)?;
    let RunState::Running { pid, .. } = view.state else {
        return Err(container_error(ContainerError::NotRunning(view.record.id.clone())));
    };
    let mut addresses: Vec<IpAddr> = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    for interface in &view.record.network.interfaces {
        addresses.push(interface.address.address);
    }
    let connected = timeout(PORT_CONNECT_TIMEOUT, connect_in_namespace(pid, addresses, port)).await;
    connected
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .map_err(|error| {
            ApiError::unavailable(format!(
                "failed to connect to port {port} in container {}: {error}; check that a process listens on it",
                view.record.name
            ))
        })
}

/// Connects to the first address that accepts, in the network namespace of process `pid`. If none does, returns the
/// first address's error.
async fn connect_in_namespace(pid: i32, addresses: Vec<IpAddr>, port: u16) -> io::Result<TcpStream> {
    let (sender, receiver) = oneshot::channel();
    // A thread that enters the namespace stays there, so a new one is used. The sockets keep that namespace when other
    // threads use them.
    std::thread::Builder::new().spawn(move || drop(sender.send(create_sockets(pid, &addresses))))?;
    let sockets = receiver.await.map_err(io::Error::other)??;
    let mut first_error = None;
    for (address, socket) in sockets {
        match socket.connect(SocketAddr::new(address, port)).await {
            Ok(stream) => return stream.set_nodelay(true).map(|()| stream),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    Err(first_error.unwrap_or_else(|| io::Error::other("failed to create a socket")))
}

/// Enters the namespace of process `pid`, and creates a socket for each address whose family the kernel supports.
fn create_sockets(pid: i32, addresses: &[IpAddr]) -> io::Result<Vec<(IpAddr, TcpSocket)>> {
    setns(File::open(format!("/proc/{pid}/ns/net"))?, CloneFlags::CLONE_NEWNET)?;
    let mut sockets = Vec::new();
    for address in addresses {
        let created = match address {
            IpAddr::V4(_) => TcpSocket::new_v4(),
            IpAddr::V6(_) => TcpSocket::new_v6(),
        };
        if let Ok(socket) = created {
            sockets.push((*address, socket));
        }
    }
    Ok(sockets)
}
