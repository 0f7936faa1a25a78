//! `--userns-remap`: standalone containers, tasks and build steps run in a user namespace, and files keep their owners.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use shoal_cluster_tests::{Host, Lan, Registry, binary, run, wait_for, wait_until_eq};

const LIMIT: Duration = Duration::from_secs(30);
const PRINT_MAPS: &str = "echo $(cat /proc/self/uid_map /proc/self/gid_map)";
const MAPS: &str = "0 300000 65536 0 400000 65536";

/// Holds a mount namespace in which /etc has other accounts and ranges. Every daemon joins it, because a daemon and the
/// keeper that outlives it must see the same mounts.
struct PrivateEtc(Child);

impl PrivateEtc {
    /// Also installs a script that runs `shoald` in the namespace, on host 1 of `directory`.
    fn new(directory: &Path) -> Self {
        let (etc, bin) = (directory.join("etc"), directory.join("1/bin"));
        write(
            &etc.join("passwd"),
            "root:x:0:0::/:/bin/sh\nremap:x:7:7::/:/bin/false\n",
        );
        write(&etc.join("group"), "root:x:0:\nother:x:8:\n");
        write(&etc.join("subuid"), "remap:300000:65536\n");
        write(&etc.join("subgid"), "7:400000:65536\n");
        let script = r#"mount -t overlay -o "lowerdir=$0:/etc" none /etc && echo && exec cat"#;
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "sh", "-c", script])
            .arg(etc)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut holder = Self(command.spawn().expect("failed to start unshare"));
        holder
            .0
            .stdout
            .as_mut()
            .expect("stdout is piped")
            .read_exact(&mut [0])
            .expect("failed to mount /etc");
        let (pid, shoald) = (holder.0.id(), binary("shoald"));
        write(
            &bin.join("shoald"),
            &format!("#!/bin/sh\nexec nsenter -m -t {pid} '{}' \"$@\"\n", shoald.display()),
        );
        fs::set_permissions(bin.join("shoald"), fs::Permissions::from_mode(0o755)).expect("failed to set the mode");
        holder
    }
}

impl Drop for PrivateEtc {
    fn drop(&mut self) {
        // This closes the input of `cat`.
        drop(self.0.wait());
    }
}

fn write(path: &Path, text: &str) {
    let parent = path.parent().expect("a file has a parent");
    fs::create_dir_all(parent)
        .and_then(|()| fs::write(path, text))
        .expect("failed to write a file");
}

/// Runs a shell script that must succeed, with `docker` connected to the host.
#[track_caller]
fn sh(host: &Host, script: &str) -> String {
    let mut command = Command::new("sh");
    let directory = host.data_root().with_file_name("");
    command
        .args(["-ec", script])
        .env("DOCKER_HOST", format!("unix://{}", host.socket().display()));
    command
        .env("DOCKER_CONFIG", directory.join("client"))
        .env("DOCKER_BUILDKIT", "0")
        .current_dir(directory);
    run(&mut command, LIMIT * 2).ok().to_owned()
}

#[test]
fn containers_tasks_and_builds_run_in_a_user_namespace() {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let (lan, _etc) = (Rc::new(Lan::new(2)), PrivateEtc::new(directory.path()));
    let registry = Registry::start(&lan, 2, directory.path());
    let image = registry.push_shell("shell", "1");
    let insecure = format!("--insecure-registry={}:5000", lan.address(2));
    let mut host = Host::start(&lan, 1, directory.path(), &[&insecure, "--image-gc-threshold=0"]);
    sh(&host, &format!("docker run -d --name earlier {image} sleep 1d"));
    check_settings(&host);

    host.restart_with("--userns-remap=remap".to_owned());
    assert!(sh(&host, "docker info --format {{.SecurityOptions}}").contains("name=userns"));
    let serve = "touch /data/own /etc/hosts && echo served > /tmp/index.html && exec httpd -f -h /tmp";
    sh(
        &host,
        &format!("docker run -d --name web -v data:/data -p 8080:80 {image} sh -c '{serve}'"),
    );
    let response = || {
        host.get(&host.address(), 8080)
            .unwrap_or_else(|error| error)
            .trim()
            .to_owned()
    };
    wait_until_eq("the response", LIMIT, &"served", response);
    let stored = fs::metadata(host.data_root().join("volumes/data/_data/own")).expect("the volume has the file");
    assert_eq!((stored.uid(), stored.gid()), (0, 0));
    assert_eq!(sh(&host, "stat -c %a data/volumes"), "700");
    check_refusals(&host, &image);

    host.restart_with("--debug".to_owned());
    assert_eq!(sh(&host, &format!("docker exec web sh -c '{PRINT_MAPS}'")), MAPS);
    let joined = format!("docker run --rm --pid container:web --network container:web {image} stat -c %u /proc/1/");
    assert_eq!(sh(&host, &joined), "0");
    check_files(&host);
    check_build(&host, &image);
    check_service(&host, &image);
    sh(&host, "docker swarm leave --force; docker rm -f web earlier");
}

fn check_settings(host: &Host) {
    let validate = |value: &str| {
        let mut command = Command::new(host.program("shoald"));
        run(
            command.args(["--config-file=/dev/null", "--validate", "--userns-remap", value]),
            LIMIT,
        )
    };
    validate("7:other").ok();
    for (value, reason) in [
        ("default", "/etc/subuid has no ranges for dockremap"),
        ("remap:9999", "no such group"),
    ] {
        let error = validate(value).expect_failure();
        assert!(error.contains(reason), "{error}");
    }
}

fn check_refusals(host: &Host, image: &str) {
    for (flag, reason) in [
        ("--privileged", "privileged mode is incompatible with user namespaces"),
        ("--network=host", "cannot share the host's network namespace"),
        ("--pid=host", "cannot share the host PID namespace"),
        ("--ipc=host", "cannot share the host IPC namespace"),
        ("--network=container:earlier", "is in another user namespace"),
        ("--pid=container:earlier", "is in another user namespace"),
    ] {
        let error = host.docker(&["run", "--rm", flag, image, "true"]).expect_failure();
        assert!(error.contains(reason) && error.contains("--userns"), "{error}");
    }
    let exempt = format!("docker run --rm --userns=host --privileged --pid=host {image} sh -c '{PRINT_MAPS}'");
    assert_eq!(sh(host, &exempt), "0 0 4294967295 0 0 4294967295");
}

fn check_files(host: &Host) {
    let archive = "mkdir new; echo text > new/file; tar -cf in.tar --owner=:33 --group=:44 new/file";
    sh(
        host,
        &format!("{archive}; docker cp - web:/ < in.tar; docker cp - web:/data < in.tar"),
    );
    let owners = sh(
        host,
        "docker exec web stat -c %u:%g /new /new/file /data/new /data/new/file",
    );
    assert_eq!(owners, "0:0\n33:44\n0:0\n33:44");
    for command in ["cp web:/new -", "cp web:/data/new -", "export web"] {
        let listed = sh(
            host,
            &format!("docker {command} | tar -tv --numeric-owner | grep new/file"),
        );
        assert!(
            listed.contains(" 33/44 ") && listed.lines().count() == 1,
            "{command}: {listed}"
        );
    }
    assert!(sh(host, "docker diff web").contains("A /new/file"));
    assert_eq!(
        sh(host, "docker run --rm $(docker commit web) stat -c %u:%g /new/file"),
        "33:44"
    );
}

fn check_build(host: &Host, image: &str) {
    let step = format!("RUN --mount=type=cache,target=/cache touch /cache/file && {PRINT_MAPS} > /maps");
    write(
        &host.data_root().with_file_name("context/Dockerfile"),
        &format!("FROM {image}\n{step}\n"),
    );
    let script = "docker run --rm --userns=host $(docker build -q context) sh -c 'cat /maps; stat -c %u:%g /maps'";
    assert_eq!(sh(host, script), format!("{MAPS}\n0:0"));
}

fn check_service(host: &Host, image: &str) {
    sh(
        host,
        &format!(
            "docker swarm init --advertise-addr {}; echo hush | docker secret create key -",
            host.address()
        ),
    );
    let secret = "--secret source=key,uid=1000,gid=1000,mode=0400 --user guest --stop-grace-period 0s";
    let serve = "httpd -f -p 8000 -h /tmp";
    sh(
        host,
        &format!("docker service create -d --name reader -p 8081:8000 {secret} {image} {serve}"),
    );
    let task = wait_for("the task runs", LIMIT, || {
        let id = sh(host, "docker ps -q --filter name=reader");
        if id.is_empty() {
            Err(sh(host, "docker service ps --no-trunc reader"))
        } else {
            Ok(id)
        }
    });
    let seen = sh(
        host,
        &format!("docker exec {task} sh -c 'cat /run/secrets/key; {PRINT_MAPS}'"),
    );
    assert_eq!(seen, format!("hush\n{MAPS}"));
    sh(
        host,
        &format!("docker exec -u root {task} sh -c 'echo balanced > /tmp/index.html'"),
    );
    let response = || {
        host.get(&host.address(), 8081)
            .unwrap_or_else(|error| error)
            .trim()
            .to_owned()
    };
    wait_until_eq("the response through the routing mesh", LIMIT, &"balanced", response);
}
