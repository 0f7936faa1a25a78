//! Tests of privileged mode, devices, resource limits and shared namespaces.

use std::fs;
use std::path::Path;

use serde_json::json;
use shoal_cluster_tests::{CommandOutput, Host, Swarm, run_ok};

/// A daemon and the busybox image.
struct Setup<'a> {
    host: &'a Host,
    image: &'a str,
}

impl Setup<'_> {
    /// Runs a shell script in a new container with the whitespace-separated `flags`.
    fn run(&self, flags: &str, script: &str) -> CommandOutput {
        let arguments = ["run", "--rm"].into_iter().chain(flags.split_whitespace());
        self.host
            .docker(&arguments.chain([self.image, "sh", "-c", script]).collect::<Vec<_>>())
    }

    #[track_caller]
    fn prints(&self, flags: &str, script: &str, expected: &str) {
        assert_eq!(self.run(flags, script).ok(), expected, "{flags}: {script}");
    }

    #[track_caller]
    fn fails(&self, flags: &str, script: &str, expected: &str) {
        let error = self.run(flags, script).expect_failure();
        assert!(error.contains(expected), "{flags}: {error}");
    }
}

/// A loop device on a file of the test's own. It is detached on drop.
struct LoopDevice(String);

impl LoopDevice {
    fn new(file: &Path) -> Self {
        fs::write(file, format!("{:4096}", "disk")).expect("failed to write the disk's file");
        Self(run_ok("losetup", &["--find", "--show", &file.to_string_lossy()]))
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        drop(
            std::process::Command::new("losetup")
                .args(["--detach", &self.0])
                .status(),
        );
    }
}

#[test]
fn container_options_take_effect() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let disk = LoopDevice::new(&directory.path().join("disk"));
    let mut swarm = Swarm::unjoined(1);
    swarm.hosts[0].restart_with(format!("--cdi-spec-dir={}", directory.path().display()));
    let registry = swarm.start_registry();
    let setup = Setup {
        host: &swarm.hosts[0],
        image: &registry.push_shell("shell", "1"),
    };
    swarm.cli_ok(&format!("pull {}", setup.image));

    devices_need_permission(&setup, &disk.0);
    privileged_mode_lifts_the_confinement(&setup, &disk.0);
    cdi_devices_are_injected(&setup, directory.path(), &disk.0);
    limits_reach_the_cgroup(&setup, &disk.0);
    namespaces_are_shared(&setup);
    a_container_finds_its_id_and_its_files(&setup);

    let table = directory.path().join("mtab");
    fs::write(&table, "own").expect("failed to write the file");
    setup.prints(&format!("-v {}:/etc/mtab", table.display()), "cat /etc/mtab", "own");
    swarm.cli_ok(&format!("create --name bare -e NOT_SET_ANYWHERE {} true", setup.image));
    assert!(
        swarm
            .cli_ok("inspect -f {{.Config.Env}} bare")
            .starts_with("[NOT_SET_ANYWHERE")
    );
    setup.fails("--storage-opt inodes=1", "true", "Unknown option inodes");
}

fn devices_need_permission(setup: &Setup<'_>, disk: &str) {
    let numbers = run_ok("stat", &["-c", "%Hr %Lr", disk]);
    let (read, write) = ("head -c 4 /dev/mine", "printf disk | dd of=/dev/mine conv=notrunc");
    setup.prints(
        &format!("--device {disk}:/dev/mine"),
        &format!("{write} && {read}"),
        "disk",
    );
    setup.prints(&format!("--device {disk}:/dev/mine:r"), read, "disk");
    setup.fails(
        &format!("--device {disk}:/dev/mine:r"),
        write,
        "Operation not permitted",
    );
    let create = format!("mknod /dev/mine b {numbers} && {read}");
    setup.fails("", &create, "Operation not permitted");
    let rule = format!("--device-cgroup-rule=b {} r", numbers.replace(' ', ":"));
    assert_eq!(
        setup
            .host
            .docker(&["run", "--rm", &rule, setup.image, "sh", "-c", &create])
            .ok(),
        "disk"
    );
    let missing = "error gathering device information while adding custom device \"/dev/none\": no such file";
    setup.fails("--device /dev/none", "true", missing);
}

fn privileged_mode_lifts_the_confinement(setup: &Setup<'_>, disk: &str) {
    let status = fs::read_to_string("/proc/self/status").expect("failed to read the test's status");
    let all = status
        .lines()
        .find(|line| line.starts_with("CapEff:"))
        .expect("the status has capabilities");
    let capabilities = "grep CapEff: /proc/self/status";
    let mode = |target: &str| format!("awk '$2 == \"{target}\" {{ print substr($4, 1, 2) }}' /proc/mounts");
    let (sys, cgroups, proc_sys) = (mode("/sys"), mode("/sys/fs/cgroup"), mode("/proc/sys"));
    let script =
        format!("{capabilities}; grep Seccomp: /proc/self/status; {sys}; {cgroups}; {proc_sys}; head -c 4 {disk}");
    setup.prints("--privileged", &script, &format!("{all}\nSeccomp:\t0\nrw\nrw\ndisk"));
    let modes = format!("{sys}; {cgroups}; {proc_sys}");
    setup.prints(
        "--security-opt writable-cgroups=true --security-opt label=disable",
        &modes,
        "ro\nrw\nro",
    );
    setup.prints("--security-opt systempaths=unconfined", &modes, "ro\nro");

    setup
        .host
        .docker(&["run", "-d", "--name", "plain", setup.image, "sleep", "1000"])
        .ok();
    assert_eq!(
        setup
            .host
            .docker(&["exec", "--privileged", "plain", "sh", "-c", capabilities])
            .ok(),
        all
    );
    assert_ne!(
        setup.host.docker(&["exec", "plain", "sh", "-c", capabilities]).ok(),
        all
    );
}

fn cdi_devices_are_injected(setup: &Setup<'_>, directory: &Path, disk: &str) {
    setup.fails(
        "--gpus all",
        "true",
        "could not select device driver \"\" with capabilities: [[gpu]]: no CDI",
    );
    let library = directory.join("library");
    fs::write(&library, "library\n").expect("failed to write the library");
    // As NVIDIA's hooks do, this one finds the container's root through the state and the bundle.
    let hook = r#"state=$(cat); bundle=$(echo "$state" | sed 's/.*"bundle":"\([^"]*\)".*/\1/')
        root=$(sed 's/.*"path":"\([^"]*\)".*/\1/' "$bundle/config.json")
        test "$root" -ef . && echo "$state" | grep -o '"colour":"[a-z]*"' > "$root/hooked""#;
    let spec = json!({
        "cdiVersion": "0.7.0",
        "kind": "example.com/disk",
        "devices": [{ "name": "a", "containerEdits": { "deviceNodes": [{ "path": "/dev/mine", "hostPath": disk }] } }],
        "containerEdits": {
            "env": ["DISK=yes"],
            "additionalGids": [77],
            "mounts": [{ "hostPath": library, "containerPath": "/opt/library", "options": ["ro", "nosuid", "bind"] }],
            "hooks": [{ "hookName": "createContainer", "path": "/bin/sh", "args": ["sh", "-c", hook], "env": ["PATH=/bin"] }],
        },
    });
    fs::write(directory.join("disk.json"), spec.to_string()).expect("failed to write the specification");
    let gpu = "cdiVersion: 0.5.0\nkind: nvidia.com/gpu\ndevices:\n- name: '0'\n  containerEdits:\n    deviceNodes:\n    \
               - {path: /dev/gpu0, hostPath: /dev/zero}\n";
    fs::write(directory.join("gpu.yaml"), gpu).expect("failed to write the specification");

    let flags = "--device example.com/disk=a --annotation colour=blue --user 1000 --read-only";
    let script = "echo $DISK $(id -G); cat /opt/library /hooked; head -c 4 /dev/mine";
    setup.prints(flags, script, "yes 1000 77\nlibrary\n\"colour\":\"blue\"\ndisk");
    setup.prints("--runtime nvidia --gpus all", "stat -c %t:%T /dev/gpu0", "1:5");
    setup.fails("--gpus 2", "true", "unresolvable CDI devices nvidia.com/gpu=1");
    let listed = setup
        .host
        .docker(&["info", "--format", "{{range .DiscoveredDevices}}{{.ID}} {{end}}"]);
    assert_eq!(listed.ok(), "example.com/disk=a nvidia.com/gpu=0");
}

fn limits_reach_the_cgroup(setup: &Setup<'_>, disk: &str) {
    let numbers = run_ok("stat", &["-c", "%Hr:%Lr", disk]);
    let flags = format!("--device-read-bps {disk}:1mb --device-write-iops {disk}:50");
    if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        setup.prints(
            &flags,
            "cat /sys/fs/cgroup/io.max",
            &format!("{numbers} rbps=1048576 wbps=max riops=max wiops=50"),
        );
        assert!(
            setup
                .run("--oom-kill-disable -m 64m", "true")
                .err
                .contains("OomKillDisable discarded")
        );
    } else {
        let script = "cd /sys/fs/cgroup/blkio; cat blkio.throttle.read_bps_device blkio.throttle.write_iops_device";
        setup.prints(&flags, script, &format!("{numbers} 1048576\n{numbers} 50"));
        let script = "head -n 1 /sys/fs/cgroup/memory/memory.oom_control";
        setup.prints("--oom-kill-disable -m 64m", script, "oom_kill_disable 1");
    }
    setup.fails(
        "--device-read-bps /dev/null:1mb",
        "true",
        "stat /dev/null: not a block device",
    );
    setup.fails("--memory 4m", "true", "Minimum memory limit allowed is 6MB");
    setup.fails("--cpuset-cpus 9999", "true", "Requested CPUs are not available");
    let cgroups = setup.run("--cgroup-parent team --cgroupns host", "cat /proc/self/cgroup");
    // The harness gives each daemon a parent directly below the root.
    assert!(
        cgroups.ok().lines().any(|line| line.split('/').nth(2) == Some("team")),
        "{}",
        cgroups.out
    );
}

fn namespaces_are_shared(setup: &Setup<'_>) {
    let docker = |line: &str| {
        setup
            .host
            .docker(&line.split_whitespace().collect::<Vec<_>>())
            .ok()
            .to_owned()
    };
    let image = setup.image;
    docker(&format!(
        "run -d --name owner --hostname web --add-host db:10.0.0.9 --ipc shareable {image} sleep 1000"
    ));
    docker("exec owner touch /dev/shm/file");
    let script =
        "for kind in net pid ipc; do readlink /proc/self/ns/$kind; done; hostname; cat /etc/hosts; ls /dev/shm";
    let expected = setup
        .host
        .docker(&["exec", "owner", "sh", "-c", script])
        .ok()
        .to_owned();
    assert!(
        expected.contains("10.0.0.9\tdb") && expected.ends_with("file"),
        "{expected}"
    );
    let joining = |name: &str| {
        ["network", "pid", "ipc"]
            .map(|kind| format!("--{kind} container:{name}"))
            .join(" ")
    };
    docker(&format!("create --name guest {} {image} sleep 1000", joining("owner")));
    docker("rename owner renamed");
    docker("start guest");
    assert_eq!(setup.host.docker(&["exec", "guest", "sh", "-c", script]).ok(), expected);
    setup.prints(&joining("guest"), script, &expected);

    setup.fails("--ipc container:plain", "true", "non-shareable IPC");
    setup.fails("--pid container:nobody", "true", "No such container: nobody");
    setup.prints("--ipc none", "grep -c /dev/shm /proc/mounts || true", "0");
    docker("kill renamed");
    assert_eq!(docker("wait guest"), "137");
    setup.fails(
        "--network container:renamed",
        "true",
        "cannot join network namespace of a non running container",
    );
}

/// Takes the ID as tracing libraries do, and reads the files that log shippers and cAdvisor read.
fn a_container_finds_its_id_and_its_files(setup: &Setup<'_>) {
    let flags = format!("--name shipper -v {}:/docker:ro", setup.host.data_root().display());
    let script = r#"set -e
        path=$(grep -Eo 'containers/[0-9a-f]{64}/hostname' /proc/self/mountinfo)
        path=${path%/hostname}
        id=${path#containers/}
        cd /docker
        test -f containers/$id/$id-json.log
        test -d overlay2/$(cat image/overlay2/layerdb/mounts/$id/mount-id)/diff
        grep -o '"Name":"[^"]*"' containers/$id/config.v2.json"#;
    setup.prints(&flags, script, r#""Name":"/shipper""#);
}
