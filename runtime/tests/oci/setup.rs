//! The less common ways to set a container up: mounts that depend on each other, other root changes, device nodes,
//! user namespaces, scheduling and a seccomp listener.

use std::fs;
use std::io::IoSliceMut;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::os::unix::net::UnixListener;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use serde_json::{Value, json};

use crate::bundle::Bundle;

fn add_user_namespace(bundle: &mut Bundle) {
    bundle.push("/linux/namespaces", json!({"type": "user"}));
    for key in ["uidMappings", "gidMappings"] {
        bundle.config["linux"][key] = json!([{"containerID": 0, "hostID": 100_000, "size": 1000}]);
    }
}

#[test]
fn later_mounts_build_on_earlier_ones() {
    let script = "cat /copy/sub/link /tmp/link; stat -c '%a %u' /mnt /copy/sub/file; ! touch /mnt/new 2>/dev/null";
    let mut bundle = Bundle::new(script);
    let path = |name: &str| bundle.path("rootfs").join(name);
    fs::create_dir(path("mnt/sub")).unwrap();
    fs::write(path("mnt/sub/file"), "copied\n").unwrap();
    chown(path("mnt/sub/file"), Some(7), None).unwrap();
    fs::set_permissions(path("mnt/sub/file"), PermissionsExt::from_mode(0o4754)).unwrap();
    fs::set_permissions(path("mnt"), PermissionsExt::from_mode(0o751)).unwrap();
    symlink("file", path("mnt/sub/link")).unwrap();
    symlink("../run/missing", path("tmp/link")).unwrap();
    fs::write(bundle.path("bound"), "bound\n").unwrap();
    for mount in [
        json!({"destination": "mnt", "type": "tmpfs", "options": ["tmpcopyup"]}),
        json!({"destination": "/copy", "source": "rootfs/mnt", "options": ["bind"]}),
        json!({"destination": "/mnt", "options": ["remount", "bind", "ro"]}),
        json!({"destination": "/tmp/link", "source": "bound", "options": ["bind"]}),
    ] {
        bundle.push("/mounts", mount);
    }
    assert_eq!(bundle.output(), "copied\nbound\n751 0\n4754 7");
}

#[test]
fn the_root_can_be_entered_without_pivot_root_or_a_mount_namespace() {
    for option in ["--no-pivot", ""] {
        let mut bundle = Bundle::idle();
        if option.is_empty() {
            bundle.remove_namespace("mount");
        }
        bundle.runtime(&format!("run --detach {option} box")).ok();
        let output = bundle.exec("", "ls /..; ls /dev/null; readlink /proc/1/ns/mnt").ok();
        let (files, namespace) = output.rsplit_once('\n').unwrap();
        assert_eq!(files, "bin\ndev\nmnt\nproc\nsys\ntmp\n/dev/null");
        assert_eq!(
            fs::read_link("/proc/self/ns/mnt").unwrap().as_os_str() == namespace,
            option.is_empty()
        );
        assert!(
            !fs::read_to_string("/proc/self/mountinfo")
                .unwrap()
                .contains(bundle.name())
        );
    }
}

#[test]
fn devices_are_created_as_listed_and_never_replace_another_file() {
    let mut bundle = Bundle::new("stat -c '%F %a %u:%g %t:%T' /dev/a/zero /tmp/pipe");
    bundle.config["linux"]["devices"] = json!([
        {"path": "/dev/a/zero", "type": "u", "major": 1, "minor": 5, "fileMode": 0o640, "uid": 3, "gid": 4},
        {"path": "/tmp/pipe", "type": "p"},
    ]);
    for _ in 0..2 {
        assert_eq!(bundle.output(), "character special file 640 3:4 1:5\nfifo 666 0:0 0:0");
    }
    bundle.push(
        "/linux/devices",
        json!({"path": "/bin/busybox", "type": "c", "major": 1, "minor": 3}),
    );
    bundle.runtime("run box").fails(1, "/bin/busybox: file exists");
}

#[test]
fn the_root_of_a_user_namespace_has_the_hosts_devices_and_cannot_lift_mount_flags() {
    let script = "head -c 2 /dev/zero | wc -c; stat -c %t:%T /dev/kmsg; mount -t tmpfs none /tmp; cat /mnt/file; \
                  ! mount -o remount,bind,rw /mnt 2>/dev/null";
    let mut bundle = Bundle::new(script);
    add_user_namespace(&mut bundle);
    let admin = json!(["CAP_SYS_ADMIN"]);
    bundle.config["process"]["capabilities"] = json!({"bounding": admin, "effective": admin, "permitted": admin});
    bundle.config["linux"]["devices"] = json!([{"path": "/dev/kmsg", "type": "c", "major": 1, "minor": 11}]);
    fs::create_dir_all(bundle.path("private/data")).unwrap();
    fs::write(bundle.path("private/data/file"), "data").unwrap();
    fs::set_permissions(bundle.path("private"), PermissionsExt::from_mode(0o700)).unwrap();
    bundle.push(
        "/mounts",
        json!({"destination": "/mnt", "source": "private/data", "options": ["rbind", "ro"]}),
    );
    assert_eq!(bundle.output(), "2\n1:b\ndata");
}

#[test]
fn hooks_and_other_containers_find_the_process_in_a_user_namespace() {
    let mut owner = Bundle::idle();
    add_user_namespace(&mut owner);
    let script = format!("cat > {}", owner.path("hook").display());
    owner.config["hooks"] = json!({"createRuntime": [{"path": "/bin/sh", "args": ["sh", "-c", script]}]});
    owner.runtime("create box").ok();
    let pid = owner.state()["pid"].clone();
    assert_eq!(serde_json::from_str::<Value>(&owner.read("hook")).unwrap()["pid"], pid);
    owner.runtime("start box").ok();

    let mut other = Bundle::new("id -u; stat -c %u /proc/1/; ls /sys/class/net");
    for kind in ["user", "pid"] {
        other.remove_namespace(kind);
        other.push(
            "/linux/namespaces",
            json!({"type": kind, "path": format!("/proc/{pid}/ns/{kind}")}),
        );
    }
    assert_eq!(other.output(), "0\n0\nlo");
}

#[test]
fn scheduling_settings_apply_and_the_affinity_only_to_exec() {
    let mut bundle = Bundle::idle();
    bundle.config["process"]["scheduler"] = json!({"policy": "SCHED_BATCH", "nice": 7});
    bundle.config["process"]["ioPriority"] = json!({"class": "IOPRIO_CLASS_BE", "priority": 6});
    bundle.config["process"]["execCPUAffinity"] = json!({"initial": "0", "final": "0"});
    bundle.config["linux"]["personality"] = json!({"domain": "LINUX32"});
    bundle.runtime("run --detach box").ok();
    let script = "cut -d' ' -f19,41 /proc/1/stat; ionice -p 1; cat /proc/self/personality; grep Cpus_allowed_list /proc/self/status";
    assert_eq!(
        bundle.exec("", script).ok(),
        "7 3\nbest-effort: prio 6\n00000008\nCpus_allowed_list:\t0"
    );
}

#[test]
fn the_seccomp_listener_gets_its_descriptor_during_create() {
    let mut bundle = Bundle::new("mkdir /tmp/new 2> /tmp/error");
    let listener = UnixListener::bind(bundle.path("agent")).unwrap();
    bundle.config["linux"]["seccomp"] = json!({
        "defaultAction": "SCMP_ACT_ALLOW",
        "flags": ["SECCOMP_FILTER_FLAG_LOG", "SECCOMP_FILTER_FLAG_TSYNC"],
        "listenerPath": bundle.path("agent"),
        "listenerMetadata": "data",
        "syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_NOTIFY"}],
    });
    bundle.runtime("create box").ok();
    let (mut buffer, mut space) = ([0; 4096], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let (socket, flags) = (listener.accept().unwrap().0, RecvFlags::CMSG_CLOEXEC);
    let length = recvmsg(socket, &mut [IoSliceMut::new(&mut buffer)], &mut ancillary, flags)
        .unwrap()
        .bytes;
    let message: Value = serde_json::from_slice(&buffer[..length]).unwrap();
    let pid = &bundle.state()["pid"];
    assert_eq!((&message["pid"], &message["state"]["pid"]), (pid, pid));
    assert_eq!(
        (&message["fds"], &message["metadata"]),
        (&json!(["seccompFd"]), &json!("data"))
    );
    let Some(RecvAncillaryMessage::ScmRights(mut rights)) = ancillary.drain().next() else {
        panic!("no descriptor")
    };
    let notifications = rights.next().unwrap();
    let link = fs::read_link(format!("/proc/self/fd/{}", notifications.as_raw_fd())).unwrap();
    assert_eq!(link.to_str(), Some("anon_inode:seccomp notify"));
    // Without a listener, the kernel fails the call.
    drop(notifications);
    bundle.runtime("start box").ok();
    bundle.wait_status("stopped");
    assert!(
        bundle.read("rootfs/tmp/error").contains("not implemented"),
        "{}",
        bundle.read("rootfs/tmp/error")
    );
}
