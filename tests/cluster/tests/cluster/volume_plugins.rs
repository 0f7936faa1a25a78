//! Socket plugins for volumes and logs: the real `rclone serve docker`, and a mock that hangs and dies on request.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use shoal_cluster_tests::{Client, CommandOutput, Follower, Host, Swarm, wait_for, wait_until_eq};

const TIMEOUT: Duration = Duration::from_secs(40);

/// `rclone serve docker`. It is killed and its mounts are detached on drop.
struct Rclone {
    child: Child,
    directory: PathBuf,
}

impl Rclone {
    fn start(plugins: &Path) -> Self {
        let directory = plugins.with_file_name("rclone");
        fs::create_dir_all(&directory).unwrap();
        let mut command = Command::new("rclone");
        command
            .args(["serve", "docker", "--no-spec", "--socket-addr"])
            .arg(plugins.join("rclone.sock"));
        for (flag, name) in [
            ("--base-dir", "mounts"),
            ("--cache-dir", "cache"),
            ("--config", "rclone.conf"),
        ] {
            command.arg(flag).arg(directory.join(name));
        }
        let log = fs::File::create(directory.join("log")).unwrap();
        Self {
            child: command
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(log)
                .spawn()
                .unwrap(),
            directory,
        }
    }

    fn mounts(&self) -> Vec<String> {
        let table = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let points = table.lines().filter_map(|line| line.split(' ').nth(4));
        points
            .filter(|point| Path::new(point).starts_with(&self.directory))
            .map(str::to_owned)
            .collect()
    }
}

impl Drop for Rclone {
    fn drop(&mut self) {
        drop(self.child.kill().and_then(|()| self.child.wait()));
        self.mounts()
            .iter()
            .for_each(|point| umount2(point.as_str(), MntFlags::MNT_DETACH).unwrap_or_default());
    }
}

/// A volume and log plugin named `mock`. A volume is a directory in `data`.
struct Mock {
    data: PathBuf,
    /// `Mount`, `Unmount`, `StartLogging` and `StopLogging`, each with its ID or file name.
    calls: Mutex<Vec<String>>,
    /// Everything that the log streams have carried.
    logs: Mutex<Vec<u8>>,
    /// The methods that return an error.
    failing: Mutex<&'static [&'static str]>,
    hangs: Mutex<bool>,
    resumed: Condvar,
}

impl Mock {
    fn start(plugins: &Path) -> Arc<Self> {
        let data = plugins.with_file_name("mock");
        fs::create_dir_all(&data).unwrap();
        let (calls, logs, failing, hangs, resumed) = Default::default();
        let mock = Arc::new(Self {
            data,
            calls,
            logs,
            failing,
            hangs,
            resumed,
        });
        let (listener, shared) = (
            UnixListener::bind(plugins.join("mock.sock")).unwrap(),
            Arc::clone(&mock),
        );
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let mock = Arc::clone(&shared);
                std::thread::spawn(move || mock.serve(&stream));
            }
        });
        mock
    }

    fn serve(self: Arc<Self>, mut stream: &UnixStream) {
        let (mut reader, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head).is_ok_and(|read| read > 0) {}
        // The daemon also connects only to see whether the plugin is running.
        let Some(method) = head.split([' ', '.']).nth(2) else {
            return;
        };
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap()];
        reader.read_exact(&mut body).unwrap();
        let request: Value = serde_json::from_slice(&body).unwrap();
        if let Some(id) = request["ID"].as_str().or(request["File"].as_str()) {
            self.calls
                .lock()
                .unwrap()
                .push(format!("{method} {}", id.rsplit('/').next().unwrap()));
        }
        drop(self.resumed.wait_while(self.hangs.lock().unwrap(), |hangs| *hangs));
        let text = self.respond(method, &request).to_string();
        let response = format!(
            "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{text}",
            text.len()
        );
        stream.write_all(response.as_bytes()).unwrap_or_default();
    }

    fn respond(self: Arc<Self>, method: &str, request: &Value) -> Value {
        let path = self.data.join(request["Name"].as_str().unwrap_or_default());
        let volume = |name: &str| json!({ "Name": name, "Status": { "replicas": 3 } });
        match method {
            _ if self.failing.lock().unwrap().contains(&method) => return json!({ "Err": "the storage is down" }),
            "Activate" => return json!({ "Implements": ["VolumeDriver", "LogDriver"] }),
            "Capabilities" => return json!({ "Capabilities": { "Scope": "global" } }),
            "List" => return json!({ "Volumes": self.volumes().iter().map(|name| volume(name)).collect::<Vec<_>>() }),
            "Create" => fs::create_dir(path).unwrap(),
            "Get" | "Mount" | "Remove" if !path.exists() => return json!({ "Err": "unknown volume" }),
            "Get" => return json!({ "Volume": volume(request["Name"].as_str().unwrap()) }),
            "Mount" => return json!({ "Mountpoint": path }),
            "Remove" => fs::remove_dir_all(path).unwrap(),
            "StartLogging" if request["Info"]["Config"]["url"].is_null() => return json!({ "Err": "url is required" }),
            "StartLogging" => {
                let (mut fifo, mut buffer) = (fs::File::open(request["File"].as_str().unwrap()).unwrap(), [0; 4096]);
                std::thread::spawn(move || {
                    while let Ok(length @ 1..) = fifo.read(&mut buffer) {
                        self.logs.lock().unwrap().extend(&buffer[..length]);
                    }
                });
            }
            _ => {}
        }
        json!({})
    }

    fn volumes(&self) -> BTreeSet<String> {
        fs::read_dir(&self.data)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect()
    }

    fn hang(&self, hangs: bool) {
        *self.hangs.lock().unwrap() = hangs;
        self.resumed.notify_all();
    }

    fn count(&self, method: &str, id: &str) -> usize {
        self.calls
            .lock()
            .unwrap()
            .iter()
            .filter(|call| **call == format!("{method} {id}"))
            .count()
    }

    fn await_log(&self, text: &str) {
        let has_text = || String::from_utf8_lossy(&self.logs.lock().unwrap()).contains(text);
        wait_until_eq(&format!("the plugin has received {text}"), TIMEOUT, &true, has_text);
    }
}

/// Gives a host a plugin directory of its own, so that no other test's daemon finds the plugins.
fn plugin_directory(swarm: &mut Swarm, host: usize) -> PathBuf {
    let directory = swarm.directory().join("plugins");
    fs::create_dir_all(&directory).unwrap();
    swarm.hosts[host].restart_with(format!("--plugin-dir={}", directory.display()));
    directory
}

#[track_caller]
fn docker(host: &Host, line: &str) -> CommandOutput {
    host.docker(&line.split(' ').collect::<Vec<_>>())
}

/// The refusal also shows that Docker's request has not changed the options.
fn only_shoal_refuses_other_options(host: &Host, flags: &str, name: &str) {
    let line = format!("volume create {flags} {name}");
    assert_eq!(docker(host, &line).ok(), name);
    let error = host.shoal(&line.split(' ').collect::<Vec<_>>()).expect_failure();
    assert!(error.contains("different options"), "{error}");
}

#[track_caller]
fn assert_fails(host: &Host, line: &str, expected: &str) {
    let error = docker(host, line).expect_failure();
    assert!(error.contains(expected), "{line}: {error}");
}

#[test]
fn rclone_provides_volumes_to_services_and_containers() {
    let mut swarm = Swarm::new(Client::Docker, 1, 1);
    let registry = swarm.start_registry();
    let (image, plugins) = (registry.push_shell("shell", "1"), plugin_directory(&mut swarm, 1));
    let remote = swarm.directory().join("remote");
    fs::create_dir_all(remote.join("inner")).unwrap();
    fs::write(remote.join("inner/note"), "hello").unwrap();
    let mount = format!(
        "type=volume,src=files,dst=/files,volume-driver=rclone:latest,volume-opt=remote={}",
        remote.display()
    );
    let flags = format!("--mount {mount} --log-driver mock --log-opt url=x --stop-grace-period 1s");
    let create = format!("service create -d --name reader {flags} {image} tail -f /files/inner/note /etc/hostname");
    assert_fails(&swarm.hosts[0], &create, "unsupported log driver 'mock'");
    let mock = Mock::start(&plugins);
    wait_until_eq("whether the service is accepted", TIMEOUT, &0, || {
        docker(&swarm.hosts[0], &create).code
    });
    assert_fails(
        &swarm.hosts[0],
        "service update -d --log-driver mokc reader",
        "unsupported log driver 'mokc'",
    );
    wait_for("the task lacks a node", TIMEOUT, || {
        let error = swarm.cli_ok("service ps --no-trunc --format {{.Error}} reader");
        if error.contains("missing plugin") {
            Ok(())
        } else {
            Err(error)
        }
    });

    let (rclone, host) = (Rclone::start(&plugins), &swarm.hosts[1]);
    swarm.wait_running(0, "reader", 1, &[0]);
    mock.await_log("hello");
    assert_eq!(
        docker(host, "info --format {{.Plugins.Volume}}").ok(),
        "[local mock rclone]"
    );
    assert_eq!(
        docker(host, "volume inspect --format {{.Driver}},{{.Scope}} files").ok(),
        "rclone,local"
    );
    assert_fails(host, "volume rm files", "volume is in use");
    assert_fails(host, "volume create files", "volume name must be unique");
    swarm.cli_ok("service rm reader");
    wait_until_eq("the number of mounts", TIMEOUT, &0, || rclone.mounts().len());

    let inner = "--mount type=volume,src=files,dst=/inner,volume-subpath=inner";
    docker(
        host,
        &format!("run --name copier {inner} {image} cp /inner/note /inner/copy"),
    )
    .ok();
    assert_eq!(fs::read_to_string(remote.join("inner/copy")).unwrap(), "hello");
    let copied = swarm.directory().join("copied");
    docker(host, &format!("cp copier:/inner/copy {}", copied.display())).ok();
    assert_eq!(fs::read_to_string(copied).unwrap(), "hello");

    // An open file on a FUSE mount that hangs would keep the process from exiting.
    let script = "exec 3>/files/open; echo data >&3; echo opened; exec sleep 100000";
    host.docker(&[
        "run",
        "-d",
        "--name",
        "stuck",
        "-v",
        "files:/files",
        &image,
        "sh",
        "-c",
        script,
    ])
    .ok();
    wait_until_eq("the log", TIMEOUT, &"opened", || {
        docker(host, "logs stuck").ok().to_owned()
    });
    kill(Pid::from_raw(rclone.child.id().cast_signed()), Signal::SIGSTOP).unwrap();
    docker(host, "kill stuck").ok();
    wait_until_eq("the state", TIMEOUT, &"exited", || {
        docker(host, "inspect -f {{.State.Status}} stuck").ok().to_owned()
    });
    docker(host, "rm stuck copier").ok();

    drop(rclone);
    wait_for("the node no longer reports rclone", TIMEOUT, || {
        let plugins = swarm.cli_ok("node inspect --format {{.Description.Engine.Plugins}} host2");
        if plugins.contains("mock") && !plugins.contains("rclone") {
            Ok(())
        } else {
            Err(plugins)
        }
    });
    assert_fails(host, "volume inspect files", "cannot connect to plugin rclone");
    assert_fails(host, "volume rm files", "check that it is running");
    assert_fails(
        host,
        &format!("create -v new:/data {image}"),
        "cannot tell whether plugin rclone has",
    );
    docker(host, "volume rm --force files").ok();
    assert_eq!(docker(host, "volume ls -q").ok(), "");
    assert!(remote.join("inner/note").exists());
}

#[test]
fn a_plugin_that_hangs_blocks_only_its_own_requests() {
    let mut swarm = Swarm::unjoined(1);
    let registry = swarm.start_registry();
    let (image, plugins) = (registry.push_shell("shell", "1"), plugin_directory(&mut swarm, 0));
    let (mock, host) = (Mock::start(&plugins), &mut swarm.hosts[0]);
    volumes_follow_dockers_rules(host, &mock, &image);
    a_failure_is_not_a_missing_volume(host, &mock, &image);

    let logged = "--log-driver mock --log-opt url=x";
    assert_fails(
        host,
        &format!("run --rm --log-driver mock {image} true"),
        "url is required",
    );
    let start = |name: &str| {
        let line = format!("run -d --name {name} {logged} -v found:/data {image} tail -f /data/said");
        docker(host, &line).ok().to_owned()
    };
    let (stays, exits) = (start("stays"), start("exits"));
    mock.await_log("early");
    let pid = docker(host, "inspect -f {{.State.Pid}} exits").ok().parse().unwrap();
    host.kill();
    kill(Pid::from_raw(pid), Signal::SIGKILL).unwrap();
    fs::File::options()
        .append(true)
        .open(mock.data.join("found/said"))
        .unwrap()
        .write_all(b"late\n")
        .unwrap();
    host.start_daemon();
    mock.await_log("late");
    wait_until_eq("the unmounts after the exit", TIMEOUT, &1, || {
        mock.count("Unmount", &exits)
    });
    assert_eq!((mock.count("Mount", &stays), mock.count("Unmount", &stays)), (1, 0));

    let waits = docker(host, &format!("create -v found:/data {image} true"))
        .ok()
        .to_owned();
    mock.hang(true);
    let mut starting = Follower::start(host.client_command(Client::Docker).args(["start", &waits]));
    wait_until_eq("the mounts that hang", TIMEOUT, &1, || mock.count("Mount", &waits));
    fs::create_dir(mock.data.join("slow")).unwrap();
    let run = ["run", "--rm", "-v", "slow:/data", &image, "true"];
    let mut finding = Follower::start(host.client_command(Client::Docker).args(run));
    docker(host, &format!("rm -f stays exits {waits}")).ok();
    docker(
        host,
        &format!("run --rm --mount type=volume,src=own,dst=/data,volume-driver=local {image} true"),
    )
    .ok();
    let listed = docker(host, "volume ls -q");
    assert_eq!(listed.ok(), "found\nown");
    mock.hang(false);
    assert_ne!(starting.wait_exit(TIMEOUT), 0);
    assert_eq!(finding.wait_exit(TIMEOUT), 0);
    assert_eq!(docker(host, "volume inspect -f {{.Driver}} slow").ok(), "mock");
    for id in [&stays, &waits] {
        wait_until_eq("the unmounts after the hang", TIMEOUT, &1, || mock.count("Unmount", id));
    }
    docker(host, "volume rm found slow").ok();
    assert_eq!(mock.volumes(), BTreeSet::new());
}

fn a_failure_is_not_a_missing_volume(host: &Host, mock: &Mock, image: &str) {
    let fail = |methods| *mock.failing.lock().unwrap() = methods;
    fs::create_dir(mock.data.join("db")).unwrap();
    for methods in [&["Get"][..], &["Get", "List"]] {
        fail(methods);
        assert_fails(
            host,
            &format!("run --rm -v db:/data {image} true"),
            "cannot tell whether plugin mock has",
        );
    }
    fail(&[]);
    docker(host, "volume create -d mock --label a=b db").ok();
    for methods in [&["Remove", "Get"][..], &["Remove", "Get", "List"]] {
        fail(methods);
        assert_fails(host, "volume rm db", "the storage is down");
        assert_fails(host, "volume inspect db", "the storage is down");
    }
    assert_eq!(docker(host, "volume ls -q --filter label=a=b").ok(), "db");
    docker(host, "volume rm --force db").ok();
    assert_eq!(docker(host, "volume ls -q --filter label=a=b").ok(), "");

    fail(&[]);
    docker(host, "volume create -d mock db").ok();
    fs::remove_dir(mock.data.join("db")).unwrap();
    docker(host, "volume rm db").ok();
}

/// Leaves the volume `found`, with the file `said`.
fn volumes_follow_dockers_rules(host: &Host, mock: &Mock, image: &str) {
    fs::create_dir(mock.data.join("found")).unwrap();
    fs::write(mock.data.join("found/said"), "early\n").unwrap();
    assert_eq!(
        docker(host, "volume ls --format {{.Driver}},{{.Name}}").ok(),
        "mock,found"
    );
    assert_eq!(
        docker(host, "volume inspect --format {{.Scope}},{{.Status.replicas}} found").ok(),
        "global,3"
    );
    assert_eq!(
        docker(host, &format!("run --rm -v found:/data {image} cat /data/said")).ok(),
        "early"
    );

    docker(
        host,
        &format!("run --name filled --volume-driver mock -v /bin {image} true"),
    )
    .ok();
    let mount = docker(host, "inspect -f {{range.Mounts}}{{.Driver}},{{.Name}}{{end}} filled");
    let name = mount.ok().strip_prefix("mock,").unwrap();
    assert_ne!(
        fs::read_dir(mock.data.join(name)).unwrap().count(),
        0,
        "the image's files are copied"
    );
    docker(host, "rm -v filled").ok();
    docker(host, "volume prune --all --force").ok();
    wait_until_eq(
        "the plugin's volumes",
        TIMEOUT,
        &BTreeSet::from(["found".to_owned()]),
        || mock.volumes(),
    );

    docker(host, "volume create -d mock --label a=b -o size=1 gone").ok();
    assert_eq!(
        docker(host, "volume inspect --format {{.Labels.a}},{{.Options.size}} gone").ok(),
        "b,1"
    );
    only_shoal_refuses_other_options(host, "-d mock -o size=2", "gone");
    docker(host, "volume create -d local unchanged").ok();
    only_shoal_refuses_other_options(host, "-d local -o type=tmpfs -o device=tmpfs", "unchanged");
    docker(host, "volume rm unchanged").ok();
    fs::remove_dir(mock.data.join("gone")).unwrap();
    docker(host, "volume create -d mock -o size=2 gone").ok();
    assert_eq!(docker(host, "volume inspect --format {{.Options.size}} gone").ok(), "2");
    fs::remove_dir(mock.data.join("gone")).unwrap();
    assert_eq!(docker(host, "volume ls -q").ok(), "found");
    assert_fails(host, "volume create -d other x", "plugin \"other\" not found");
}
