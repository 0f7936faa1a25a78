//! Tests of `shoal create` and `shoal run`, and of the help for commands that only the Docker CLI has.

use std::path::Path;

use serde_json::{Value, json};

use crate::fake::{FakeDaemon, FakeResponse, RecordedRequest, SHOAL, docker, error_response, ok, text};

fn respond(request: &RecordedRequest) -> FakeResponse {
    match request.path() {
        "/containers/create" if request.json()["Image"] == "r.invalid/missing" => {
            error_response(404, "No such image: missing")
        }
        "/containers/create" => FakeResponse::Json(201, json!({"Id": "c1"})),
        "/images/create" => ok(json!({"errorDetail": {"message": "permission denied"}})),
        _ => error_response(404, "page not found"),
    }
}

/// Drops zero values, which the daemon treats as absent.
fn without_defaults(value: Value) -> Option<Value> {
    let value = match value {
        Value::Object(members) => {
            let kept = |(key, value): (String, Value)| match key.as_str() {
                "ExposedPorts" | "Volumes" | "PortBindings" => {
                    let has_entries = value.as_object().is_some_and(|entries| !entries.is_empty());
                    has_entries.then_some((key, value))
                }
                "MemorySwappiness" if value == -1 => None,
                _ => Some((key, without_defaults(value)?)),
            };
            Value::Object(members.into_iter().filter_map(kept).collect())
        }
        Value::Array(items) => items
            .into_iter()
            .map(|item| without_defaults(item.clone()).unwrap_or(item))
            .collect(),
        other => other,
    };
    (![Value::Null, json!({}), json!([]), json!(""), json!(0), json!(false)].contains(&value)).then_some(value)
}

#[test]
fn create_sends_the_same_request_as_docker() {
    let fake = FakeDaemon::start(respond);
    for flags in [
        "--name web --platform linux/amd64 --rm -it -h host -u 1:2 -w /w -e A=b -e FROM_CALLER -l a=b --init",
        "--entrypoint= --restart on-failure:3 --stop-signal INT --stop-timeout 5 --log-driver local --log-opt a=b",
        "-p 80 -p 8080:80 -p 127.0.0.1::53/udp -p [::1]:90-91:70-71 -p 100-110:60 --expose 5-6/sctp -P",
        "--network a --network name=b,alias=c --network-alias d --ip 10.0.0.2 --ip6 fd00::2",
        "--network host --dns 10.0.0.1 --dns-option ndots:1 --dns-search example --add-host db=10.0.0.5",
        "-v /anonymous -v named:/n:ro -v ./here:/h --mount type=bind,src=.,dst=/m --tmpfs /t:size=1m --read-only",
        "-c 2 --cpus 0.5 --cpuset-cpus 0 -m 64m --memory-reservation 32m --memory-swap -1 --pids-limit 9",
        "--shm-size 1g --ulimit nofile=1:2 --volumes-from other --health-cmd true --health-interval 1s",
        "--privileged --cap-add NET_ADMIN --cap-drop ALL --group-add 7 --ipc host --pid host --uts host",
        "--device /dev/null:/dev/other:r --device vendor.example/class=name --gpus all --sysctl net.a=1",
        "--gpus device=0 --security-opt no-new-privileges --security-opt seccomp=unconfined --no-healthcheck",
        "-a STDERR --link db --link cache:c --domainname example --storage-opt size=1g --cgroupns host",
        "-i -a stdin --network a --network b --link db:store --mac-address 02:00:00:00:00:01",
        "--cpu-quota 5000 --cpu-period 10000 --cpuset-mems 0 --cgroup-parent /p --oom-kill-disable --oom-score-adj -5",
    ] {
        let [theirs, ours] = [&docker(), Path::new(SHOAL)].map(|program| {
            let mut command = fake.client(program);
            let output = command
                .arg("create")
                .args(flags.split(' '))
                .args(["web:1", "cmd", "-x", "--name"])
                .output()
                .unwrap();
            assert_eq!(text(&output.stdout), "c1\n", "{flags}: {}", text(&output.stderr));
            let request = fake.take().pop().unwrap();
            let mut body = request.json();
            // Docker sends these lists in the order of a hash map.
            for path in ["/Env", "/HostConfig/Binds", "/HostConfig/Ulimits"] {
                if let Some(Value::Array(list)) = body.pointer_mut(path) {
                    list.sort_by_key(Value::to_string);
                }
            }
            (without_defaults(body), request.target)
        });
        assert_eq!(ours, theirs, "{flags}");
    }
}

#[test]
fn create_reads_label_files_and_proxy_settings() {
    let fake = FakeDaemon::start(respond);
    let (labels, config) = (
        fake.socket().with_file_name("labels"),
        fake.socket().with_file_name("config.json"),
    );
    std::fs::write(&labels, "# note\na=file\nb=file\nFROM_CALLER\n").unwrap();
    let create = |proxies: Value| {
        std::fs::write(&config, json!({"proxies": proxies}).to_string()).unwrap();
        let flags = "-l a=flag -e http_proxy= --device-cgroup-rule".split(' ');
        let mut command = fake.client(Path::new(SHOAL));
        command
            .args(["create", "--label-file"])
            .arg(&labels)
            .args(flags)
            .args(["c 1:3 r", "web"]);
        assert!(command.output().unwrap().status.success());
        fake.take().pop().unwrap().json()
    };
    let mut proxies = json!({"default": {"httpProxy": "http://p", "noProxy": "n", "ftpProxy": ""}});
    let request = create(proxies.clone());
    assert_eq!(request["Labels"], json!({"a": "flag", "b": "file", "FROM_CALLER": ""}));
    assert_eq!(request["HostConfig"]["DeviceCgroupRules"], json!(["c 1:3 r"]));
    assert_eq!(
        request["Env"],
        json!(["http_proxy=", "HTTP_PROXY=http://p", "NO_PROXY=n", "no_proxy=n"])
    );

    proxies[format!("unix://{}", fake.socket().display())] = json!({"allProxy": "own"});
    assert_eq!(
        create(proxies)["Env"],
        json!(["http_proxy=", "ALL_PROXY=own", "all_proxy=own"])
    );
}

#[test]
fn run_exits_with_125_for_its_own_failures() {
    let fake = FakeDaemon::start(respond);
    for (line, message) in [
        (
            "run r.invalid/missing",
            "Unable to find image 'r.invalid/missing:latest' locally\nerror: failed to pull",
        ),
        (
            "container run --pull never r.invalid/missing",
            "error: failed to create the container",
        ),
        ("run --pull sometimes web", "use one of always, missing, never"),
        (
            "run --rm --restart always web",
            "cannot specify both --restart and --rm",
        ),
        ("run -d -a stdout web", "cannot specify both --attach and --detach"),
        ("run -p 1-2:3-5 web", "invalid ranges"),
        ("run -p host:1:2 web", "invalid IP address: host"),
        ("run --blkio-weight 10 web", "use the Docker CLI"),
    ] {
        let output = fake.shoal(&line.split(' ').collect::<Vec<_>>());
        assert!(
            output.status.code() == Some(125) && text(&output.stderr).contains(message),
            "{line}: {output:?}"
        );
    }
}

#[test]
fn help_describes_a_command_or_refers_to_the_docker_cli() {
    let fake = FakeDaemon::start(respond);
    assert_eq!(
        text(&fake.shoal(&["help", "run"]).stdout),
        text(&fake.shoal(&["run", "--help"]).stdout)
    );
    assert!(text(&fake.shoal(&["help", "image", "build"]).stdout).contains("Usage: shoal image build"));
    assert!(text(&fake.shoal(&["help"]).stdout).contains("Usage: shoal"));
    for words in [&["container", "commit", "c"][..], &["help", "container", "commit"]] {
        let output = fake.shoal(words);
        assert_eq!(output.status.code(), Some(1));
        assert!(
            text(&output.stderr).contains("for `docker container commit`, use the Docker CLI"),
            "{output:?}"
        );
    }
    assert!(!text(&fake.shoal(&["bogus"]).stderr).contains("Docker"));
    assert!(fake.take().is_empty());
}
