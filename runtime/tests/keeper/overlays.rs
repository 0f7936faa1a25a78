//! Overlay mounts of image layers, volatile roots, and bind mounts with unusual targets or flags.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use rustix::mount::{MountFlags, UnmountFlags, unmount};
use shoal_runtime::spec::{BindFlags, BindMount, Layers, Mount, MountKind, OverlayMount};

use crate::fixture::{Fixture, root_file_system};

#[test]
fn layers_are_mounted_whole_or_in_part_and_never_change() {
    let fixture = Fixture::new();
    let lower = ["top", "bottom"].map(|name| fixture.path(name));
    for (layer, text) in lower.iter().zip(["top\n", "bottom\n"]) {
        fs::create_dir_all(layer.join("etc")).unwrap();
        fs::write(layer.join("etc/passwd"), text).unwrap();
    }
    symlink("/etc/passwd", lower[1].join("link")).unwrap();
    let mount = |target: &str, lower: &[PathBuf], subpath: Option<&str>, writable| {
        let overlay = OverlayMount {
            lower: lower.to_vec(),
            subpath: subpath.map(PathBuf::from),
            writable,
        };
        Mount {
            target: target.into(),
            kind: MountKind::Overlay(overlay),
        }
    };
    let script =
        "touch /all/x 2>/dev/null && echo wrote; echo more >> /one/passwd; cat /all/etc/passwd /file /one/passwd";
    let mut spec = fixture.shell("c", script);
    spec.mounts = vec![
        mount("/all", &lower, None, false),
        mount("/file", &lower, Some("link"), false),
        mount("/one", &lower[1..], Some("etc"), true),
    ];
    assert_eq!(fixture.output(&spec), (0, "top\ntop\nbottom\nmore\n".to_owned()));
    assert_eq!(fs::read_to_string(lower[1].join("etc/passwd")).unwrap(), "bottom\n");
    spec.mounts = vec![mount("/file", &lower, Some("missing"), false)];
    let error = fixture.keeper.run(&spec).unwrap_err().to_string();
    assert_eq!(
        error,
        r#"mounting: path "missing" of the image for /file: no such file or directory"#
    );
}

#[test]
fn a_full_disk_fails_the_start_instead_of_making_the_root_read_only() {
    let fixture = Fixture::new();
    let disk = fixture.path("disk");
    fs::create_dir(&disk).unwrap();
    // The disk's root and the two directories take all of its inodes.
    rustix::mount::mount("tmpfs", &disk, "tmpfs", MountFlags::empty(), Some(c"nr_inodes=3")).unwrap();
    let [upper, work] = ["upper", "work"].map(|name| disk.join(name));
    fs::create_dir(&upper).unwrap();
    fs::create_dir(&work).unwrap();
    let mut spec = fixture.shell("c", "true");
    let lower = vec![root_file_system().to_owned()];
    spec.rootfs.layers = Layers::Overlay { lower, upper, work };
    let outcome = fixture.keeper.run(&spec);
    unmount(&disk, UnmountFlags::DETACH).unwrap();
    let error = outcome.unwrap_err().to_string();
    assert!(error.ends_with("no space left on device"), "{error}");
}

#[test]
fn a_volatile_root_is_not_synced_and_copies_whole_files() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell("c", "touch /etc/group; cat /proc/self/mounts");
    spec.rootfs.volatile = true;
    let (_, mounts) = fixture.output(&spec);
    assert!(
        mounts
            .lines()
            .any(|line| line.starts_with("overlay / ") && line.contains("volatile")),
        "{mounts}"
    );
    assert!(
        fs::read_to_string(fixture.path("c/upper/etc/group"))
            .unwrap()
            .starts_with("root:")
    );
}

#[test]
fn no_symlink_is_followed_in_the_untrusted_part_of_a_bind_source() {
    let fixture = Fixture::new();
    for (directory, text) in [("volume/real/sub", "inside"), ("outside/sub", "outside")] {
        fs::create_dir_all(fixture.path(directory)).unwrap();
        fs::write(fixture.path(directory).join("file"), format!("{text}\n")).unwrap();
    }
    symlink(fixture.path("outside"), fixture.path("volume/link")).unwrap();
    let mounting = |name, source| {
        let mut spec = fixture.shell(name, "cat /data/file");
        let bind = BindMount {
            beneath: Some(fixture.path("volume")),
            ..BindMount::new(fixture.path(source), true)
        };
        spec.mounts = vec![Mount {
            target: "/data".into(),
            kind: MountKind::Bind(bind),
        }];
        spec
    };
    assert_eq!(
        fixture.output(&mounting("real", "volume/real/sub")),
        (0, "inside\n".to_owned())
    );
    for (name, source) in [
        ("last", "volume/link"),
        ("parent", "volume/link/sub"),
        ("other", "outside/sub"),
    ] {
        let error = shoal_fs::chain(&fixture.keeper.run(&mounting(name, source)).unwrap_err());
        assert!(error.contains("bind source"), "{source}: {error}");
    }
}

#[test]
fn a_bind_mount_covers_a_symlink_into_proc_and_keeps_its_flags() {
    let fixture = Fixture::new();
    let mut spec = fixture.shell("c", "cat /mtab /proc/mounts");
    symlink("/proc/mounts", fixture.path("c/upper/mtab")).unwrap();
    fs::write(fixture.path("table"), "own\n").unwrap();
    let flags = BindFlags {
        nosuid: true,
        nodev: true,
        noexec: true,
    };
    let kind = MountKind::Bind(BindMount {
        flags,
        ..BindMount::new(fixture.path("table"), false)
    });
    spec.mounts = vec![Mount {
        target: "/mtab".into(),
        kind,
    }];
    let (_, output) = fixture.output(&spec);
    let has_flags = |line: &str| line.contains(" /mtab ") && line.contains(" rw,nosuid,nodev,noexec");
    assert!(output.starts_with("own\n") && output.lines().any(has_flags), "{output}");
}
