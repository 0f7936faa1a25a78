//! A root file system or volume cannot redirect the runtime. If a defence fails, only decoys in the bundle change.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_json::json;

use crate::bundle::{Bundle, Running};

/// Creates an empty directory outside the root.
fn decoy_directory(bundle: &Bundle) -> PathBuf {
    fs::create_dir(bundle.path("decoy")).unwrap();
    bundle.path("decoy")
}

fn write(bundle: &Bundle, name: &str, content: &str) {
    fs::create_dir_all(bundle.path(name).parent().unwrap()).unwrap();
    fs::write(bundle.path(name), content).unwrap();
}

fn remove_mount(bundle: &mut Bundle, destination: &str) {
    bundle.config["mounts"]
        .as_array_mut()
        .unwrap()
        .retain(|mount| mount["destination"] != destination);
}

#[test]
fn proc_sys_and_dev_must_be_real_directories() {
    let mut bundle = Bundle::new("true");
    let decoy = decoy_directory(&bundle);
    let refuses = |bundle: &Bundle, name: &str| {
        let path = bundle.path("rootfs").join(name);
        for target in [decoy.as_path(), "mnt".as_ref()] {
            fs::remove_dir_all(&path).unwrap();
            symlink(target, &path).unwrap();
            bundle.runtime("run box").fails(1, "too many levels of symbolic links");
        }
        fs::remove_file(&path).and_then(|()| fs::create_dir(&path)).unwrap();
    };
    ["proc", "sys", "dev"]
        .into_iter()
        .for_each(|name| refuses(&bundle, name));
    // The device nodes are also created if nothing is mounted on /dev.
    ["/dev", "/dev/pts", "/dev/shm", "/dev/mqueue"]
        .into_iter()
        .for_each(|path| remove_mount(&mut bundle, path));
    refuses(&bundle, "dev");
    assert_eq!(
        fs::read_dir(decoy)
            .unwrap()
            .chain(fs::read_dir(bundle.path("rootfs/mnt")).unwrap())
            .count(),
        0
    );
    bundle.output();
}

#[test]
fn nothing_is_mounted_over_proc() {
    let mut bundle = Bundle::new("true");
    let (decoy, valid) = (decoy_directory(&bundle), bundle.config.clone());
    symlink("/proc/self/attr", bundle.path("rootfs/link")).unwrap();
    for (destination, message) in [
        ("/proc", "only a procfs"),
        ("/proc/sys/net", "mounts under /proc"),
        ("/link", "resolves into /proc"),
    ] {
        bundle.config = valid.clone();
        bundle.push(
            "/mounts",
            json!({"destination": destination, "source": decoy, "options": ["bind"]}),
        );
        bundle.runtime("run box").fails(1, message);
    }
}

#[test]
fn a_mount_point_that_is_swapped_for_a_symlink_never_leads_outside() {
    let mut bundle = Bundle::new("touch /mnt/swapped/directory/written");
    let (decoy, swapped, link) = (
        decoy_directory(&bundle),
        bundle.path("volume/swapped"),
        bundle.path("volume/link"),
    );
    fs::create_dir_all(&swapped).unwrap();
    symlink(&decoy, &link).unwrap();
    bundle.push(
        "/mounts",
        json!({"destination": "/mnt", "source": "volume", "options": ["bind"]}),
    );
    bundle.push(
        "/mounts",
        json!({"destination": "/mnt/swapped/directory", "type": "tmpfs"}),
    );
    bundle.push(
        "/mounts",
        json!({"destination": "/mnt/swapped/file", "source": "config.json", "options": ["bind"]}),
    );
    bundle.push(
        "/mounts",
        json!({"destination": "/mnt/swapped", "type": "tmpfs", "options": ["mode=755"]}),
    );
    let exchange = || renameat_with(CWD, &swapped, CWD, &link, RenameFlags::EXCHANGE).unwrap();
    std::thread::scope(|scope| {
        // A start that loses the race may fail.
        let starts = scope.spawn(|| (0..40).for_each(|_| drop(bundle.runtime("run box"))));
        while !starts.is_finished() {
            exchange();
            std::thread::yield_now();
        }
    });
    bundle.set_script("true");
    for _ in 0..2 {
        exchange();
        bundle.output();
    }
    assert_eq!(fs::read_dir(decoy).unwrap().count(), 0);
}

#[test]
fn a_descriptor_is_never_the_working_directory() {
    let mut bundle = Bundle::idle();
    decoy_directory(&bundle);
    let refuses = |bundle: &Bundle, line: &str, code: i32, path: &str| {
        let mut command = bundle.command_after("exec 3<decoy 4<decoy");
        Running::start(command.args(line.split(' '))).finish().fails(code, path);
    };
    let paths = || (0..24).map(|number| format!("/proc/self/fd/{number}"));
    bundle.runtime("run -d box").ok();
    for path in paths() {
        refuses(
            &bundle,
            &format!("exec --preserve-fds 1 --cwd {path} box true"),
            255,
            &path,
        );
    }
    bundle.runtime("delete --force box").ok();
    for path in paths() {
        bundle.config["process"]["cwd"] = json!(path);
        refuses(&bundle, "create --preserve-fds 1 box", 1, &path);
    }
}

#[test]
fn a_mask_is_read_only_and_does_not_come_from_the_containers_dev_null() {
    let script = "cat /secret; ls /hidden; echo changed >/secret; stat -c %t:%T /secret; \
                  grep -E ' /(secret|hidden) ' /proc/self/mounts | cut -d' ' -f4 | cut -d, -f1";
    let mut bundle = Bundle::new(script);
    remove_mount(&mut bundle, "/dev");
    for name in ["rootfs/secret", "rootfs/hidden/file", "rootfs/decoy"] {
        write(&bundle, name, "original");
    }
    symlink("../decoy", bundle.path("rootfs/dev/null")).unwrap();
    bundle.config["linux"]["maskedPaths"] = json!(["/secret", "/hidden"]);
    assert_eq!(bundle.output(), "1:3\nro\nro");
    assert_eq!(
        [bundle.read("rootfs/secret"), bundle.read("rootfs/decoy")],
        ["original"; 2]
    );
}

#[test]
fn the_console_is_always_a_new_pseudo_terminal() {
    let mut bundle = Bundle::new("echo $(stat -L -c %t /dev/console /proc/self/fd/0) $(cat /decoy)");
    bundle.config["process"]["terminal"] = json!(true);
    remove_mount(&mut bundle, "/dev");
    write(&bundle, "rootfs/decoy", "original");
    symlink("../decoy", bundle.path("rootfs/dev/console")).unwrap();
    symlink("../decoy", bundle.path("rootfs/dev/ptmx")).unwrap();
    // 0x88 is the major number of pseudo-terminals.
    assert_eq!(bundle.output(), "88 88 original");

    remove_mount(&mut bundle, "/dev/pts");
    symlink("../../decoy", bundle.path("rootfs/dev/pts/ptmx")).unwrap();
    bundle.runtime("run box").fails(1, "too many levels of symbolic links");
    fs::rename(bundle.path("rootfs/decoy"), bundle.path("rootfs/dev/pts/ptmx")).unwrap();
    bundle.runtime("run box").fails(1, "not a devpts");
    assert_eq!(bundle.read("rootfs/dev/pts/ptmx"), "original");
}

#[test]
fn settings_are_not_written_through_the_containers_proc() {
    let mut bundle = Bundle::idle();
    bundle.config["mounts"] = json!([{"destination": "/mnt", "type": "proc"}]);
    bundle.config["linux"]["readonlyPaths"] = json!([]);
    bundle.config["linux"]["sysctl"] = json!({"net.core.somaxconn": "77"});
    bundle.config["process"]["oomScoreAdj"] = json!(900);
    let decoys = ["rootfs/proc/sys/net/core/somaxconn", "rootfs/proc/self/oom_score_adj"];
    decoys.iter().for_each(|name| write(&bundle, name, "original"));
    bundle.runtime("run -d box").ok();
    let script = "cd /mnt; cat sys/net/core/somaxconn 1/oom_score_adj self/oom_score_adj";
    assert_eq!(bundle.exec("", script).ok(), "77\n900\n900");
    assert_eq!(decoys.map(|name| bundle.read(name)), ["original"; 2]);
}
