//! Assembles a manager and supervises its driver thread and gRPC server.

use std::net::SocketAddr;
use std::sync::Arc;

use shoal_manager_core::{ControlPlane, Leadership, Member, PlaneConfig, Restored};
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::{Manager, ManagerExit, advertised};
use crate::config::ManagerConfig;
use crate::driver::{Driver, DriverExit, DriverState, Mailbox, View};
use crate::error::ManagerError;
use crate::grpc::GrpcServer;
use crate::handle::{ManagerHandle, ManagerParts};
use crate::leader_client::LeaderClient;
use crate::limits::{CHANGES_KEPT, PEER_EVENTS};
use crate::member_file::MemberFile;
use crate::plugins::Plugins;
use crate::priority;
use crate::tls::ManagerConnector;
use crate::transport::Peers;
use crate::wal::FileLog;

/// The inputs for assembling a manager.
pub(super) struct LaunchInputs {
    pub(super) log: FileLog,
    pub(super) restored: Restored,
    pub(super) member: MemberFile,
    pub(super) server: BoundServer,
}

/// A gRPC server that has its socket but does not serve yet.
pub(super) struct BoundServer {
    pub(super) grpc: GrpcServer,
    pub(super) address: SocketAddr,
    /// Stops the server and the rest of the manager.
    pub(super) stop: CancellationToken,
}

/// Creates the control plane from the restored log, connects it to its channels and background tasks, and starts the
/// driver and the gRPC server.
pub(super) fn launch(config: &ManagerConfig, inputs: LaunchInputs) -> Result<Manager, ManagerError> {
    let LaunchInputs {
        log,
        restored,
        member,
        server,
    } = inputs;
    let BoundServer {
        grpc: server,
        address,
        stop,
    } = server;
    let own_member = Member {
        raft_id: member.raft_id,
        node: config.node,
        address: advertised(config, address),
    };
    let core = ControlPlane::new(PlaneConfig::new(member.raft_id, config.node, rand::random()), restored)?;
    let connector = ManagerConnector::new(&config.tls.client);
    let (mailbox, inbox) = Mailbox::new();
    let (peer_events, events) = mpsc::channel(PEER_EVENTS);
    let (view, view_receiver) = watch::channel(View::default());
    let (leadership, leadership_receiver) = watch::channel(Leadership::Follower { leader: None });
    let (changes, _) = broadcast::channel(CHANGES_KEPT);
    let (plugins, calls) = Plugins::new(config.plugins.clone(), mailbox.clone());
    shoal_spawn::spawn(calls.run());
    let floating_command = crate::floating_runs::start(&mailbox);
    let address_records = crate::floating_runs::start(&mailbox);
    let domain_lookups = crate::dns::domains::start(&mailbox);
    let state = DriverState::default();
    let handle = ManagerHandle(Arc::new(ManagerParts {
        node: config.node,
        cluster: config.cluster,
        raft_id: member.raft_id,
        mailbox,
        view: view_receiver,
        leadership: leadership_receiver,
        changes: changes.clone(),
        connector: connector.clone(),
        expired_ok_connector: ManagerConnector::new(&config.tls.client_allow_expired),
        leader: LeaderClient::new(connector.clone()),
        logs: Arc::default(),
        commit_latency: Arc::clone(&state.commits.latency),
    }));
    let driver = Driver {
        core,
        log: Box::new(log),
        peers: Peers::new(own_member, &config.tls, server.peers(), peer_events),
        plugins,
        floating_command,
        address_records,
        domain_lookups,
        inbox,
        events,
        view,
        leadership,
        changes,
        stop: stop.clone(),
        state,
    };
    let supervisor = Supervisor {
        driver: spawn_driver(driver, config.on_idle)?,
        server,
        handle: handle.clone(),
        stop: stop.clone(),
    };
    Ok(Manager {
        handle,
        address,
        stop,
        supervisor: shoal_spawn::spawn(supervisor.run()),
    })
}

/// Runs the driver on a dedicated thread, where it may block.
fn spawn_driver(driver: Driver, on_idle: fn()) -> Result<oneshot::Receiver<DriverExit>, ManagerError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .on_thread_park(on_idle)
        .build()
        .map_err(ManagerError::Thread)?;
    let (ended, end) = oneshot::channel();
    std::thread::Builder::new()
        .name("shoal-manager".to_owned())
        .spawn(move || {
            priority::raise();
            // Fails only if the supervisor is gone, and then no one needs the result.
            let _ = ended.send(runtime.block_on(driver.run()));
        })
        .map_err(ManagerError::Thread)?;
    Ok(end)
}

/// Stops the server when the driver exits, and the driver when the server exits.
struct Supervisor {
    driver: oneshot::Receiver<DriverExit>,
    server: GrpcServer,
    handle: ManagerHandle,
    stop: CancellationToken,
}

impl Supervisor {
    async fn run(mut self) -> ManagerExit {
        let serving = self.server.serve(self.handle);
        tokio::pin!(serving);
        // Whichever ends first, stop the other and wait for it.
        let (driver, served) = tokio::select! {
            end = &mut self.driver => {
                self.stop.cancel();
                (end, serving.await)
            }
            served = &mut serving => {
                self.stop.cancel();
                (self.driver.await, served)
            }
        };
        let end = match (driver, served) {
            (Ok(DriverExit::Demoted), _) => ManagerExit::Demoted,
            (Ok(DriverExit::Log(error)), _) => ManagerExit::Failed(error.into()),
            (Err(_), _) => ManagerExit::Failed(ManagerError::Broken),
            (Ok(DriverExit::Stopped), Err(error)) => ManagerExit::Failed(ManagerError::Serve(error)),
            (Ok(DriverExit::Stopped), Ok(())) => ManagerExit::Stopped,
        };
        match &end {
            ManagerExit::Failed(error) => {
                tracing::error!(
                    error = error as &dyn std::error::Error,
                    "the manager stopped with an error"
                );
            }
            end => tracing::info!(?end, "the manager stopped"),
        }
        end
    }
}
