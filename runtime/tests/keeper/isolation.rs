//! Container isolation: namespaces, mounts, credentials, resource limits and protection from malicious images.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use shoal_runtime::capability::Capabilities;
use shoal_runtime::client::KeeperError;
use shoal_runtime::failure::{Failure, Stage};
use shoal_runtime::spec::{
    BindMount, Layers, Mount, MountKind, NetworkNamespace, Propagation, Rlimit, RlimitKind, TmpfsMount,
};

use crate::fixture::Fixture;

fn bind(source: &Path, target: &str, read_only: bool) -> Mount {
    let bind = BindMount::new(source, read_only);
    Mount {
        target: target.into(),
        kind: MountKind::Bind(bind),
    }
}

#[test]
fn container_has_its_own_namespaces_and_devices() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell(
        "c",
        "hostname; echo pid $$; ls /proc | head -1; readlink /dev/fd; ls -1 /dev; touch /made && ls /made",
    );
    spec.hostname = Some("web-1".to_owned());
    let (code, output) = fixture.output(&spec);
    assert_eq!(code, 0, "{output}");
    assert!(output.starts_with("web-1\npid 1\n1\n/proc/self/fd\n"), "{output}");
    for node in [
        "null", "zero", "full", "random", "urandom", "tty", "pts", "shm", "mqueue", "ptmx",
    ] {
        assert!(output.lines().any(|line| line == node), "no /dev/{node} in {output}");
    }
    assert_eq!(
        output.lines().any(|line| line == "core"),
        Path::new("/proc/kcore").exists(),
        "{output}"
    );
    assert!(fixture.path("c/upper/made").exists());
    assert!(
        !fixture.path("c/merged/made").exists(),
        "the root file system should not be mounted on the host"
    );
}

#[test]
fn mounts_that_the_host_makes_after_the_first_container_are_bound_and_propagate() {
    let fixture = Fixture::on_v2();
    assert_eq!(fixture.output(&fixture.shell("first", "true")).0, 0);
    // This keeper has a mount namespace of its own, which ends with it.
    let keeper = fixture.keeper.info().unwrap().pid.to_string();
    let mount_on_host = |path: &Path| {
        let script = r#"mkdir "$0" && mount -t tmpfs --make-shared tmpfs "$0" && echo "${0##*/}" >"$0/name""#;
        let mut command = std::process::Command::new("nsenter");
        assert!(
            command
                .args(["--mount", "--target", &keeper, "sh", "-c", script])
                .arg(path)
                .status()
                .unwrap()
                .success()
        );
    };
    mount_on_host(&fixture.path("disk"));
    let mut spec = fixture.shell("second", "cat /slave/name /slave/later/name; ls /private/later");
    for (target, propagation) in [("/slave", Propagation::Rslave), ("/private", Propagation::Rprivate)] {
        let kind = MountKind::Bind(BindMount {
            propagation,
            ..BindMount::new(fixture.path("disk"), false)
        });
        spec.mounts.push(Mount {
            target: target.into(),
            kind,
        });
    }
    fixture.keeper.create(&spec).unwrap();
    mount_on_host(&fixture.path("disk/later"));
    fixture.keeper.start(&spec.id).unwrap();
    assert_eq!(fixture.wait(&spec.id).code(), 0);
    assert_eq!(fixture.log_text(&spec.id), "disk\nlater\n");
}

#[test]
fn a_directory_with_a_pinned_mount_namespace_can_be_bound() {
    let fixture = Fixture::on_v2();
    // This keeper has a mount namespace of its own, which ends with it.
    let keeper = fixture.keeper.info().unwrap().pid.to_string();
    // The kernel pins a mount namespace only in one with a lower ID. Linux 6.18 gives each CPU its own range of IDs, so
    // only the CPU that created the keeper's namespace is sure to give a higher one.
    let script = r#"set -e
        mkdir "$0"
        mount -t tmpfs --make-private tmpfs "$0"
        cd "$0"
        touch ns
        for cpu in $(seq 0 $(($(nproc --all) - 1))); do
            if taskset --cpu-list "$cpu" unshare --mount=ns true; then break; fi
        done
        mountpoint --quiet ns
        mkdir disk
        mount -t tmpfs tmpfs disk
        echo found >disk/name"#;
    let mut command = std::process::Command::new("nsenter");
    command
        .args(["--mount", "--target", &keeper, "sh", "-c", script])
        .arg(fixture.path("pins"));
    assert!(command.status().unwrap().success());
    let mut spec = fixture.shell("c", "cat /late/disk/name /early/pins/disk/name");
    // A source that contains the container's root is opened before the others.
    for (target, source) in [("/late", fixture.path("pins")), ("/early", fixture.path(""))] {
        spec.mounts.push(Mount {
            target: target.into(),
            kind: MountKind::Bind(BindMount::new(source, false)),
        });
    }
    fixture.keeper.create(&spec).unwrap();
    fixture.keeper.start(&spec.id).unwrap();
    assert_eq!(fixture.wait(&spec.id).code(), 0);
    assert_eq!(fixture.log_text(&spec.id), "found\nfound\n");
}

#[test]
fn submounts_of_a_read_only_bind_can_stay_writable() {
    let fixture = Fixture::new();
    for (writable_below, options) in [(false, " /m/shm ro"), (true, " /m/shm rw")] {
        let mut spec = fixture.shell(&writable_below.to_string(), "cat /proc/self/mountinfo");
        let kind = MountKind::Bind(BindMount {
            writable_below,
            ..BindMount::new("/dev", true)
        });
        spec.mounts.push(Mount {
            target: "/m".into(),
            kind,
        });
        let (_, mounts) = fixture.output(&spec);
        assert!(mounts.contains(" /m ro") && mounts.contains(options), "{mounts}");
    }
}

#[test]
fn credentials_and_capabilities_match_the_spec() {
    let fixture = Fixture::new();
    let script = "cat /proc/self/status";
    let status = |change: &dyn Fn(&mut shoal_runtime::spec::ContainerSpec)| {
        let mut spec = fixture.shell("c", script);
        change(&mut spec);
        let (code, output) = fixture.output(&spec);
        assert_eq!(code, 0, "{output}");
        move |key: &str| {
            let line = output
                .lines()
                .find(|line| line.starts_with(&format!("{key}:")))
                .map(str::to_owned);
            line.map(|line| line[key.len() + 1..].split_whitespace().collect::<Vec<_>>().join(" "))
                .unwrap_or_default()
        }
    };
    let root = status(&|_| {});
    assert_eq!(
        (root("CapInh"), root("CapAmb")),
        ("0000000000000000".into(), "0000000000000000".into())
    );
    for set in ["CapPrm", "CapEff", "CapBnd"] {
        assert_eq!(root(set), "00000000a80425fb", "{set}");
    }
    assert_eq!(
        (root("NoNewPrivs"), root("Seccomp"), root("Uid")),
        ("0".into(), "2".into(), "0 0 0 0".into())
    );
    let user = status(&|spec| {
        spec.process.user = "web".to_owned();
        spec.process.no_new_privileges = true;
    });
    assert_eq!(
        (user("Uid"), user("Gid"), user("Groups")),
        ("33 33 33 33".into(), "34 34 34 34".into(), "4 34".into())
    );
    assert_eq!(
        (user("CapPrm"), user("CapEff"), user("CapBnd")),
        (
            "0000000000000000".into(),
            "0000000000000000".into(),
            "00000000a80425fb".into()
        )
    );
    assert_eq!((user("NoNewPrivs"), user("Seccomp")), ("1".into(), "2".into()));
    let unconfined = status(&|spec| spec.seccomp = shoal_runtime::seccomp::SeccompProfile::Unconfined);
    assert_eq!(unconfined("Seccomp"), "0");
    let ambient = status(&|spec| {
        let set = shoal_runtime::capability::CapabilitySet::parse("NET_BIND_SERVICE").unwrap();
        spec.process.user = "33".to_owned();
        spec.process.capabilities = Capabilities {
            inheritable: set,
            ambient: set,
            ..Capabilities::same(set)
        };
    });
    assert_eq!(
        (ambient("CapAmb"), ambient("CapEff")),
        ("0000000000000400".into(), "0000000000000400".into())
    );
}

#[test]
fn sensitive_host_paths_and_devices_are_inaccessible() {
    let fixture = Fixture::new();
    let script = "for f in /proc/kcore /proc/keys /proc/timer_list; do [ -e $f ] && head -c 1 $f; done; \
                  ls /sys/firmware /proc/scsi /proc/acpi 2>/dev/null | head -20; \
                  echo 1 > /proc/sys/kernel/hostname && echo wrote; test -w /proc/sysrq-trigger && echo wrote; \
                  touch /sys/x && echo wrote; touch /sys/fs/cgroup/x && echo wrote; \
                  mknod /tmp/disk b 254 0 && head -c 0 /tmp/disk && echo leaked; echo end";
    let (_, output) = fixture.output(&fixture.shell("c", script));
    assert!(!output.contains("wrote") && !output.contains("leaked"), "{output}");
    assert!(output.contains("end\n"), "{output}");
    assert!(
        output.contains("Operation not permitted"),
        "the disk could be opened: {output}"
    );
}

#[test]
fn bind_and_tmpfs_mounts_are_applied() {
    let fixture = Fixture::new();
    let shared = fixture.path("shared");
    fs::create_dir(&shared).unwrap();
    fs::write(shared.join("file"), "content").unwrap();
    let mut spec = fixture.shell(
        "c",
        "cat /data/sub/ro/file /etc/resolv.conf; touch /data/sub/ro/no 2>/dev/null && echo wrote; touch /data/sub/rw/yes; \
         stat -f -c %s:%T /scratch; stat -c %a /scratch; stat -f -c %T /dev/shm",
    );
    spec.mounts = vec![
        bind(&shared, "/data/sub/ro", true),
        bind(&shared, "/data/sub/rw", false),
        bind(&shared.join("file"), "/etc/resolv.conf", true),
        Mount {
            target: "/scratch".into(),
            kind: MountKind::Tmpfs(TmpfsMount {
                size: Some(1 << 20),
                mode: Some(0o700),
                options: vec![],
            }),
        },
    ];
    let (code, output) = fixture.output(&spec);
    assert_eq!((code, output.as_str()), (0, "contentcontent4096:tmpfs\n700\ntmpfs\n"));
    assert!(shared.join("yes").exists() && !shared.join("no").exists());
}

#[test]
fn missing_bind_source_is_named_in_the_error() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell("c", "true");
    spec.mounts = vec![bind(Path::new("/nope/nowhere"), "/data", false)];
    let error = fixture.keeper.run(&spec).unwrap_err().to_string();
    assert_eq!(error, "mounting: bind source /nope/nowhere: no such file or directory");
}

#[test]
fn read_only_root_rejects_writes() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell(
        "c",
        "touch /x 2>/dev/null && echo wrote; touch /tmp/x && touch /dev/shm/x && echo scratch",
    );
    spec.rootfs.read_only = true;
    spec.process.cwd = "/new/place".to_owned();
    spec.mounts = vec![Mount {
        target: "/tmp".into(),
        kind: MountKind::Tmpfs(TmpfsMount::default()),
    }];
    assert_eq!(fixture.output(&spec), (0, "scratch\n".to_owned()));
}

#[test]
fn container_joins_the_requested_network_namespace() {
    let fixture = Fixture::new();
    let netns_path = fixture.path("netns");
    fs::write(&netns_path, "").unwrap();
    // Create a network namespace that the bind mount keeps alive.
    let created = std::process::Command::new("unshare")
        .args(["--net", "sh", "-c", "mount --bind /proc/self/ns/net \"$0\""])
        .arg(&netns_path)
        .status();
    assert!(created.unwrap().success());
    let mut spec = fixture.shell(
        "c",
        "ls /sys/class/net; cat /proc/sys/net/core/somaxconn; readlink /proc/self/ns/net",
    );
    spec.namespaces.network = NetworkNamespace::Path(netns_path.clone());
    spec.sysctls.insert("net.core.somaxconn".to_owned(), "77".to_owned());
    let (code, output) = fixture.output(&spec);
    let host = fs::read_link("/proc/self/ns/net").unwrap();
    rustix::mount::unmount(&netns_path, rustix::mount::UnmountFlags::DETACH).unwrap();
    assert_eq!(code, 0, "{output}");
    let lines: Vec<_> = output.lines().collect();
    assert_eq!(lines[..2], ["lo", "77"]);
    assert_ne!(lines[2], host.to_str().unwrap());
    let mut spec = fixture.shell("host", "readlink /proc/self/ns/net");
    spec.namespaces.network = NetworkNamespace::Host;
    assert_eq!(fixture.output(&spec).1.trim(), host.to_str().unwrap());
}

#[test]
fn rlimits_are_applied_or_rejected_with_a_reason() {
    // The keeper inherits this thread's bounding set, so the error cases are tested on every host.
    rustix::thread::remove_capability_from_bounding_set(rustix::thread::CapabilitySet::SYS_RESOURCE).unwrap();
    let fixture = Fixture::new();
    let mut spec = fixture.shell("c", "ulimit -n; ulimit -Hn");
    spec.process.rlimits = vec![Rlimit {
        kind: RlimitKind::Nofile,
        soft: 100,
        hard: 200,
    }];
    assert_eq!(fixture.output(&spec), (0, "100\n200\n".to_owned()));
    let mut spec = fixture.shell("c", "true");
    spec.process.rlimits = vec![Rlimit {
        kind: RlimitKind::Nofile,
        soft: u64::MAX,
        hard: u64::MAX,
    }];
    let error = fixture.keeper.run(&spec).unwrap_err().to_string();
    assert!(error.contains("CAP_SYS_RESOURCE"), "{error}");
    let mut spec = fixture.shell("c", "true");
    spec.process.capabilities = Capabilities::same(shoal_runtime::capability::CapabilitySet::ALL);
    let error = fixture.keeper.run(&spec).unwrap_err().to_string();
    assert!(error.contains("CAP_SYS_RESOURCE"), "{error}");
}

/// Returns a container whose root file system was modified by `change`, as a malicious image could do.
fn hostile_root(fixture: &Fixture, change: impl Fn(&Path)) -> shoal_runtime::spec::ContainerSpec {
    let root = fixture.path("hostile");
    let _fresh = fs::remove_dir_all(&root);
    fs::create_dir_all(root.join("bin")).unwrap();
    fs::copy(crate::fixture::root_file_system().join("bin/eat"), root.join("bin/eat")).unwrap();
    change(&root);
    let mut spec = fixture.container("hostile-c", &["/bin/eat", "0"]);
    spec.rootfs.layers = Layers::Directory(root);
    spec
}

#[test]
fn malicious_image_cannot_escape_the_root() {
    let fixture = Fixture::new();
    let outside = fixture.path("outside");
    fs::create_dir(&outside).unwrap();
    for name in ["proc", "dev", "sys"] {
        let spec = hostile_root(&fixture, |root| symlink(&outside, root.join(name)).unwrap());
        match fixture.keeper.run(&spec) {
            Err(KeeperError::Rejected(Failure::Start(failure))) => {
                assert_eq!(failure.stage, Stage::Mount, "{name}: {failure}")
            }
            other => panic!("{name}: {other:?}"),
        }
    }
    let mut spec = hostile_root(&fixture, |root| symlink("/proc/self/attr", root.join("data")).unwrap());
    spec.mounts = vec![bind(&outside, "/data", false)];
    assert!(fixture.keeper.run(&spec).is_err());
    let mut spec = hostile_root(&fixture, |root| symlink(&outside, root.join("data")).unwrap());
    spec.mounts = vec![bind(&outside, "/data/deep", false)];
    assert!(fixture.keeper.run(&spec).is_err());
    let mut spec = hostile_root(&fixture, |_| {});
    spec.process.cwd = "/proc/self/fd/5".to_owned();
    assert!(fixture.keeper.run(&spec).is_err());
    assert_eq!(
        fs::read_dir(&outside).unwrap().count(),
        0,
        "a file was created outside the root"
    );
    let spec = hostile_root(&fixture, |_| {});
    assert_eq!(fixture.run_to_exit(&spec).code(), 0);
}

#[test]
fn container_is_in_its_cgroups_and_inherits_no_descriptors() {
    let fixture = Fixture::new();
    for (name, preforked) in [("first", false), ("second", true)] {
        let mut spec = fixture.shell(name, "echo loaded; read line");
        spec.process.open_stdin = true;
        let pid = fixture.keeper.run(&spec).unwrap().pid;
        // Wait until the program has loaded, because the dynamic loader opens its libraries.
        fixture.wait_logged(&spec.id, "loaded");
        let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
        let own = format!("{}/{name}", fixture.options.cgroup_parent);
        // On a hybrid host the v2 hierarchy has no controllers and is not used.
        for line in groups
            .lines()
            .filter(|line| !line.starts_with("0::") || groups.lines().count() == 1)
        {
            assert!(line.ends_with(&own), "preforked {preforked}: {line}");
        }
        let fds = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
        assert_eq!(fds, 3, "the container inherited descriptors from the keeper");
        fixture.keeper.delete(&spec.id).unwrap();
    }
}

#[test]
fn tmpfs_takes_dockers_mount_options() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell("c", "cat /proc/self/mounts");
    let options = vec!["strictatime,noatime,nodiratime,sync,nomand,rprivate".to_owned()];
    spec.mounts = vec![Mount {
        target: "/tmp".into(),
        kind: MountKind::Tmpfs(TmpfsMount {
            options,
            ..Default::default()
        }),
    }];
    let (_, mounts) = fixture.output(&spec);
    assert!(
        mounts.contains("tmpfs /tmp tmpfs rw,sync,nosuid,nodev,noexec,noatime,nodiratime"),
        "{mounts}"
    );
}
