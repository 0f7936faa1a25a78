//! Each field of a container-create request either takes effect and appears in inspect, or is rejected with an error
//! that names it.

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
    assert_eq!(
        shared("readlink /proc/self/ns/pid"),
        pid_namespace.display().to_string()
    );
    assert_eq!(shared("grep -c ' /sys/firmware ' /proc/mounts || true"), "0");
    swarm.cli_ok("rm -f isolated shared");

    // The MAC address in inspect is generated, and an overlay network rejects a user-specified one.
    swarm.cli_ok("network create -d overlay --attachable overlay");
    let on_overlay = json!({ "Image": image, "Cmd": ["sleep", "1000"], "HostConfig": { "NetworkMode": "overlay" } });
    create_and_recreate(host, "attached", &on_overlay);

    created_container_is_shown_as_in_docker(&swarm, image);
    old_clients_get_old_defaults(&swarm, image);
    files_and_sockets_are_bound(&swarm, image);
    invalid_flags_are_rejected(host, image);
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

fn create(host: &Host, version: &str, name: &str, request: &Value) {
    let mut curl = host.command("curl");
    curl.args([
        "-sS",
        "--fail-with-body",
        "-H",
        "Content-Type: application/json",
        "--unix-socket",
    ])
    .arg(host.socket());
    curl.args([
        "-d",
        &request.to_string(),
        &format!("http://localhost/v{version}/containers/create?name={name}"),
    ]);
    run(&mut curl, Duration::from_secs(60)).ok();
}

/// Returns the running container's inspect output in the shape of a create request.
fn create_and_inspect(host: &Host, name: &str, request: &Value) -> Value {
    create(host, "1.51", name, request);
    host.docker(&["start", name]).ok();
    let shown = inspect(host, name);
    let mut copy = shown["Config"].clone();
    copy["HostConfig"] = shown["HostConfig"].clone();
    copy["NetworkingConfig"] = json!({ "EndpointsConfig": shown["NetworkSettings"]["Networks"] });
    copy
}

fn inspect(host: &Host, name: &str) -> Value {
    let all: Value = serde_json::from_str(host.docker(&["inspect", name]).ok()).expect("inspect prints JSON");
    all[0].clone()
}

fn assert_contains(path: &str, actual: &Value, expected: &Value) {
    match (actual, expected) {
        (Value::Object(_), Value::Object(members)) => {
            members
                .iter()
                .for_each(|(key, member)| assert_contains(&format!("{path}.{key}"), &actual[key], member));
        }
        // The image's variables follow.
        (Value::Array(all), Value::Array(some)) if path == ".Env" => assert!(all.starts_with(some), "{all:?}"),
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
        ("stat -c %t:%T /dev/blank", "1:5"),
    ] {
        assert_eq!(
            host.docker(&["exec", "isolated", "sh", "-c", script]).ok(),
            expected,
            "{script}"
        );
    }
}

fn created_container_is_shown_as_in_docker(swarm: &Swarm, image: &str) {
    let host = &swarm.hosts[0];
    let flags = "-w /tmp/ -v data:/data/ --tmpfs /scratch --expose 53/udp --mac-address 02:00:00:00:00:09";
    let arguments = ["create", "--name", "shown"].into_iter().chain(flags.split(' '));
    host.docker(&arguments.chain([image, "sh", "-c", "sleep 1000"]).collect::<Vec<_>>())
        .ok();
    swarm.cli_ok("network connect --ip 10.94.0.9 --alias early fields shown");
    let endpoint = json!({ "IPAMConfig": { "IPv4Address": "10.94.0.9" }, "Aliases": ["early"], "IPAddress": "" });
    let expected = json!({
        "Config": { "WorkingDir": "/tmp", "StopTimeout": null },
        "HostConfig": { "NetworkMode": "bridge", "Tmpfs": { "/scratch": "" }, "ShmSize": 64 << 20, "Dns": [] },
        "NetworkSettings": { "MacAddress": "02:00:00:00:00:09", "Networks": { "fields": endpoint } },
    });
    let shown = inspect(host, "shown");
    assert_contains("", &shown, &expected);
    assert!(
        !shown["Config"]["Env"].to_string().contains("HOSTNAME="),
        "{}",
        shown["Config"]
    );
    assert_contains(
        "Mounts",
        &shown["Mounts"][0],
        &json!({ "Destination": "/data", "Mode": "z" }),
    );
    assert_eq!(shown["Mounts"][1], Value::Null);

    swarm.cli_ok("start shown");
    let listed = swarm.cli_ok("ps --no-trunc --filter expose=50-60/udp --format {{.Command}},{{.Ports}}");
    assert_eq!(listed, r#""sh -c 'sleep 1000'",53/udp"#);
    assert_eq!(swarm.cli_ok("ps -q --filter expose=53"), "");
    assert_eq!(
        inspect(host, "shown")["NetworkSettings"]["Networks"]["fields"]["DNSNames"][1],
        "early"
    );
    swarm.cli_ok("network disconnect bridge shown");
    assert_eq!(inspect(host, "shown")["NetworkSettings"]["IPAddress"], "10.94.0.9");
    swarm.cli_ok("pause shown");
    assert_eq!(swarm.cli_ok("info --format {{.ContainersPaused}}"), "1");
    swarm.cli_ok("rm -f shown");

    assert_eq!(host.docker(&["run", "--name", "broken", image, "/missing"]).code, 127);
    assert_contains(
        "",
        &inspect(host, "broken"),
        &json!({ "State": { "Status": "created", "ExitCode": 127 } }),
    );
}

fn old_clients_get_old_defaults(swarm: &Swarm, image: &str) {
    let old_cgroupns = if swarm.cli_ok("info --format {{.CgroupVersion}}") == "1" {
        "host"
    } else {
        "private"
    };
    for (version, ipc, cgroupns) in [
        ("1.39", "shareable", old_cgroupns),
        ("1.40", "private", old_cgroupns),
        ("1.41", "private", "private"),
    ] {
        let name = format!("api-{version}");
        create(
            &swarm.hosts[0],
            version,
            &name,
            &json!({ "Image": image, "Cmd": ["true"] }),
        );
        let expected = json!({ "HostConfig": { "IpcMode": ipc, "CgroupnsMode": cgroupns } });
        assert_contains(&name, &inspect(&swarm.hosts[0], &name), &expected);
    }
}

fn files_and_sockets_are_bound(swarm: &Swarm, image: &str) {
    let directory = swarm.directory().display();
    std::fs::write(swarm.directory().join("note.txt"), "hello").expect("failed to write the file");
    std::os::unix::fs::symlink("note.txt", swarm.directory().join("link")).expect("failed to create the symlink");
    let _listener = UnixListener::bind(swarm.directory().join("socket")).expect("failed to bind the socket");
    let binds = ["note.txt", "link", "socket", "missing"]
        .map(|name| format!("-v {directory}/{name}:/{name}"))
        .join(" ");
    let types = swarm.cli_ok(&format!(
        "run --rm {binds} {image} stat -c %F /note.txt /link /socket /missing"
    ));
    assert_eq!(types, "regular file\nregular file\nsocket\ndirectory");
}

fn invalid_flags_are_rejected(host: &Host, image: &str) {
    for (flags, expected) in [
        ("--runtime=runsc", "unknown or invalid runtime name: runsc"),
        ("--security-opt=label=type:web_t", "SELinux"),
        (
            "--volume-driver=nfs --volume=/data",
            "error looking up volume plugin nfs",
        ),
        (
            "--network=container:attached --dns=10.94.0.53",
            "conflicting options: dns and the network mode",
        ),
        ("--link=missing", "could not get container for missing"),
        (
            "--health-cmd=true --health-interval=1us",
            "Interval in Healthcheck cannot be less than 1ms",
        ),
        ("--hostname=a\nb", "Hostname"),
        ("--uts=host --hostname=other", "UTS"),
        ("--platform=linux/s390x", "does not match the specified platform"),
    ] {
        let arguments = ["create", "--pull=never"]
            .into_iter()
            .chain(flags.split(' '))
            .chain([image, "true"]);
        let error = host.docker(&arguments.collect::<Vec<_>>()).expect_failure();
        assert!(error.contains(expected), "{flags}: {error}");
    }
    let created = host.docker(&[
        "create",
        "--platform=linux",
        "--network=host",
        "-p",
        "80:80",
        image,
        "true",
    ]);
    assert!(
        created.code == 0 && created.err.contains("Published ports are discarded"),
        "{created:?}"
    );
}
