//! Mounts and their options, the root, and masked and read-only paths.

use std::fs;
use std::os::unix::fs::MetadataExt;

use serde_json::json;

use crate::bundle::{Bundle, Running};
use crate::namespaces::map_ids;

/// Returns a bundle that runs `script` with its directory `shared`, which holds `file`, mounted at `/mnt`.
fn with_bind(script: &str, options: &[&str]) -> Bundle {
    let mut bundle = Bundle::new(script);
    fs::create_dir(bundle.path("shared")).unwrap();
    fs::write(bundle.path("shared/file"), "content").unwrap();
    bundle.push(
        "/mounts",
        json!({"destination": "/mnt", "source": "shared", "options": options}),
    );
    bundle
}

const OPTIONS: &str = "grep ' /mnt ' /proc/self/mountinfo | cut -d' ' -f6";

#[test]
fn a_bind_mount_has_its_options() {
    let output = with_bind(
        &format!("cat /mnt/file; echo; {OPTIONS}"),
        &["rbind", "ro", "nosuid", "noexec"],
    )
    .output();
    let (content, options) = output.split_once('\n').unwrap();
    assert_eq!(content, "content");
    assert!(
        ["ro", "nosuid", "noexec"]
            .iter()
            .all(|option| options.split(',').any(|set| set == *option)),
        "{options}"
    );
    let bundle = with_bind("echo written >/mnt/file", &["bind", "ro", "rw"]);
    bundle.output();
    assert_eq!(bundle.read("shared/file"), "written\n");
}

#[test]
fn only_recursive_options_reach_submounts() {
    for (option, expected) in [("ro", "writable"), ("rro", "read-only")] {
        let mut bundle = with_bind(
            "touch /mnt/sub/new 2>/dev/null && echo writable || echo read-only",
            &["rbind", option],
        );
        fs::create_dir(bundle.path("shared/sub")).unwrap();
        // This runs the runtime in a mount namespace of its own.
        bundle.on_v2 = true;
        let mut command = bundle.command_after("mount -t tmpfs none shared/sub");
        assert_eq!(Running::start(command.args(["run", "box"])).finish().ok(), expected);
    }
}

#[test]
fn a_tmpfs_takes_flags_and_data() {
    let mut bundle = Bundle::new(&format!(
        "{OPTIONS}; stat -c %a /mnt; df -k /mnt | grep -c ' 128 '; cat /mnt/file"
    ));
    fs::write(bundle.path("rootfs/mnt/file"), "copied").unwrap();
    let options = ["nodev", "noatime", "size=128k", "mode=710", "tmpcopyup"];
    bundle.push(
        "/mounts",
        json!({"destination": "/mnt", "type": "tmpfs", "source": "tmpfs", "options": options}),
    );
    assert_eq!(bundle.output(), "rw,nodev,noatime\n710\n1\ncopied");
    bundle.push(
        "/mounts",
        json!({"destination": "/tmp", "type": "tmpfs", "source": "tmpfs", "options": ["nope"]}),
    );
    bundle.runtime("run box").fails(1, "/tmp");
}

#[test]
fn an_idmapped_mount_shifts_owners() {
    let mut bundle = with_bind("stat -c %u:%g /mnt/file; touch /mnt/new", &["bind", "idmap"]);
    map_ids(&mut bundle);
    assert_eq!(bundle.output(), "0:0");
    assert_eq!(fs::metadata(bundle.path("shared/new")).unwrap().uid(), 0);
}

#[test]
fn the_root_and_listed_paths_are_protected() {
    let script = "for path in /new /tmp/new /mnt/new; do touch $path 2>/dev/null && echo $path; done; cat /mnt/file";
    let mut bundle = with_bind(script, &["bind"]);
    bundle.push("/linux/readonlyPaths", json!("/tmp"));
    assert_eq!(bundle.output(), "/new\n/mnt/new\ncontent");
    bundle.config["root"]["readonly"] = json!(true);
    bundle.push("/linux/maskedPaths", json!("/mnt/file"));
    assert_eq!(bundle.output(), "/mnt/new");
}

#[test]
fn the_root_has_the_requested_propagation() {
    let mut bundle = Bundle::new("awk '$5 == \"/\" { print $7 }' /proc/self/mountinfo | cut -d: -f1");
    for (propagation, expected) in [("rprivate", "-"), ("shared", "shared"), ("unbindable", "unbindable")] {
        bundle.config["linux"]["rootfsPropagation"] = json!(propagation);
        assert_eq!(bundle.output(), expected);
    }
}

#[test]
fn nothing_is_mounted_that_the_configuration_lacks() {
    let mut bundle = Bundle::new("cut -d' ' -f5 /proc/self/mountinfo; echo $(ls /dev)");
    bundle.config["mounts"].as_array_mut().unwrap().truncate(2);
    (
        bundle.config["linux"]["maskedPaths"],
        bundle.config["linux"]["readonlyPaths"],
    ) = (json!([]), json!([]));
    let expected = "/\n/proc\n/dev\nfd full null ptmx random stderr stdin stdout tty urandom zero";
    assert_eq!(bundle.output(), expected);
    assert_eq!(bundle.runtime("run --no-pivot --no-new-keyring box").ok(), expected);
}

#[test]
fn mounts_happen_in_the_order_of_the_configuration() {
    for has_user_namespace in [false, true] {
        let mut bundle = with_bind(
            "cut -d' ' -f5 /proc/self/mountinfo | grep -E '^/($|mnt|tmp)'; cat /tmp/b",
            &["bind"],
        );
        std::os::unix::fs::symlink("rootfs", bundle.path("link")).unwrap();
        let earlier = if has_user_namespace {
            "rootfs/tmp/a/file"
        } else {
            "link/tmp/a/file"
        };
        bundle.push("/mounts", json!({"destination": "/tmp", "type": "tmpfs"}));
        bundle.push(
            "/mounts",
            json!({"destination": "/tmp/a", "source": "shared", "options": ["rbind"]}),
        );
        bundle.push(
            "/mounts",
            json!({"destination": "/tmp/b", "source": earlier, "options": ["bind"]}),
        );
        if has_user_namespace {
            map_ids(&mut bundle);
        }
        assert_eq!(bundle.output(), "/\n/mnt\n/tmp\n/tmp/a\n/tmp/b\ncontent");
    }
}
