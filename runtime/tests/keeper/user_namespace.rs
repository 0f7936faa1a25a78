//! Containers in a user namespace: ID-mapped layers and volumes, their network namespace, exec and sharing.

use std::fs::{self, File};
use std::io::read_to_string;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use rustix::mount::{UnmountFlags, unmount};
use shoal_runtime::capability::Capabilities;
use shoal_runtime::client::Stdio;
use shoal_runtime::spec::{
    BindMount, ContainerSpec, ExecSpec, HookStage, IdMappings, IdRange, Mount, MountKind, Namespace, NetworkNamespace,
    OverlayMount, UserNamespace,
};

use crate::fixture::{Fixture, root_file_system};
use crate::hooks::with_hooks;

/// A user namespace and a network namespace in it. It must be dropped before the fixture.
struct Remapped {
    user: UserNamespace,
    network: OwnedFd,
}

impl Remapped {
    fn new(fixture: &Fixture) -> Self {
        // Like the data root, the directory cannot be searched by the container's root.
        fs::set_permissions(fixture.path(""), fs::Permissions::from_mode(0o700)).unwrap();
        let range = |host| {
            vec![IdRange {
                container: 0,
                host,
                size: 65_536,
            }]
        };
        let mappings = IdMappings {
            uids: range(100_000),
            gids: range(200_000),
        };
        let user = UserNamespace {
            path: fixture.path("userns"),
            mappings,
        };
        Self {
            network: fixture.keeper.create_network_namespace(&user).unwrap(),
            user,
        }
    }

    fn apply(&self, mut spec: ContainerSpec) -> ContainerSpec {
        let path = format!("/proc/{}/fd/{}", std::process::id(), self.network.as_raw_fd());
        spec.namespaces.network = NetworkNamespace::Path(path.into());
        spec.namespaces.user = Some(self.user.clone());
        spec
    }
}

impl Drop for Remapped {
    fn drop(&mut self) {
        unmount(&self.user.path, UnmountFlags::DETACH).unwrap();
    }
}

#[test]
fn ids_on_disk_are_the_containers_except_in_plain_bind_mounts() {
    let fixture = Fixture::new();
    let remapped = Remapped::new(&fixture);
    let script = "touch /new /volume/new /image/new /etc/passwd && ! touch /bind/new 2>/dev/null \
                  && stat -c %u:%g /bin/sh /volume /bind /image/bin/sh /dev/shm /proc/self/ >/dev/stdout \
                  && head -c 1 /dev/zero >/dev/null && cat /proc/sys/net/core/somaxconn";
    let mut spec = remapped.apply(fixture.shell("c", script));
    spec.sysctls.insert("net.core.somaxconn".into(), "77".into());
    for name in ["volume", "bind"] {
        fs::create_dir(fixture.path(name)).unwrap();
        let bind = BindMount {
            id_mapped: name == "volume",
            ..BindMount::new(fixture.path(name), false)
        };
        spec.mounts.push(Mount {
            target: format!("/{name}").into(),
            kind: MountKind::Bind(bind),
        });
    }
    let image = OverlayMount {
        lower: vec![root_file_system().to_owned()],
        subpath: None,
        writable: true,
    };
    spec.mounts.push(Mount {
        target: "/image".into(),
        kind: MountKind::Overlay(image),
    });
    assert_eq!(
        fixture.output(&spec),
        (0, "0:0\n0:0\n65534:65534\n0:0\n0:0\n0:0\n77\n".to_owned())
    );
    for name in ["c/upper/new", "c/upper/etc/passwd", "volume/new"] {
        let metadata = fs::metadata(fixture.path(name)).unwrap();
        assert_eq!((metadata.uid(), metadata.gid()), (0, 0), "{name}");
    }
}

#[test]
fn the_keeper_follows_the_process_and_others_join_it() {
    let fixture = Fixture::new();
    let remapped = Remapped::new(&fixture);
    let mut spec = remapped.apply(fixture.shell("owner", "echo shared > /dev/shm/file; echo ready; exec sleep 1000"));
    (spec.process.user, spec.process.terminal) = ("web".to_owned(), true);
    let pid = fixture.keeper.run(&spec).unwrap().pid;
    fixture.wait_logged(&spec.id, "ready");
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    assert!(
        status.contains("Uid:\t100033\t") && status.contains(&format!("NSpid:\t{pid}\t1\n")),
        "{status}"
    );

    let command = ["sh", "-c", "id -u >/dev/stdout; cat /proc/self/gid_map"]
        .map(str::to_owned)
        .to_vec();
    let exec = fixture.keeper.exec(&spec.id, &ExecSpec::new(command)).unwrap();
    let Stdio::Pipes {
        stdout: Some(stdout), ..
    } = exec.stdio
    else {
        panic!("{exec:?}")
    };
    let output = read_to_string(File::from(stdout)).unwrap();
    assert_eq!(
        Vec::from_iter(output.split_whitespace()),
        ["33", "0", "200000", "65536"]
    );

    let mut other = remapped.apply(fixture.shell("other", "cat /dev/shm/file; stat -c %u /proc/1/"));
    other.namespaces.pid = Namespace::Container(spec.id.clone());
    other.namespaces.ipc = Namespace::Container(spec.id.clone());
    other.process.capabilities = Capabilities::adjusted(&["ALL".to_owned()], &[]).unwrap();
    assert_eq!(fixture.output(&other), (0, "shared\n33\n".to_owned()));
}

#[test]
fn failures_leave_nothing_behind_and_name_their_cause() {
    let fixture = Fixture::new();
    let remapped = Remapped::new(&fixture);
    let error = |spec: &ContainerSpec| fixture.keeper.run(spec).unwrap_err().to_string();
    let mut spec = remapped.apply(fixture.container("c", &["missing"]));
    assert!(error(&spec).contains("executable file not found"));
    spec.namespaces.pid = Namespace::Host;
    assert!(error(&spec).contains("--userns=host"));
    let mut other = remapped.user.clone();
    other.mappings.uids[0].host += 1;
    assert!(
        fixture
            .keeper
            .create_network_namespace(&other)
            .unwrap_err()
            .to_string()
            .contains("other mappings")
    );
}

#[test]
fn a_new_network_namespace_has_only_its_loopback_interface_and_that_is_up() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell("c", "ls /sys/class/net; cat /sys/class/net/lo/flags");
    spec.namespaces.network = NetworkNamespace::New;
    assert_eq!(fixture.output(&spec), (0, "lo\n0x9\n".to_owned()));
}

#[test]
fn a_hook_finds_the_root_through_the_bundle() {
    let fixture = Fixture::new();
    let namespace = Remapped::new(&fixture);
    let hook = r#"field() { grep -o "\"$1\":\"[^\"]*" | cut -d'"' -f4; }
        cd / && root=$(field path < "$(field bundle)/config.json") && echo found > "${root:?}/mark""#;
    let spec = namespace.apply(with_hooks(
        &fixture,
        "cat /mark; ls /proc/1/fd; true",
        &[(HookStage::CreateContainer, hook)],
    ));
    fixture.keeper.run(&spec).unwrap();
    assert_eq!(fixture.wait(&spec.id).code(), 0);
    assert_eq!(fixture.log_text(&spec.id), "found\n0\n1\n2\n");
}
