//! New, inherited and joined namespaces, ID mappings and time offsets.

use std::fs;

use serde_json::json;

use crate::bundle::Bundle;

/// The names in `config.json` and in `/proc`.
const KINDS: [(&str, &str); 6] = [
    ("pid", "pid"),
    ("network", "net"),
    ("ipc", "ipc"),
    ("uts", "uts"),
    ("cgroup", "cgroup"),
    ("time", "time"),
];

fn namespace(pid: impl std::fmt::Display, name: &str) -> String {
    fs::read_link(format!("/proc/{pid}/ns/{name}"))
        .unwrap()
        .display()
        .to_string()
}

/// Gives the container a user namespace whose root is the host's user 100000 and group 200000.
pub(crate) fn map_ids(bundle: &mut Bundle) {
    bundle.push("/linux/namespaces", json!({"type": "user"}));
    bundle.config["linux"]["uidMappings"] = json!([{"containerID": 0, "hostID": 100_000, "size": 1000}]);
    bundle.config["linux"]["gidMappings"] = json!([{"containerID": 0, "hostID": 200_000, "size": 1000}]);
}

#[test]
fn a_namespace_is_new_joined_or_inherited() {
    let mut owner = Bundle::idle();
    owner.push("/linux/namespaces", json!({"type": "time"}));
    owner.runtime("run -d box").ok();
    let pid = owner.state()["pid"].clone();
    let mut bundle = Bundle::idle();
    bundle.config["hostname"] = json!("");
    let others = bundle.config["linux"]["namespaces"].clone();
    for (kind, name) in KINDS {
        assert_ne!(namespace(&pid, name), namespace("self", name));
        bundle.config["linux"]["namespaces"] = others.clone();
        bundle.set_script(&format!("readlink /proc/self/ns/{name}"));
        bundle.remove_namespace(kind);
        assert_eq!(bundle.output(), namespace("self", name));
        bundle.push(
            "/linux/namespaces",
            json!({"type": kind, "path": format!("/proc/{pid}/ns/{name}")}),
        );
        assert_eq!(bundle.output(), namespace(&pid, name));
    }
    assert_eq!(owner.state()["status"], "running");
}

#[test]
fn invalid_namespaces_are_refused() {
    let mut bundle = Bundle::new("true");
    bundle.push("/linux/namespaces", json!({"type": "ipc"}));
    bundle.runtime("run box").fails(1, "linux.namespaces");
    bundle.remove_namespace("ipc");
    bundle.remove_namespace("uts");
    bundle.runtime("run box").fails(1, "hostname");
    bundle.config["hostname"] = json!("");
    bundle.push("/linux/namespaces", json!({"type": "ipc", "path": "/proc/self/ns/uts"}));
    bundle.runtime("run box").fails(1, "joining the ipc namespace");
}

#[test]
fn ids_are_mapped_for_the_container_and_for_exec() {
    for on_v2 in [false, true] {
        let mut bundle = Bundle::idle();
        bundle.on_v2 = on_v2;
        map_ids(&mut bundle);
        bundle.config["process"]["user"] = json!({"uid": 5, "gid": 6});
        bundle.runtime("create box").ok();
        bundle.runtime("start box").ok();
        let pid = bundle.state()["pid"].clone();
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        assert!(
            status.contains("Uid:\t100005\t") && status.contains("Gid:\t200006\t"),
            "{status}"
        );
        let script = "echo $(id -u) $(cat /proc/self/uid_map) $(head -c 1 /dev/zero | wc -c)";
        assert_eq!(bundle.exec("-u 0", script).ok(), "0 0 100000 1000 1");
        assert_eq!(bundle.runtime("ps -f json box").ok(), format!("[{pid}]"));

        let mut guest = Bundle::new("readlink /proc/self/ns/user");
        guest.push(
            "/linux/namespaces",
            json!({"type": "user", "path": format!("/proc/{pid}/ns/user")}),
        );
        assert_eq!(guest.output(), namespace(&pid, "user"));
    }
}

#[test]
fn clocks_are_offset_for_the_container_and_for_exec() {
    let mut bundle = Bundle::idle();
    bundle.push("/linux/namespaces", json!({"type": "time"}));
    bundle.config["linux"]["timeOffsets"] = json!({"boottime": {"secs": 900_000_000, "nanosecs": 0}});
    bundle.runtime("run -d box").ok();
    assert!(bundle.exec("", "cut -d. -f1 /proc/uptime").ok().parse::<u64>().unwrap() >= 900_000_000);
}

#[test]
fn a_new_network_has_loopback_and_its_own_sysctls() {
    let mut bundle =
        Bundle::new("cat /sys/class/net/lo/flags /proc/sys/net/core/somaxconn /proc/sys/kernel/domainname");
    bundle.config["linux"]["sysctl"] = json!({"net.core.somaxconn": "77"});
    bundle.config["domainname"] = json!("example");
    assert_eq!(bundle.output(), "0x9\n77\nexample");
}
