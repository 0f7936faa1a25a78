//! Device nodes, device rules, and the mounts that privileged containers may write to.

use std::fs;

use shoal_runtime::spec::{BindMount, DeviceKind, DeviceNode, DeviceRule, Mount, MountKind};

use crate::fixture::Fixture;

/// A character device in the range for local use. No driver has it, so opening it fails even if the cgroup allows that.
fn node(path: &str) -> DeviceNode {
    let kind = DeviceKind::Character;
    DeviceNode {
        path: path.into(),
        kind,
        major: 60,
        minor: 7,
        mode: 0o640,
        uid: None,
        gid: Some(4),
    }
}

#[test]
fn rules_decide_how_a_device_may_be_opened() {
    const DENIED: &str = "Operation not permitted";
    const ALLOWED: &str = "No such device or address";
    for fixture in [Fixture::new(), Fixture::on_v2()] {
        for (rule, expected) in [
            ("c 60:8 rwm", [DENIED, DENIED]),
            ("c 60:7 r", [ALLOWED, DENIED]),
            ("a 60:* w", [DENIED, ALLOWED]),
            ("a *:* rwm", [ALLOWED, ALLOWED]),
        ] {
            let mut spec = fixture.shell("c", "dd if=/dev/test count=0; dd of=/dev/test conv=notrunc count=0");
            spec.devices = vec![node("/dev/test")];
            spec.resources.device_rules = vec![rule.parse::<DeviceRule>().unwrap()];
            let (_, output) = fixture.output(&spec);
            let errors: Vec<&str> = output.lines().filter_map(|line| line.rsplit(": ").next()).collect();
            assert_eq!(errors, expected, "{rule}");
        }
    }
}

#[test]
fn nodes_are_created_anywhere_except_in_a_bind_mount() {
    let fixture = Fixture::new();
    let shared = fixture.path("shared");
    fs::create_dir(&shared).unwrap();
    let mut spec = fixture.shell("c", "stat -c '%t:%T %a %u %g' /dev/a/b /dev/full /outside");
    spec.process.user = "web".to_owned();
    spec.devices = ["/dev/a/b", "/dev/full", "/outside", "/dev/shared/c"]
        .map(node)
        .to_vec();
    spec.mounts = vec![Mount {
        target: "/dev/shared".into(),
        kind: MountKind::Bind(BindMount::new(&shared, false)),
    }];
    // The second run finds `/outside` in the writable layer.
    for _ in 0..2 {
        assert_eq!(fixture.output(&spec), (0, "3c:7 640 33 4\n".repeat(3)));
        fs::remove_file(fixture.path("c/log")).unwrap();
    }
    assert_eq!(fs::read_dir(shared).unwrap().count(), 0);
}

#[test]
fn sysfs_and_cgroups_are_writable_on_request() {
    for fixture in [Fixture::new(), Fixture::on_v2()] {
        for (writable, option) in [(false, "ro"), (true, "rw")] {
            let mut spec = fixture.shell("c", "cat /proc/self/mounts");
            (spec.writable_sysfs, spec.writable_cgroups) = (writable, writable);
            let (_, mounts) = fixture.output(&spec);
            let fields = mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>());
            let found: Vec<_> = fields
                .filter(|line| line[1] == "/sys" || line[1].starts_with("/sys/fs/cgroup"))
                .collect();
            assert!(
                found.len() >= 2 && found.iter().all(|line| line[3].starts_with(option)),
                "{mounts}"
            );
        }
    }
}
