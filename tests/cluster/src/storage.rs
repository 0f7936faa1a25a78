//! Mock shared storage: a Container Storage Interface (CSI) plugin on each host, backed by directories and loop
//! devices.
//!
//! The plugins enforce the "Volume Lifecycle" section of the CSI specification and record any violations.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::net::UnixListener;
use tokio::runtime::Runtime;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::Server;
use tonic::transport::server::UdsConnectInfo;
use tonic::{Request, Response, Status};

use self::csi::controller_server::{Controller, ControllerServer};
use self::csi::node_server::{Node, NodeServer};
use self::csi::volume_capability::Mode;
use self::csi::{Capabilities, Nothing, VolumeAtPath};
use crate::Swarm;
use crate::run::run_ok;

#[allow(
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    reason = "generated"
)]
mod csi {
    tonic::include_proto!("csi.v1");
}

/// The CSI plugin `san` on every host of a swarm. Host n has the topology `zone=n`. Creating a volume requires the
/// secret `key` with the value `open`.
#[derive(Debug)]
pub struct Storage {
    state: Arc<Mutex<StorageState>>,
    runtime: Runtime,
}

#[derive(Debug, Default)]
struct StorageState {
    disks: BTreeMap<String, Disk>,
    violations: Vec<String>,
}

#[derive(Debug)]
struct Disk {
    /// A directory or a block device.
    path: String,
    is_single_node: bool,
    hosts: BTreeMap<String, Stage>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Detached,
    Attached,
    Staged,
    Published,
}

impl Storage {
    /// Starts a plugin for each host and restarts its daemon with that plugin.
    #[must_use]
    pub fn attach(swarm: &mut Swarm) -> Self {
        let (storage, directory) = (Self::new(), swarm.directory().to_owned());
        for host in &mut swarm.hosts {
            let socket = storage.serve(&directory, host.number.to_string(), false);
            host.restart_with(format!("--csi-plugin=san={}", socket.display()));
        }
        swarm.wait_ready(swarm.hosts.len());
        storage
    }

    /// Serves a managed plugin on host 1 that relays its connections to the returned socket. The plugin needs
    /// `/busybox`, and `directory` at the same path.
    #[must_use]
    pub fn behind_relay(directory: &Path) -> (Self, PathBuf) {
        let storage = Self::new();
        let socket = storage.serve(directory, "1".to_owned(), true);
        (storage, socket)
    }

    fn new() -> Self {
        Self {
            state: Arc::default(),
            runtime: Runtime::new().expect("failed to create a Tokio runtime"),
        }
    }

    fn serve(&self, directory: &Path, host: String, is_relayed: bool) -> PathBuf {
        let socket = directory.join(format!("san{host}.sock"));
        let plugin = Plugin {
            host,
            is_relayed,
            directory: directory.to_owned(),
            state: Arc::clone(&self.state),
        };
        let _guard = self.runtime.enter();
        let connections =
            UnixListenerStream::new(UnixListener::bind(&socket).expect("failed to bind the plugin socket"));
        let server = Server::builder().add_service(ControllerServer::new(plugin.clone()));
        self.runtime.spawn(
            server
                .add_service(NodeServer::new(plugin))
                .serve_with_incoming(connections),
        );
        socket
    }

    /// Lists each volume with the hosts it is attached to, for example `a@1@2 b`.
    ///
    /// # Panics
    /// Panics if any call violated the volume lifecycle.
    #[must_use]
    pub fn attachments(&self) -> String {
        let state = lock(&self.state);
        assert!(state.violations.is_empty(), "{:#?}", state.violations);
        let describe =
            |(name, disk): (&String, &Disk)| disk.hosts.keys().fold(name.clone(), |text, host| text + "@" + host);
        state.disks.iter().map(describe).collect::<Vec<_>>().join(" ")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.path.starts_with("/dev/loop") {
            run_ok("losetup", &["--detach", &self.path]);
        }
    }
}

#[derive(Clone)]
struct Plugin {
    host: String,
    is_relayed: bool,
    directory: PathBuf,
    state: Arc<Mutex<StorageState>>,
}

type RpcResult<T> = Result<Response<T>, Status>;

impl Plugin {
    /// Moves a volume one lifecycle stage up or down on a host. Returns its path, or `None` if the transition has
    /// already happened.
    fn transition(&self, volume: &str, host: &str, from: Stage, to: Stage) -> Result<Option<String>, Status> {
        let StorageState { disks, violations } = &mut *lock(&self.state);
        let disk = disks.get_mut(volume).ok_or_else(|| Status::not_found(volume))?;
        let stage = disk.hosts.get(host).copied().unwrap_or(Stage::Detached);
        if stage.cmp(&from) == to.cmp(&from) {
            return Ok(None);
        }
        if stage != from || (disk.is_single_node && disk.hosts.keys().any(|other| other != host)) {
            violations.push(format!(
                "cannot move {volume} to {to:?} on {host}; current stages: {:?}",
                disk.hosts
            ));
            return Err(Status::failed_precondition("call violates the volume lifecycle"));
        }
        disk.hosts.insert(host.to_owned(), to);
        disk.hosts.retain(|_, stage| *stage != Stage::Detached);
        Ok(Some(disk.path.clone()))
    }

    /// Returns the relay that sent a request. The request's paths are in its mount namespace.
    fn relay<T>(&self, request: &Request<T>) -> Option<i32> {
        request
            .extensions()
            .get::<UdsConnectInfo>()
            .filter(|_| self.is_relayed)?
            .peer_cred?
            .pid()
    }

    fn create_disk(&self, name: &str, capability: &csi::VolumeCapability) -> std::io::Result<Disk> {
        let mut path = self.directory.join(format!("disk-{name}")).display().to_string();
        if capability.block.is_some() {
            File::create(&path)?.set_len(1 << 20)?;
            path = run_ok("losetup", &["--find", "--show", &path]);
        } else {
            fs::create_dir_all(&path)?;
        }
        let is_single_node = capability
            .access_mode
            .is_some_and(|access| access.mode() <= Mode::SingleNodeReaderOnly);
        Ok(Disk {
            path,
            is_single_node,
            hosts: BTreeMap::new(),
        })
    }
}

#[tonic::async_trait]
impl Controller for Plugin {
    async fn controller_get_capabilities(&self, _: Request<Nothing>) -> RpcResult<Capabilities> {
        Ok(capabilities_response(&[1, 2]))
    }

    async fn create_volume(&self, request: Request<csi::CreateVolumeRequest>) -> RpcResult<csi::CreateVolumeResponse> {
        let request = request.into_inner();
        require_entry(&request.secrets, "key", "open")?;
        let disks = &mut lock(&self.state).disks;
        if !disks.contains_key(&request.name) {
            disks.insert(
                request.name.clone(),
                self.create_disk(&request.name, &request.volume_capabilities[0])?,
            );
        }
        let accessible_topology = request.accessibility_requirements.unwrap_or_default().requisite;
        let volume = csi::Volume {
            volume_id: request.name,
            accessible_topology,
            ..csi::Volume::default()
        };
        Ok(csi::CreateVolumeResponse { volume: Some(volume) }.into())
    }

    async fn delete_volume(&self, request: Request<csi::DeleteVolumeRequest>) -> RpcResult<Nothing> {
        let StorageState { disks, violations } = &mut *lock(&self.state);
        let used = disks
            .remove(&request.get_ref().volume_id)
            .filter(|disk| !disk.hosts.is_empty());
        violations.extend(used.map(|disk| format!("{disk:?} was deleted while in use")));
        Ok(Nothing {}.into())
    }

    async fn controller_publish_volume(
        &self,
        request: Request<csi::ControllerPublishVolumeRequest>,
    ) -> RpcResult<csi::ControllerPublishVolumeResponse> {
        let request = request.into_inner();
        self.transition(&request.volume_id, &request.node_id, Stage::Detached, Stage::Attached)?;
        Ok(csi::ControllerPublishVolumeResponse {
            publish_context: [("to".to_owned(), request.node_id)].into(),
        }
        .into())
    }

    async fn controller_unpublish_volume(
        &self,
        request: Request<csi::ControllerUnpublishVolumeRequest>,
    ) -> RpcResult<Nothing> {
        self.transition(
            &request.get_ref().volume_id,
            &request.get_ref().node_id,
            Stage::Attached,
            Stage::Detached,
        )?;
        Ok(Nothing {}.into())
    }
}

#[tonic::async_trait]
impl Node for Plugin {
    async fn node_get_capabilities(&self, _: Request<Nothing>) -> RpcResult<Capabilities> {
        Ok(capabilities_response(&[1]))
    }

    async fn node_get_info(&self, _: Request<Nothing>) -> RpcResult<csi::NodeGetInfoResponse> {
        let accessible_topology = Some(csi::Topology {
            segments: [("zone".to_owned(), self.host.clone())].into(),
        });
        Ok(csi::NodeGetInfoResponse {
            node_id: self.host.clone(),
            max_volumes_per_node: 0,
            accessible_topology,
        }
        .into())
    }

    async fn node_stage_volume(&self, request: Request<csi::NodeStageVolumeRequest>) -> RpcResult<Nothing> {
        let (relay, request) = (self.relay(&request), request.into_inner());
        require_entry(&request.secrets, "key", "open").and(require_entry(
            &request.publish_context,
            "to",
            &self.host,
        ))?;
        fs::metadata(path_in(relay, &request.staging_target_path))?;
        self.transition(&request.volume_id, &self.host, Stage::Attached, Stage::Staged)?;
        Ok(Nothing {}.into())
    }

    async fn node_unstage_volume(&self, request: Request<VolumeAtPath>) -> RpcResult<Nothing> {
        self.transition(&request.get_ref().volume_id, &self.host, Stage::Staged, Stage::Attached)?;
        Ok(Nothing {}.into())
    }

    async fn node_publish_volume(&self, request: Request<csi::NodePublishVolumeRequest>) -> RpcResult<Nothing> {
        let (relay, target) = (self.relay(&request), &request.get_ref().target_path);
        if let Some(path) = self.transition(
            &request.get_ref().volume_id,
            &self.host,
            Stage::Staged,
            Stage::Published,
        )? {
            let point = path_in(relay, target);
            if Path::new(&path).is_dir() {
                fs::create_dir(point)
            } else {
                fs::write(point, "")
            }?;
            run_in(relay, "mount", &["--bind", &path, target]);
        }
        Ok(Nothing {}.into())
    }

    async fn node_unpublish_volume(&self, request: Request<VolumeAtPath>) -> RpcResult<Nothing> {
        if self
            .transition(
                &request.get_ref().volume_id,
                &self.host,
                Stage::Published,
                Stage::Staged,
            )?
            .is_some()
        {
            run_in(self.relay(&request), "umount", &[&request.get_ref().path]);
        }
        Ok(Nothing {}.into())
    }
}

fn path_in(relay: Option<i32>, path: &str) -> String {
    relay.map_or_else(|| path.to_owned(), |pid| format!("/proc/{pid}/root{path}"))
}

fn run_in(relay: Option<i32>, program: &str, arguments: &[&str]) {
    match relay.map(|pid| format!("--mount=/proc/{pid}/ns/mnt")) {
        Some(namespace) => run_ok(
            "nsenter",
            &[&[namespace.as_str(), "/busybox", program], arguments].concat(),
        ),
        None => run_ok(program, arguments),
    };
}

fn capabilities_response(numbers: &[i32]) -> Response<Capabilities> {
    let one = |number: &i32| csi::capabilities::Capability {
        rpc: Some(csi::capabilities::Calls { r#type: *number }),
    };
    Capabilities {
        capabilities: numbers.iter().map(one).collect(),
    }
    .into()
}

fn require_entry(entries: &HashMap<String, String>, key: &str, value: &str) -> Result<(), Status> {
    entries
        .get(key)
        .filter(|entries| *entries == value)
        .map(drop)
        .ok_or_else(|| Status::permission_denied(format!("wrong {key}")))
}

fn lock(state: &Mutex<StorageState>) -> MutexGuard<'_, StorageState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
