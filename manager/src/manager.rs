//! The lifecycle of a manager: bootstrapping a swarm, joining one, starting from disk, and stopping.
//!
//! A [`Manager`] owns the driver thread and the gRPC server; if either exits, both stop. The Raft ID is persisted
//! before the control plane that uses it is created.

mod join;
mod launch;
mod recover;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use shoal_manager_core::{Answer, Leadership, NewSwarm, Restored};
use shoal_proto::model::{ControlError, ControlErrorKind};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::config::{InitParameters, ManagerConfig};
use crate::driver::{Message, PlaneRequest, STOP_TIMEOUT};
use crate::error::ManagerError;
use crate::grpc::GrpcServer;
use crate::handle::ManagerHandle;
use crate::limits::REQUEST_TIMEOUT;
use crate::member_file::{MemberFile, MemberFileError};
use crate::wal::FileLog;
use join::{request_join, request_removal};
use launch::{BoundServer, LaunchInputs, launch};

/// A running manager. Dropping it stops it immediately.
#[derive(Debug)]
pub struct Manager {
    handle: ManagerHandle,
    address: SocketAddr,
    stop: CancellationToken,
    supervisor: JoinHandle<ManagerExit>,
}

/// The reason why a manager exited.
#[derive(Debug)]
pub enum ManagerExit {
    /// A stop was requested.
    Stopped,
    /// This node is no longer a manager, because it was demoted or removed.
    Demoted,
    Failed(ManagerError),
}

impl Manager {
    /// Creates a new swarm with this node as its only member. On failure, no swarm state remains.
    pub async fn bootstrap(config: ManagerConfig, init: InitParameters) -> Result<Self, ManagerError> {
        let (log, restored) = open_empty_log(&config)?;
        let server = bind_server(&config).await?;
        let member = MemberFile {
            raft_id: new_raft_id(),
            node: config.node,
            cluster: config.cluster,
            recovering: false,
        };
        member.save(&config.data_dir)?;
        let swarm = NewSwarm {
            cluster: config.cluster,
            spec: init.spec,
            root_ca: init.root_ca,
            join_tokens: init.join_tokens,
            unlock_key: init.unlock_key,
            default_address_pool: init.default_address_pool,
            subnet_size: init.subnet_size,
            data_path_port: init.data_path_port,
            description: init.description,
            availability: init.availability,
            manager_address: advertised(&config, server.address),
            data_path_address: init.data_path_address,
        };
        let inputs = LaunchInputs {
            log,
            restored,
            member,
            server,
        };
        let manager = launch(&config, inputs)?;
        match manager.create_swarm(swarm).await {
            Ok(()) => Ok(manager),
            Err(error) => {
                manager.abort().await;
                remove_unused_log(&config);
                Err(error)
            }
        }
    }

    /// Creates the swarm and waits until this manager is the leader.
    async fn create_swarm(&self, swarm: NewSwarm) -> Result<(), ManagerError> {
        let request = PlaneRequest::Bootstrap(Box::new(swarm));
        let (answer, _index) = self.handle.mailbox().request(request).await?;
        if !matches!(answer, Answer::Bootstrapped { .. }) {
            return Err(ControlError::new(ControlErrorKind::Internal, "unexpected reply type").into());
        }
        let mut leadership = self.handle.leadership();
        let elected = leadership.wait_for(|leadership| matches!(leadership, Leadership::Leader));
        match timeout(REQUEST_TIMEOUT, elected).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(ControlError::no_leader().into()),
        }
    }

    /// Joins a swarm's Raft group with an empty log, through any of the managers at `remotes` (host:port). The node's
    /// certificate must have the manager role.
    ///
    /// # Errors
    /// A rejection fails immediately. Unreachable managers are retried for a while.
    pub async fn join(config: ManagerConfig, remotes: &[String]) -> Result<Self, ManagerError> {
        let (log, restored) = open_empty_log(&config)?;
        // The leader connects back before it admits this manager, so start listening first.
        let server = bind_server(&config).await?;
        let raft_id = request_join(&config, &advertised(&config, server.address), remotes).await?;
        let member = MemberFile {
            raft_id,
            node: config.node,
            cluster: config.cluster,
            recovering: false,
        };
        member.save(&config.data_dir)?;
        let inputs = LaunchInputs {
            log,
            restored,
            member,
            server,
        };
        launch(&config, inputs)
    }

    /// Removes this node from the swarm after its first [`Manager::join`] failed. The leader created the node's record
    /// when it issued the certificate, and that record would otherwise be left behind. A failure is only logged.
    pub async fn withdraw(config: &ManagerConfig, remotes: &[String]) {
        for remote in remotes {
            match request_removal(config, remote).await {
                Ok(()) => return,
                Err(error) => {
                    tracing::warn!(
                        remote,
                        error = error.message(),
                        "failed to remove this node after its failed join"
                    )
                }
            }
        }
    }

    /// Starts the manager from the state in its data directory.
    pub async fn start(config: ManagerConfig) -> Result<Self, ManagerError> {
        let member = own_member(&config)?;
        if member.recovering {
            return Self::recover(config).await;
        }
        let (log, restored) = FileLog::open(&log_directory(&config), config.data_keys.clone())?;
        let server = bind_server(&config).await?;
        let inputs = LaunchInputs {
            log,
            restored,
            member,
            server,
        };
        launch(&config, inputs)
    }

    /// Returns whether `data_dir` holds a Raft member that [`Manager::start`] can start.
    pub fn is_member(data_dir: &Path) -> Result<bool, MemberFileError> {
        Ok(MemberFile::load(data_dir)?.is_some())
    }

    /// Returns a handle for sending requests to the manager.
    #[must_use]
    pub fn handle(&self) -> ManagerHandle {
        self.handle.clone()
    }

    /// Returns the bound gRPC address.
    #[must_use]
    pub fn listen_address(&self) -> SocketAddr {
        self.address
    }

    /// Waits until the manager exits. Must not be awaited again after it has returned.
    pub async fn wait(&mut self) -> ManagerExit {
        (&mut self.supervisor)
            .await
            .unwrap_or(ManagerExit::Failed(ManagerError::Broken))
    }

    /// Stops gracefully: transfers leadership, ends sessions and calls, and closes the log. Takes at most a few
    /// seconds.
    pub async fn shutdown(mut self) -> ManagerExit {
        // Fails only if the driver has already exited.
        let _ = self.handle.mailbox().send(Message::Stop).await;
        match timeout(STOP_TIMEOUT, self.wait()).await {
            Ok(end) => end,
            Err(_) => self.abort().await,
        }
    }

    /// Stops immediately without transferring leadership, as in a crash.
    pub async fn abort(mut self) -> ManagerExit {
        self.stop.cancel();
        self.wait().await
    }
}

impl Drop for Manager {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn log_directory(config: &ManagerConfig) -> PathBuf {
    config.data_dir.join("raft")
}

/// Loads the member file and checks that it belongs to this node and swarm.
fn own_member(config: &ManagerConfig) -> Result<MemberFile, ManagerError> {
    MemberFile::load(&config.data_dir)?
        .filter(|member| member.node == config.node && member.cluster == config.cluster)
        .ok_or_else(|| ManagerError::Vacant {
            directory: config.data_dir.clone(),
        })
}

/// Opens a log that must be empty.
fn open_empty_log(config: &ManagerConfig) -> Result<(FileLog, Restored), ManagerError> {
    let (log, restored) = FileLog::open(&log_directory(config), config.data_keys.clone())?;
    if restored == Restored::default() {
        Ok((log, restored))
    } else {
        Err(ManagerError::Occupied {
            directory: config.data_dir.clone(),
        })
    }
}

async fn bind_server(config: &ManagerConfig) -> Result<BoundServer, ManagerError> {
    let listen_error = |cause| ManagerError::Listen {
        address: config.listen,
        cause,
    };
    let listener = TcpListener::bind(config.listen).await.map_err(listen_error)?;
    let address = listener.local_addr().map_err(listen_error)?;
    let stop = CancellationToken::new();
    let grpc = GrpcServer::open(listener, config, stop.clone()).map_err(ManagerError::Thread)?;
    Ok(BoundServer { grpc, address, stop })
}

/// Removes the log of a failed bootstrap, so that the next attempt starts clean.
fn remove_unused_log(config: &ManagerConfig) {
    let directory = log_directory(config);
    if let Err(error) = shoal_fs::remove_tree(&directory) {
        tracing::warn!(
            ?directory,
            error = &error as &dyn std::error::Error,
            "failed to remove an unused raft log"
        );
    }
}

/// Returns the advertised host:port, with port 0 replaced by the bound port.
fn advertised(config: &ManagerConfig, bound: SocketAddr) -> String {
    match config.advertise.rsplit_once(':') {
        Some((host, "0")) => format!("{host}:{}", bound.port()),
        _ => config.advertise.clone(),
    }
}

/// Returns a random Raft ID that fits in 63 bits. It is never zero, which Raft uses for "no member".
fn new_raft_id() -> u64 {
    rand::random_range(1..=u64::MAX >> 1)
}
