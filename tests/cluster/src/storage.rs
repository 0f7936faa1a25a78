//! Storage that all hosts reach, by a plugin of the Container Storage Interface on each: folders and loop devices.
//!
//! It holds its callers to the specification's "Volume Lifecycle", and keeps what they did against it.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::net::UnixListener;
use tokio::runtime::Runtime;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use self::csi::controller_server::{Controller, ControllerServer};
use self::csi::node_server::{Node, NodeServer};
use self::csi::volume_capability::Mode;
use self::csi::{Capabilities, Nothing, VolumeAtPath};
use crate::Swarm;
use crate::run::must;

#[allow(unreachable_pub, unused_qualifications, clippy::all, clippy::pedantic, reason = "generated")]
mod csi {
    tonic::include_proto!("csi.v1");
}

/// The plugin `san` of a swarm. Host n is in the topology `zone=n`; volumes are made for the secret `key` with the content `open`.
#[derive(Debug)]
pub struct Storage {
    shelf: Arc<Mutex<Shelf>>,
    _runtime: Runtime,
}

#[derive(Debug, Default)]
struct Shelf {
    disks: BTreeMap<String, Disk>,
    offences: Vec<String>,
}

#[derive(Debug)]
struct Disk {
    /// A folder or a device.
    path: String,
    is_for_one_host: bool,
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
    /// Starts the plugins, and every daemon again with its own.
    ///
    /// # Panics
    /// When a socket can't be made.
    #[must_use]
    pub fn attach(swarm: &mut Swarm) -> Self {
        let (runtime, shelf) = (Runtime::new().expect("threads can be made"), Arc::default());
        let folder = swarm.folder().to_owned();
        for host in &mut swarm.hosts {
            let socket = folder.join(format!("san{}.sock", host.number));
            let plugin = Plugin { host: host.number.to_string(), folder: folder.clone(), shelf: Arc::clone(&shelf) };
            let _within = runtime.enter();
            let calls = UnixListenerStream::new(UnixListener::bind(&socket).expect("the socket can be made"));
            let server = Server::builder().add_service(ControllerServer::new(plugin.clone()));
            runtime.spawn(server.add_service(NodeServer::new(plugin)).serve_with_incoming(calls));
            host.restart_with(format!("--csi-plugin=san={}", socket.display()));
        }
        swarm.wait_ready(swarm.hosts.len());
        Self { shelf, _runtime: runtime }
    }

    /// Each volume with the hosts that it is attached to: `a@1@2 b`.
    ///
    /// # Panics
    /// When a call has come out of its turn.
    #[must_use]
    pub fn attachments(&self) -> String {
        let shelf = lock(&self.shelf);
        assert!(shelf.offences.is_empty(), "{:#?}", shelf.offences);
        let told =
            |(name, disk): (&String, &Disk)| disk.hosts.keys().fold(name.clone(), |text, host| text + "@" + host);
        shelf.disks.iter().map(told).collect::<Vec<_>>().join(" ")
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.path.starts_with("/dev/loop") {
            must("losetup", &["--detach", &self.path]);
        }
    }
}

#[derive(Clone)]
struct Plugin {
    host: String,
    folder: PathBuf,
    shelf: Arc<Mutex<Shelf>>,
}

type Answer<T> = Result<Response<T>, Status>;

impl Plugin {
    /// Takes a volume one stage up or down on a host. Gives its path, unless that was done before.
    fn step(&self, volume: &str, host: &str, from: Stage, to: Stage) -> Result<Option<String>, Status> {
        let Shelf { disks, offences } = &mut *lock(&self.shelf);
        let disk = disks.get_mut(volume).ok_or_else(|| Status::not_found(volume))?;
        let stage = disk.hosts.get(host).copied().unwrap_or(Stage::Detached);
        if stage.cmp(&from) == to.cmp(&from) {
            return Ok(None);
        }
        if stage != from || (disk.is_for_one_host && disk.hosts.keys().any(|other| other != host)) {
            offences.push(format!("{volume} is to be {to:?} on {host}, and is {:?}", disk.hosts));
            return Err(Status::failed_precondition("out of turn"));
        }
        disk.hosts.insert(host.to_owned(), to);
        disk.hosts.retain(|_, stage| *stage != Stage::Detached);
        Ok(Some(disk.path.clone()))
    }

    fn make(&self, name: &str, capability: &csi::VolumeCapability) -> std::io::Result<Disk> {
        let mut path = self.folder.join(format!("disk-{name}")).display().to_string();
        if capability.block.is_some() {
            File::create(&path)?.set_len(1 << 20)?;
            path = must("losetup", &["--find", "--show", &path]);
        } else {
            fs::create_dir_all(&path)?;
        }
        let is_for_one_host = capability.access_mode.is_some_and(|access| access.mode() <= Mode::SingleNodeReaderOnly);
        Ok(Disk { path, is_for_one_host, hosts: BTreeMap::new() })
    }
}

#[tonic::async_trait]
impl Controller for Plugin {
    async fn controller_get_capabilities(&self, _: Request<Nothing>) -> Answer<Capabilities> {
        Ok(capable_of(&[1, 2]))
    }

    async fn create_volume(&self, asked: Request<csi::CreateVolumeRequest>) -> Answer<csi::CreateVolumeResponse> {
        let asked = asked.into_inner();
        expect(&asked.secrets, "key", "open")?;
        let disks = &mut lock(&self.shelf).disks;
        if !disks.contains_key(&asked.name) {
            disks.insert(asked.name.clone(), self.make(&asked.name, &asked.volume_capabilities[0])?);
        }
        let accessible_topology = asked.accessibility_requirements.unwrap_or_default().requisite;
        let volume = csi::Volume { volume_id: asked.name, accessible_topology, ..csi::Volume::default() };
        Ok(csi::CreateVolumeResponse { volume: Some(volume) }.into())
    }

    async fn delete_volume(&self, asked: Request<csi::DeleteVolumeRequest>) -> Answer<Nothing> {
        let Shelf { disks, offences } = &mut *lock(&self.shelf);
        let used = disks.remove(&asked.get_ref().volume_id).filter(|disk| !disk.hosts.is_empty());
        offences.extend(used.map(|disk| format!("{disk:?} is deleted")));
        Ok(Nothing {}.into())
    }

    async fn controller_publish_volume(
        &self,
        asked: Request<csi::ControllerPublishVolumeRequest>,
    ) -> Answer<csi::ControllerPublishVolumeResponse> {
        let asked = asked.into_inner();
        self.step(&asked.volume_id, &asked.node_id, Stage::Detached, Stage::Attached)?;
        Ok(csi::ControllerPublishVolumeResponse { publish_context: [("to".to_owned(), asked.node_id)].into() }.into())
    }

    async fn controller_unpublish_volume(
        &self,
        asked: Request<csi::ControllerUnpublishVolumeRequest>,
    ) -> Answer<Nothing> {
        self.step(&asked.get_ref().volume_id, &asked.get_ref().node_id, Stage::Attached, Stage::Detached)?;
        Ok(Nothing {}.into())
    }
}

#[tonic::async_trait]
impl Node for Plugin {
    async fn node_get_capabilities(&self, _: Request<Nothing>) -> Answer<Capabilities> {
        Ok(capable_of(&[1]))
    }

    async fn node_get_info(&self, _: Request<Nothing>) -> Answer<csi::NodeGetInfoResponse> {
        let accessible_topology = Some(csi::Topology { segments: [("zone".to_owned(), self.host.clone())].into() });
        Ok(csi::NodeGetInfoResponse { node_id: self.host.clone(), max_volumes_per_node: 0, accessible_topology }.into())
    }

    async fn node_stage_volume(&self, asked: Request<csi::NodeStageVolumeRequest>) -> Answer<Nothing> {
        let asked = asked.into_inner();
        expect(&asked.secrets, "key", "open").and(expect(&asked.publish_context, "to", &self.host))?;
        fs::metadata(asked.staging_target_path)?;
        self.step(&asked.volume_id, &self.host, Stage::Attached, Stage::Staged)?;
        Ok(Nothing {}.into())
    }

    async fn node_unstage_volume(&self, asked: Request<VolumeAtPath>) -> Answer<Nothing> {
        self.step(&asked.get_ref().volume_id, &self.host, Stage::Staged, Stage::Attached)?;
        Ok(Nothing {}.into())
    }

    async fn node_publish_volume(&self, asked: Request<csi::NodePublishVolumeRequest>) -> Answer<Nothing> {
        let target = &asked.get_ref().target_path;
        if let Some(path) = self.step(&asked.get_ref().volume_id, &self.host, Stage::Staged, Stage::Published)? {
            if Path::new(&path).is_dir() { fs::create_dir(target) } else { fs::write(target, "") }?;
            must("mount", &["--bind", &path, target]);
        }
        Ok(Nothing {}.into())
    }

    async fn node_unpublish_volume(&self, asked: Request<VolumeAtPath>) -> Answer<Nothing> {
        if self.step(&asked.get_ref().volume_id, &self.host, Stage::Published, Stage::Staged)?.is_some() {
            must("umount", &[&asked.get_ref().path]);
        }
        Ok(Nothing {}.into())
    }
}

fn capable_of(numbers: &[i32]) -> Response<Capabilities> {
    let one = |number: &i32| csi::capabilities::Capability { rpc: Some(csi::capabilities::Calls { r#type: *number }) };
    Capabilities { capabilities: numbers.iter().map(one).collect() }.into()
}

fn expect(told: &HashMap<String, String>, key: &str, value: &str) -> Result<(), Status> {
    told.get(key)
        .filter(|told| *told == value)
        .map(drop)
        .ok_or_else(|| Status::permission_denied(format!("wrong {key}")))
}

fn lock(shelf: &Mutex<Shelf>) -> MutexGuard<'_, Shelf> {
    shelf.lock().unwrap_or_else(PoisonError::into_inner)
}
