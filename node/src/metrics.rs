//! The Prometheus endpoint of `--metrics-addr`.
//!
//! Everything is read when a scrape arrives. Between scrapes, only `history` does any work, and only on managers. This
//! module reads the daemon's state, `server` speaks HTTP, and the others convert that state to series. A source that
//! does not respond in time is omitted, so a node without a quorum still serves its own series.

mod backups;
mod containers;
mod family;
mod format;
mod history;
mod left_behind;
mod local_node;
mod node_loss;
mod pending;
mod problems;
mod recent;
mod routes;
mod server;
mod services;
mod swarm_nodes;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use prometheus_client::registry::Registry;
use shoal_boxed_async::boxed_async;
use shoal_fs::disk::space::{Disk, disks_of};
use shoal_manager::LeaderSnapshot;
use shoal_network::PortTraffic;
use shoal_proto::model::Role;
use shoal_proxy::control::ProxyRequest;
use shoal_spawn::spawn_blocking;
use shoal_syntax::access::{Rights, UserRole, WHOLE_SWARM};
use shoal_worker::WorkerHandle;
use tokio::time::timeout;

use crate::convert;
use crate::identity::CertificateFiles;
use crate::image_checks::ImageChecks;
use crate::limits::metrics::SOURCE_TIMEOUT;
use crate::settings::Settings;
use crate::swarm::SwarmHandle;
use backups::BackupSeries;
use containers::ContainerMetrics;
use history::History;
use left_behind::LeftBehindSeries;
use local_node::{LocalNodeSeries, RaftSample};
use node_loss::NodeLossCache;
use problems::ProblemSeries;
use recent::Recent;
use routes::{ProxySeries, RouteSeries};
use services::ServiceSeries;
use swarm_nodes::SwarmNodeSeries;

/// Serves metrics until the future is dropped. Returns at once if they are off. A failure is logged and does not stop
/// the daemon. Run it on the request runtime, so that a scrape cannot delay heartbeats.
pub(crate) async fn serve(
    settings: Arc<Settings>,
    swarm: SwarmHandle,
    worker: WorkerHandle,
    image_checks: ImageChecks,
) {
    let Some(address) = &settings.metrics_addr else { return };
    let Some(listener) = server::listen(address).await else {
        return;
    };
    if let Ok(address) = listener.local_addr() {
        tracing::info!("serving metrics on http://{address}/metrics");
    }
    // Wait for the swarm state, because until it is loaded a manager would report that it is not a manager.
    swarm.wait_until_loaded().await;
    let history = History::default();
    let sources = Sources {
        swarm: swarm.clone(),
        worker,
        certificates: CertificateFiles::new(&settings.data_root.join("swarm")),
        data_root: settings.data_root.clone(),
        containers: ContainerMetrics::default(),
        history: history.clone(),
        image_checks,
        recent_leader_snapshot: Recent::new(),
        recent_store_series: Recent::new(),
        node_loss: Mutex::default(),
    };
    tokio::join!(server::serve(listener, sources), history.follow(&swarm));
}

/// The parts of the daemon that a scrape reads.
struct Sources {
    swarm: SwarmHandle,
    worker: WorkerHandle,
    certificates: CertificateFiles,
    data_root: PathBuf,
    containers: ContainerMetrics,
    /// Counts restarts and remembers the results of jobs, which the store does not keep.
    history: History,
    image_checks: ImageChecks,
    /// This and the next field are reused for a moment, so that frequent scrapes add no load on the manager.
    recent_leader_snapshot: Recent<LeaderSnapshot>,
    recent_store_series: Recent<StoreSeries>,
    /// The last result of simulating the failure of each node.
    node_loss: Mutex<NodeLossCache>,
}

/// The series that come from the leader's snapshot.
struct LeaderSeries {
    services: ServiceSeries,
    nodes: SwarmNodeSeries,
    problems: ProblemSeries,
}

/// The series that come from a manager's store. Only the leader serves them.
#[derive(Clone)]
struct StoreSeries {
    /// The volumes whose replica was started without them.
    left_behind: LeftBehindSeries,
    routes: RouteSeries,
    backups: BackupSeries,
}

#[boxed_async]
impl server::Source for Sources {
    async fn read(&self) -> Registry {
        let (leader, store, proxy, ports, disks, containers) = tokio::join!(
            self.leader_series(),
            self.store_series(),
            self.proxy_series(),
            self.ports(),
            self.disks(),
            self.containers.collect(self.worker.containers())
        );
        let mut registry = Registry::default();
        // Read this node's own state last, because leadership may have changed while the other sources were read.
        registry.register_collector(Box::new(self.local_node(ports, disks).await));
        if let Some(leader) = leader {
            registry.register_collector(Box::new(leader.problems));
            registry.register_collector(Box::new(leader.services));
            registry.register_collector(Box::new(leader.nodes));
            if let Some(store) = store.map(Arc::unwrap_or_clone) {
                registry.register_collector(Box::new(store.left_behind));
                registry.register_collector(Box::new(store.routes));
                registry.register_collector(Box::new(store.backups));
            }
        }
        if let Some(proxy) = proxy {
            registry.register_collector(Box::new(proxy));
        }
        registry.register_collector(Box::new(containers));
        registry
    }
}

impl Sources {
    /// Returns the swarm-wide series if this node is the leader.
    async fn leader_series(&self) -> Option<LeaderSeries> {
        let manager = self.swarm.view().manager.clone();
        let take_snapshot = async { manager.as_ref()?.leader_snapshot().await };
        let snapshot = timeout(
            SOURCE_TIMEOUT,
            self.recent_leader_snapshot.get(Instant::now(), take_snapshot),
        )
        .await
        .ok()?;
        let mut cache = self.node_loss.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(snapshot) = snapshot else {
            cache.clear();
            return None;
        };
        let node_loss = cache.get(&snapshot);
        let pending = snapshot.pending_tasks().map(|task| &**task);
        let services = ServiceSeries::new(
            &snapshot.services,
            pending,
            &self.history,
            &node_loss,
            &self.image_checks,
        );
        let (voters, reachable) = snapshot.voters();
        let nodes = SwarmNodeSeries::new(snapshot.nodes().cloned(), voters, reachable, node_loss);
        Some(LeaderSeries {
            services,
            nodes,
            problems: ProblemSeries(snapshot.problems.clone()),
        })
    }

    /// Returns the proxy's series, or `None` if this node should serve no routes.
    async fn proxy_series(&self) -> Option<ProxySeries> {
        let proxy = self.worker.proxy();
        if !proxy.is_wanted() {
            return None;
        }
        let reply = timeout(SOURCE_TIMEOUT, proxy.query(ProxyRequest::Stats)).await;
        Some(ProxySeries(reply.ok().and_then(Result::ok)))
    }

    /// Returns the series from the store if this node runs a manager.
    async fn store_series(&self) -> Option<Arc<StoreSeries>> {
        let manager = self.swarm.view().manager.clone()?;
        let read_store = async {
            let tables = manager.tables().await?;
            let sees_all = Rights::of(UserRole::Viewer, WHOLE_SWARM);
            let any_host = "";
            let any_path = "";
            Some(StoreSeries {
                left_behind: LeftBehindSeries::new(tables.volume_records().map(|record| &**record)),
                routes: RouteSeries(convert::route_list(&tables, &sees_all, any_host, any_path).routes),
                backups: BackupSeries::new(&tables, crate::swarm::now()),
            })
        };
        timeout(SOURCE_TIMEOUT, self.recent_store_series.get(Instant::now(), read_store))
            .await
            .ok()?
    }

    async fn ports(&self) -> Vec<PortTraffic> {
        match timeout(SOURCE_TIMEOUT, self.worker.networks().port_traffic()).await {
            Ok(Ok(ports)) => ports,
            failure => {
                tracing::debug!(?failure, "failed to read the counters of published ports");
                Vec::new()
            }
        }
    }

    async fn disks(&self) -> Vec<Disk> {
        let data_root = self.data_root.clone();
        match timeout(SOURCE_TIMEOUT, spawn_blocking(move || disks_of(&data_root))).await {
            Ok(Ok(Ok(disks))) => disks,
            failure => {
                tracing::debug!(?failure, "failed to measure the disks");
                Vec::new()
            }
        }
    }

    async fn local_node(&self, ports: Vec<PortTraffic>, disks: Vec<Disk>) -> LocalNodeSeries {
        // The files are readable even while the manager is locked.
        let files = self.certificates.clone();
        let expiry = spawn_blocking(move || files.expiry().ok()).await.ok().flatten();
        let view = self.swarm.view();
        let raft = match &view.manager {
            Some(manager) => Some(RaftSample::read(manager)),
            // The manager is locked or has stopped.
            None if view.role == Role::Manager => Some(RaftSample::default()),
            None => None,
        };
        LocalNodeSeries {
            hostname: self.worker.refresh_hostname(),
            id: view.node.map(|id| id.to_string()).unwrap_or_default(),
            expiry,
            disks,
            raft,
            ports,
        }
    }
}
