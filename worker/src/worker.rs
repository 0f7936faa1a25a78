//! Starts and runs the worker.
//!
//! `parts` opens what every host has, `membership` joins and leaves a swarm, `handle` is the node's interface to both,
//! and `shutdown` stops everything before the host powers off.

mod handle;
mod membership;
mod parts;
mod shutdown;

use shoal_engine::Supervisor;
use shoal_spawn::spawn_blocking;
use tokio::sync::mpsc;

use self::membership::{Membership, MembershipRequest};
use self::parts::{Parts, follow_hostname};
use crate::csi::Mounter;
use crate::limits::{EVENT_QUEUE_CAPACITY, REQUEST_QUEUE_CAPACITY};
use crate::proxy::ProxySupervisor;
use crate::{WorkerConfig, WorkerError, WorkerEvent};

pub use self::handle::WorkerHandle;
pub use self::parts::has_containers;

/// The worker. Its images and containers can be queried at once; everything else waits for [`Worker::run`].
#[derive(Debug)]
pub struct Worker {
    config: WorkerConfig,
    parts: Parts,
    requests: mpsc::Receiver<MembershipRequest>,
    events: mpsc::Sender<WorkerEvent>,
    supervisor: Supervisor,
    proxy: ProxySupervisor,
}

impl Worker {
    /// Opens the image store, starts or finds the keeper, and adopts the existing containers. The receiver gets the
    /// swarm events that the node must handle.
    pub async fn start(config: WorkerConfig) -> Result<(Self, WorkerHandle, mpsc::Receiver<WorkerEvent>), WorkerError> {
        let settings = config.clone();
        let opened = spawn_blocking(move || Parts::open(&settings)).await;
        let (parts, supervisor, proxy) = opened.map_err(|_| WorkerError::Stopped)??;
        parts
            .networks
            .apply_bridge_settings()
            .await
            .map_err(WorkerError::LocalNetworks)?;
        let (requests_in, requests) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let (events, events_out) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let handle = WorkerHandle {
            requests: requests_in,
            parts: parts.clone(),
        };
        let worker = Self {
            config,
            parts,
            requests,
            events,
            supervisor,
            proxy,
        };
        Ok((worker, handle, events_out))
    }

    /// Runs until all handles are dropped. Containers keep running.
    pub async fn run(self) {
        let Self {
            config,
            parts,
            mut requests,
            events,
            supervisor,
            proxy,
        } = self;
        let mounter = Mounter::new(parts.cluster_volumes.clone(), parts.containers.clone(), &config);
        let hostname = parts.hostname.clone();
        let plugins = config.plugins.clone();
        let mut membership = Membership::new(config, parts, events);
        let serving = async {
            while let Some(request) = requests.recv().await {
                membership.serve(request).await;
            }
        };
        tokio::select! {
            () = serving => {}
            () = mounter.run() => {}
            () = plugins.run() => {}
            () = supervisor.run() => {}
            () = proxy.run() => {}
            () = follow_hostname(&hostname) => {}
        }
    }
}

#[cfg(test)]
mod tests;
