//! Keeps the WireGuard tunnel running in a helper process while this host has an encrypted network, and passes it the
//! keys and peers that the network actor publishes.
//!
//! A restarted daemon adopts the running process, so the WireGuard sessions continue. A process that runs another
//! program file or has another configuration is replaced, which costs each peer a handshake.
//!
//! The *keeper* is the process that supervises all containers, including this helper, and outlives the daemon. It holds
//! copies of the tunnel's file descriptors, so that a replacement process can take them over.
//!
//! The daemon controls the process over a socket. A request holds a new setup, or `None` if the setup is unchanged.
//! Each reply is the tunnel's status.

mod server;

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use shoal_network::{Networks, TunnelConfig, TunnelSetup, TunnelStatus};
use shoal_proxy::control::Channel;
use shoal_runtime::client::Keeper;
use shoal_runtime::signal::Signal;
use shoal_runtime::spec::ContainerId;
use tokio::time::{sleep, timeout};

use crate::helper_container::Helper;
use crate::limits::{HELPER_TIMEOUT, TUNNEL_PEERS_WAIT, TUNNEL_POLL};
pub use server::run_tunnel;

/// The name of the tunnel's directory below the exec root.
pub const TUNNEL_DIRECTORY: &str = "tunnel";

/// `shoald` is the tunnel when it is started under this name.
pub const TUNNEL_PROGRAM: &str = "/shoal-tunnel";

#[derive(Debug)]
pub(crate) struct TunnelSupervisor {
    helper: Helper,
    networks: Networks,
    current: Option<RunningTunnel>,
    /// True until the first process is opened. Only a process that an earlier daemon left is adopted: if this daemon
    /// has to open the tunnel again, the previous process has failed or is outdated.
    may_adopt: bool,
    /// Why the last attempt to apply the setup failed. A repeated error is logged only once.
    error: Option<String>,
}

/// The connection to the tunnel's process, and the setup that was last sent to it.
#[derive(Debug)]
struct RunningTunnel {
    channel: Channel,
    setup: Arc<TunnelSetup>,
}

impl TunnelSupervisor {
    pub(crate) fn new(helper: Helper, networks: Networks) -> Self {
        Self {
            helper,
            networks,
            current: None,
            may_adopt: true,
            error: None,
        }
    }

    /// Runs until the swarm scope is closed. The process keeps running.
    pub(crate) async fn run(mut self) {
        let mut wanted = self.networks.tunnel_setup();
        // Wait for the complete list of peers, because an adopted tunnel would end its sessions with the peers that are
        // missing from the setup.
        let is_complete = |setup: &Option<Arc<TunnelSetup>>| setup.as_ref().is_none_or(|setup| setup.has_all_peers);
        drop(timeout(TUNNEL_PEERS_WAIT, wanted.wait_for(is_complete)).await);
        // `has_changed` fails only once the channel is closed.
        while wanted.has_changed().is_ok() {
            let setup = wanted.borrow_and_update().clone();
            let status = self.reconcile(setup).await;
            self.networks.set_tunnel_status(status).await;
            tokio::select! {
                _ = wanted.changed() => {}
                () = sleep(TUNNEL_POLL), if self.current.is_some() || self.error.is_some() => {}
                () = until_exit(&mut self.current) => {
                    tracing::warn!("the tunnel for encrypted networks has exited; replacing it");
                    self.current = None;
                }
            }
        }
    }

    /// Applies the setup and returns the tunnel's status. After a failure, it logs the error and returns an empty
    /// status.
    async fn reconcile(&mut self, setup: Option<Arc<TunnelSetup>>) -> TunnelStatus {
        let outcome = self.apply(setup).await.map_err(|error| shoal_fs::chain(&error));
        if let Err(error) = &outcome
            && self.error.as_ref() != Some(error)
        {
            tracing::error!(error, "failed to run the tunnel for encrypted networks; retrying");
        }
        self.error = outcome.as_ref().err().cloned();
        outcome.unwrap_or_default()
    }

    /// Makes the process match the setup, or removes it if there is none. Returns its status.
    async fn apply(&mut self, setup: Option<Arc<TunnelSetup>>) -> io::Result<TunnelStatus> {
        // The connection is put back only after a success, so the attempt after a failure starts a new process.
        let current = self.current.take();
        let Some(setup) = setup else {
            remove_tunnels(&self.helper, None).await?;
            return Ok(TunnelStatus::default());
        };
        if let Some(RunningTunnel {
            mut channel,
            setup: sent,
        }) = current
            && sent.config == setup.config
        {
            let change = if Arc::ptr_eq(&sent, &setup) {
                None
            } else {
                Some(&*setup)
            };
            let status = call(&mut channel, change).await?;
            self.current = Some(RunningTunnel { channel, setup });
            return Ok(status);
        }
        let (id, mut channel) = self.open(&setup.config).await?;
        let status = call(&mut channel, Some(&setup)).await?;
        remove_tunnels(&self.helper, Some(&id)).await?;
        self.current = Some(RunningTunnel { channel, setup });
        Ok(status)
    }

    /// Adopts or starts a process of this program with this configuration, and connects to it.
    async fn open(&mut self, config: &TunnelConfig) -> io::Result<(ContainerId, Channel)> {
        // The hash becomes part of the container's name, so only a process with the same configuration is adopted.
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(config);
        let name_prefix = self.helper.kind(&format!("{hash:x}"))?;
        let earlier_processes = if self.may_adopt {
            self.may_adopt = false;
            self.helper.running().await?
        } else {
            BTreeSet::new()
        };
        if let Some((id, channel)) = self.helper.adopt(&earlier_processes, &name_prefix).await {
            // The process expects descriptors at the start of each connection, but an adopted one already has them.
            channel.send_descriptors(&[]).await?;
            return Ok((id, channel));
        }
        self.start(&name_prefix, config, &earlier_processes).await
    }

    /// Starts a process in place of the earlier daemon's, and gives it the tunnel's descriptors: those of an earlier
    /// process if they are suitable, or else new ones.
    async fn start(
        &mut self,
        name_prefix: &str,
        config: &TunnelConfig,
        earlier_processes: &BTreeSet<ContainerId>,
    ) -> io::Result<(ContainerId, Channel)> {
        let (id, channel) = self.helper.start(name_prefix, None).await?;
        let descriptors = match self.inherited_descriptors(earlier_processes, config).await {
            Some(inherited) => inherited,
            None => {
                // Other sockets on the port could receive the response to the first handshake.
                remove_tunnels(&self.helper, Some(&id)).await?;
                self.networks
                    .open_tunnel(config.clone())
                    .await
                    .map_err(io::Error::other)?
            }
        };
        for (name, descriptor) in held_names(descriptors.len(), config).zip(&descriptors) {
            let descriptor = descriptor.try_clone()?;
            self.helper
                .on_keeper(&id, move |keeper, id| keeper.hold(id, &name, descriptor.as_fd()))
                .await?;
        }
        // Kill the earlier processes before the new one gets the descriptors, so that only one process reads them. A
        // killed process stops reading at once, but its exit takes long and is not awaited. It may be gone already.
        for old in earlier_processes {
            let _gone = self
                .helper
                .on_keeper(old, |keeper, id| keeper.signal(id, Signal::KILL))
                .await;
        }
        channel
            .send_descriptors(&Vec::from_iter(descriptors.iter().map(AsFd::as_fd)))
            .await?;
        Ok((id, channel))
    }

    /// Returns the descriptors that the keeper holds for one of these processes, if they are complete and suitable.
    async fn inherited_descriptors(
        &self,
        processes: &BTreeSet<ContainerId>,
        config: &TunnelConfig,
    ) -> Option<Vec<OwnedFd>> {
        for id in processes {
            let held = self.helper.on_keeper(id, Keeper::held).await.unwrap_or_default();
            let (names, descriptors): (Vec<String>, Vec<OwnedFd>) = held.into_iter().unzip();
            if !names.is_empty() && held_names(names.len(), config).eq(names) {
                return Some(descriptors);
            }
        }
        None
    }
}

/// Returns the names under which the keeper holds the tunnel's descriptors for a replacement process. Each name has the
/// descriptor's position, their count and the listen address, so that `inherited_descriptors` can tell whether a set is
/// complete and fits the configuration.
fn held_names(count: usize, config: &TunnelConfig) -> impl Iterator<Item = String> {
    (0..count).map(move |number| format!("{number}/{count} {}", config.listen))
}

/// Sends the process a new setup, or `None` to only poll it, and returns its status.
async fn call(channel: &mut Channel, request: Option<&TunnelSetup>) -> io::Result<TunnelStatus> {
    let exchange = async {
        channel.send(&request).await?;
        channel.next_tag().await?;
        channel.receive().await
    };
    timeout(HELPER_TIMEOUT, exchange).await?
}

/// Kills and deletes the tunnel's containers, apart from `kept`.
pub(crate) async fn remove_tunnels(helper: &Helper, kept: Option<&ContainerId>) -> io::Result<()> {
    for id in helper.running().await?.iter().filter(|id| Some(*id) != kept) {
        helper.delete(id).await?;
    }
    Ok(())
}

/// The process sends nothing between replies, so its connection becomes readable only when it exits.
async fn until_exit(current: &mut Option<RunningTunnel>) {
    match current {
        Some(tunnel) => drop(tunnel.channel.next_tag().await),
        None => std::future::pending().await,
    }
}
