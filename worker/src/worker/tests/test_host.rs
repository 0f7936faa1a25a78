//! A temporary host for one test: a network namespace, a data root, an image and a keeper.

use std::collections::BTreeMap;
use std::fs;
use std::io::Cursor;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use rustix::mount::{UnmountFlags, unmount};
use rustix::thread::UnshareFlags;
use sha2::{Digest, Sha256};
use shoal_proto::model::{
    GenericResources, Id, LocalNetwork, Meta, NodeId, ServiceId, Task, TaskAssignment, TaskSpec, TaskState, TaskStatus,
    Timestamp, Version,
};
use shoal_runtime::client::Keeper;
use tokio::task::JoinHandle;

use crate::testing::{FakeManager, PlaintextConnector, task_id};
use crate::{SwarmSession, Worker, WorkerConfig, WorkerHandle};

/// The registry is unreachable, so the worker uses the local image.
const IMAGE: &str = "127.0.0.1:1/probe:1";

pub(super) struct TestHost {
    root: tempfile::TempDir,
    cgroup: String,
}

/// A running worker.
pub(super) struct RunningWorker {
    pub(super) handle: WorkerHandle,
    serving: JoinHandle<()>,
}

pub(super) struct UnmountGuard(PathBuf);

impl Drop for UnmountGuard {
    fn drop(&mut self) {
        let _absent = unmount(&self.0, UnmountFlags::DETACH);
    }
}

/// Runs a test in a new network namespace, with loopback up.
pub(super) fn in_namespace(test: impl Future<Output = ()> + Send + 'static) {
    let thread = std::thread::spawn(move || {
        #[expect(
            deprecated,
            reason = "its unsafe replacement is needed only to unshare the file descriptors"
        )]
        rustix::thread::unshare(UnshareFlags::NEWNET).unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let (connection, handle, _) = rtnetlink::new_connection().unwrap();
            let connection = tokio::spawn(connection);
            handle
                .link()
                .set(rtnetlink::LinkUnspec::new_with_index(1).up().build())
                .execute()
                .await
                .unwrap();
            connection.abort();
            test.await;
        });
    });
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

pub(super) async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), work)
        .await
        .expect("timed out after 60 s")
}

/// A task on the host's network that runs `/probe`, or another program, with these arguments.
pub(super) fn task(n: u128, args: &[&str], program: Option<&[&str]>) -> TaskAssignment {
    let own = |list: &[&str]| list.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
    let mut spec = TaskSpec::default();
    spec.container.image = IMAGE.to_owned();
    spec.container.args = own(args);
    spec.container.command = own(program.unwrap_or_default());
    TaskAssignment {
        local_network: LocalNetwork::Host,
        per_host: Vec::new(),
        rollback_image: None,
        rollback_mount_images: Vec::new(),
        has_standby: false,
        reports_cpu: false,
        reports_activity: false,
        route_check: None,
        has_open_requests: false,
        inherits_files: false,
        blocks_egress: false,
        task: Task {
            id: task_id(n),
            meta: Meta::default(),
            spec: Arc::new(spec),
            spec_version: Version(1),
            service: ServiceId::from_random(1),
            service_name: "web".to_owned(),
            service_labels: BTreeMap::new(),
            slot: 1,
            node: Some(NodeId::from_random(1)),
            status: TaskStatus::new(TaskState::Assigned, "", Timestamp::default()),
            desired: TaskState::Running,
            host_ports: Vec::new(),
            attachments: Vec::new(),
            job_iteration: None,
            failures: 0,
            generic: GenericResources::default(),
        },
    }
}

impl TestHost {
    pub(super) async fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let name = root.path().file_name().unwrap().to_string_lossy().into_owned();
        let host = Self {
            cgroup: format!("/shoal-test{}", name.replace('.', "-")),
            root,
        };
        std::os::unix::fs::symlink(runtime_binary(), host.runtime_link()).unwrap();
        let store = shoal_image::StoreConfig {
            root: host.data_root(),
            ..Default::default()
        };
        fs::create_dir_all(host.data_root()).unwrap();
        let images = shoal_image::ImageStore::open(&store).unwrap();
        let loaded = images.load(Cursor::new(archive(host.root.path()))).await.unwrap();
        assert_eq!(loaded[0].names[0].to_string(), IMAGE);
        host
    }

    fn data_root(&self) -> PathBuf {
        self.root.path().join("data")
    }

    pub(super) fn container_directory(&self, id: &str) -> PathBuf {
        self.data_root().join("container").join(id)
    }

    /// Unmounts a volume when the test ends, even if it fails.
    pub(super) fn unmount_guard(&self, volume: &str) -> UnmountGuard {
        UnmountGuard(self.data_root().join("volumes").join(volume).join("_data"))
    }

    fn runtime_link(&self) -> PathBuf {
        self.root.path().join("shoal-runtime")
    }

    fn exec_root(&self) -> PathBuf {
        self.root.path().join("run")
    }

    pub(super) fn config(&self) -> WorkerConfig {
        let mut config = WorkerConfig::new(self.data_root(), self.exec_root(), self.runtime_link());
        config.cgroup_parent = Some(self.cgroup.clone());
        config
    }

    pub(super) async fn start(&self, manager: &FakeManager) -> RunningWorker {
        self.start_with(self.config(), manager).await
    }

    pub(super) async fn start_with(&self, config: WorkerConfig, manager: &FakeManager) -> RunningWorker {
        let (worker, handle, _events) = Worker::start(config).await.unwrap();
        let serving = tokio::spawn(worker.run());
        let session = SwarmSession {
            node: NodeId::from_random(1),
            managers: vec![manager.address()],
            data_path_address: "127.0.0.1".parse().unwrap(),
            connect: Arc::new(PlaintextConnector),
            certificate: Default::default(),
        };
        with_timeout(handle.join_swarm(session)).await.unwrap();
        RunningWorker { handle, serving }
    }

    pub(super) async fn until_no_containers(&self, worker: &RunningWorker) {
        let mut events = worker.handle.events().live;
        while !worker.handle.containers().list().is_empty() {
            events.recv().await.unwrap();
        }
        let left: Vec<_> = fs::read_dir(self.container_directory("")).unwrap().collect();
        assert!(left.is_empty(), "{left:?}");
    }

    /// Leaves the swarm, which removes the tasks, and stops the worker.
    pub(super) async fn shut_down(self, worker: RunningWorker) {
        with_timeout(worker.handle.leave_swarm()).await.unwrap();
        worker.kill().await;
    }
}

impl Drop for TestHost {
    /// Stops the keeper, which outlives the worker, and removes its containers and cgroups.
    fn drop(&mut self) {
        // A thread of a stopped worker may still follow the keeper, and would start another.
        let _removed = fs::remove_file(self.runtime_link());
        if let Ok(keeper) = Keeper::connect(self.exec_root().join("keeper/keeper.sock")) {
            for container in keeper.list().unwrap_or_default() {
                let _checked_by_shutdown = keeper.delete(&container.id);
            }
            let stopped = keeper.shutdown();
            assert!(stopped.is_ok() || std::thread::panicking(), "{stopped:?}");
        }
        // The keeper exits after it has responded, which releases its lock.
        if let Ok(lock) = fs::File::open(self.exec_root().join("keeper/lock"))
            && !std::thread::panicking()
        {
            lock.lock().unwrap();
        }
        for hierarchy in fs::read_dir("/sys/fs/cgroup").unwrap().flatten() {
            remove_cgroups(&hierarchy.path().join(&self.cgroup[1..]));
        }
        remove_cgroups(&Path::new("/sys/fs/cgroup").join(&self.cgroup[1..]));
    }
}

/// Removes a cgroup and those below it, if it exists.
fn remove_cgroups(path: &Path) {
    for entry in fs::read_dir(path)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| entry.path().is_dir())
    {
        remove_cgroups(&entry.path());
    }
    let _absent = fs::remove_dir(path);
}

impl RunningWorker {
    /// Stops without any cleanup, like SIGKILL.
    pub(super) async fn kill(self) {
        self.serving.abort();
        let _killed = self.serving.await;
    }
}

/// The runtime binary in the same target directory as the test.
fn runtime_binary() -> PathBuf {
    let tests = std::env::current_exe().unwrap();
    tests
        .ancestors()
        .map(|directory| directory.join("shoal-runtime"))
        .find(|binary| binary.is_file())
        .expect("shoal-runtime is not built: run `cargo build -p shoal-runtime`")
}

/// A `docker save` archive with one layer that contains `/probe`.
fn archive(directory: &Path) -> Vec<u8> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/worker/probe.c");
    let program = directory.join("probe");
    let compiled = Command::new("cc")
        .args(["-static", "-O1", "-o"])
        .arg(&program)
        .arg(source)
        .status()
        .unwrap();
    assert!(compiled.success());
    let mut layer = tar::Builder::new(Vec::new());
    for name in ["data/", "scratch/", "etc/"] {
        add(&mut layer, name, &[], 0o755);
    }
    add(&mut layer, "data/seed", b"seed", 0o644);
    add(&mut layer, "probe", &fs::read(program).unwrap(), 0o755);
    let layer = layer.into_inner().unwrap();
    let digest = |bytes: &[u8]| shoal_syntax::hex::encode(Sha256::digest(bytes));
    let config = serde_json::json!({
        "architecture": shoal_image::Platform::host().architecture, "os": "linux",
        "config": { "Entrypoint": ["/probe"], "Env": ["GREETING=image"] },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{}", digest(&layer))] },
    });
    let config = serde_json::to_vec(&config).unwrap();
    let name = format!("{}.json", digest(&config));
    let manifest = serde_json::json!([{ "Config": name, "RepoTags": [IMAGE], "Layers": ["layer.tar"] }]);
    let mut archive = tar::Builder::new(Vec::new());
    add(
        &mut archive,
        "manifest.json",
        &serde_json::to_vec(&manifest).unwrap(),
        0o644,
    );
    add(&mut archive, &name, &config, 0o644);
    add(&mut archive, "layer.tar", &layer, 0o644);
    archive.into_inner().unwrap()
}

fn add(archive: &mut tar::Builder<Vec<u8>>, name: &str, bytes: &[u8], mode: u32) {
    let mut header = tar::Header::new_gnu();
    header.set_size(bytes.len() as u64);
    header.set_mode(mode);
    header.set_entry_type(if name.ends_with('/') {
        tar::EntryType::Directory
    } else {
        tar::EntryType::Regular
    });
    archive.append_data(&mut header, name, bytes).unwrap();
}
