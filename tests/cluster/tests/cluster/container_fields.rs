//! Each field of a container-create request either takes effect and appears in inspect, or is rejected with an error
//! that names it.

#![expect(clippy::expect_used, reason = "a test that cannot continue has failed")]

use std::os::unix::net::UnixListener;
use std::time::Duration;

use serde_json::{Value, json};
use shoal_cluster_tests::{Client, Host, Swarm, run};

/// Two requests that together set the fields that Shoal applies. The daemon's unit tests keep them complete.
const REQUESTS: &str = include_str!("../../../../node/src/convert/fields/containers.json");

#[test]
fn container_fields_are_applied_or_rejected() {
    let swarm = Swarm::new(Client::Docker, 1, 0);
    let registry = swarm.start_registry();
    let (host, image) = (&swarm.hosts[0], &registry.push_shell("shell", "1"));
    swarm.cli_ok("network create --ipv6 --subnet 10.94.0.0/24 --subnet fd94::/64 fields");
    swarm.cli_ok(&format!("run --rm -v data:/data {image} mkdir /data/inner"));
    let cgroups = swarm.cli_ok(&format!("run --rm --cgroupns host {image} cat /proc/self/cgroup"));
    let parent = cgroups
        .lines()
        .find_map(|line| line.split_once(":/")?.1.split_once('/'))
        .map(|(parent, _)| parent)
        .expect("the daemon has a cgroup parent");
    let requests = REQUESTS.replace("IMAGE", image).replace("CGROUP", parent);
    let [isolated, shared]: [Value; 2] = serde_json::from_str(&requests).expect("the requests are JSON");

    create_and_recreate(host, "isolated", &isolated);
    isolated_container_has_its_settings(host);
    create_and_recreate(host, "shared", &shared);
    let shared = |script| host.docker(&["exec", "shared", "sh", "-c", script]).ok().to_owned();
    assert_eq!(shared("hostname"), swarm.cli_ok("info --format {{.Name}}"));
    assert_eq!(shared("ip -o -4 address | awk '{ print $2 }'"), "lo");
    assert!(shared("cat /proc/self/cgroup").contains(&format!("/{parent}/custom/")));
    let pid_namespace = std::fs::read_link("/proc/self/ns/pid").expect("the test has a PID namespace");
    assert_eq!(shared("readlink /proc/self/ns/pid"), pid_namespace.display().to_string());
    assert_eq!(shared("grep -c ' /sys/firmware ' /proc/mounts || true"), "0");
    swarm.cli_ok("rm -f isolated shared");

    // The MAC address in inspect is generated, and an overlay network rejects a user-specified one.
    swarm.cli_ok("network create -d overlay --attachable overlay");
    let on_overlay = json!({ "Image": image, "Cmd": ["sleep", "1000"], "HostConfig": { "NetworkMode": "overlay" } });
    create_and_recreate(host, "attached", &on_overlay);

    files_and_sockets_are_bound(&swarm, image);
    unsupported_flags_are_rejected(host, image);
}

/// Creates a container, then replaces it with one created from its inspect output. Both must show `request`.
fn create_and_recreate(host: &Host, name: &str, request: &Value) {
    let copy = create_and_inspect(host, name, request);
    assert_contains("", &copy, request);
    host.docker(&["rm", "-f", name]).ok();
    let second_copy = create_and_inspect(host, name, &copy);
    assert_contains("", &second_copy, request);
    assert_eq!(second_copy["HostConfig"], copy["HostConfig"]);
}

/// Returns the running container's inspect output in the shape of a create request.
fn create_and_inspect(host: &Host, name: &str, request: &Value) -> Value {
    let mut curl = host.command("curl");
    curl.args(["-sS", "--fail-with-body", "-H", "Content-Type: application/json", "--unix-socket"]).arg(host.socket());
    curl.args(["-d", &request.to_string(), &format!("http://localhost/containers/create?name={name}")]);
    run(&mut curl, Duration::from_secs(60)).ok();
    host.docker(&["start", name]).ok();
    let inspect: Value = serde_json::from_str(host.docker(&["inspect", name]).ok()).expect("inspect prints JSON");
    let mut copy = inspect[0]["Config"].clone();
    copy["HostConfig"] = inspect[0]["HostConfig"].clone();
    copy["NetworkingConfig"] = json!({ "EndpointsConfig": inspect[0]["NetworkSettings"]["Networks"] });
    copy
}

fn assert_contains(path: &str, actual: &Value, expected: &Value) {
    match (actual, expected) {
        (Value::Object(_), Value::Object(members)) => {
            members.iter().for_each(|(key, member)| assert_contains(&format!("{path}.{key}"), &actual[key], member));
        }
        // The daemon adds its own environment variables.
        (Value::Array(all), Value::Array(some)) if path == ".Env" => assert!(some.iter().all(|one| all.contains(one))),
        _ => assert_eq!(actual, expected, "{path}"),
    }
}

fn isolated_container_has_its_settings(host: &Host) {
    let cpu_limit =
        "cd /sys/fs/cgroup; cat cpu.max 2>/dev/null || echo $(cat cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us)";
    for (script, expected) in [
        (cpu_limit, "40000 50000"),
        ("grep Cpus_allowed_list /proc/self/status | cut -f2", "0"),
        ("cat /proc/sys/kernel/domainname", "example.org"),
        ("grep 10.94.0.7 /etc/hosts", "10.94.0.7\tweb.example.org web"),
        ("df -k /dev/shm | awk 'END { print $2 }'", "1024"),
        ("wc -c < /proc/version", "0"),
        (
            "awk '$2 == \"/proc/irq\" || $2 == \"/proc/sys\" { print $2, substr($4, 1, 2) }' /proc/mounts",
            "/proc/irq ro",
        ),
        ("stat -c %u /scratch", "1000"),
    ] {
        assert_eq!(host.docker(&["exec", "isolated", "sh", "-c", script]).ok(), expected, "{script}");
    }
}

fn files_and_sockets_are_bound(swarm: &Swarm, image: &str) {
    let directory = swarm.directory().display();
    std::fs::write(swarm.directory().join("note.txt"), "hello").expect("failed to write the file");
    std::os::unix::fs::symlink("note.txt", swarm.directory().join("link")).expect("failed to create the symlink");
    let _listener = UnixListener::bind(swarm.directory().join("socket")).expect("failed to bind the socket");
    let binds =
        ["note.txt", "link", "socket", "missing"].map(|name| format!("-v {directory}/{name}:/{name}")).join(" ");
    let types = swarm.cli_ok(&format!("run --rm {binds} {image} stat -c %F /note.txt /link /socket /missing"));
    assert_eq!(types, "regular file\nregular file\nsocket\ndirectory");
}

fn unsupported_flags_are_rejected(host: &Host, image: &str) {
    for (flag, expected) in [
        ("--gpus=all", "HostConfig.DeviceRequests"),
        ("--storage-opt=size=1g", "HostConfig.StorageOpt"),
        ("--volume-driver=nfs", "HostConfig.VolumeDriver"),
        ("--network=container:attached", "HostConfig.NetworkMode"),
        ("--hostname=a\nb", "Hostname"),
        ("--platform=linux/s390x", "does not match the specified platform"),
    ] {
        let error = host.docker(&["create", "--pull=never", flag, image, "true"]).expect_failure();
        assert!(error.contains(expected), "{flag}: {error}");
    }
    let error = host.docker(&["create", "--uts=host", "--hostname=other", image, "true"]).expect_failure();
    assert!(error.contains("UTSMode"), "{error}");
    let error = host.docker(&["network", "connect", "--link=a:b", "fields", "attached"]).expect_failure();
    assert!(error.contains("EndpointConfig.Links"), "{error}");
    let created = host.docker(&["create", "--platform=linux", "--network=host", "-p", "80:80", image, "true"]);
    assert!(created.code == 0 && created.err.contains("no effect in network mode host"), "{created:?}");
}
