//! The main thread of the tunnel's process. It serves the control socket for one daemon at a time, and keeps the tunnel
//! running while no daemon is connected.

use std::io;
use std::path::Path;

use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use shoal_network::{Tunnel, TunnelSetup};
use shoal_proxy::control::Channel;
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};

/// Runs the tunnel until SIGTERM, or until it fails.
pub fn run_tunnel(socket: &Path) -> io::Result<()> {
    // Other processes of this user must not read the keys.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            _ = terminate.recv() => Ok(()),
            failed = serve(UnixListener::bind(socket)?) => failed,
        }
    })
}

/// Accepts connections from daemons. A daemon first sends the tunnel's descriptors, and then requests. The first
/// request with a setup starts the tunnel, a request without one only polls it, and each reply is the tunnel's status.
async fn serve(listener: UnixListener) -> io::Result<()> {
    let mut tunnel: Option<Tunnel> = None;
    loop {
        let (stream, _) = listener.accept().await?;
        let mut channel = Channel(stream);
        // A daemon may be killed at any point, so a broken connection is no failure.
        let mut descriptors = channel.receive_descriptors().await.unwrap_or_default();
        while channel.next_tag().await.is_ok()
            && let Ok(request) = channel.receive::<Option<TunnelSetup>>().await
        {
            match (&mut tunnel, request) {
                (Some(tunnel), Some(setup)) => tunnel.apply(&setup)?,
                (None, Some(setup)) => tunnel = Some(Tunnel::start(&setup, std::mem::take(&mut descriptors))?),
                (_, None) => {}
            }
            let status = tunnel.as_ref().ok_or(io::ErrorKind::NotConnected)?.check()?;
            drop(channel.send(&status).await);
        }
    }
}
