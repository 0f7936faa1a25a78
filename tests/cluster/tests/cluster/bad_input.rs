//! With both CLIs, invalid input is rejected with an error that names it, and leaves the state unchanged.

use std::time::Duration;

use shoal_cluster_tests::{Client, Host, Swarm, run, wait_for};

const CLIENTS: [Client; 2] = [Client::Docker, Client::Shoal];

#[test]
fn invalid_input_is_rejected_and_named_in_the_error() {
    let swarm = Swarm::new(Client::Shoal, 1, 0);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "1");
    let host = &swarm.hosts[0];
    host.docker(&["service", "create", "--name", "web", "--publish", "8080:80", &image])
        .ok();

    for client in CLIENTS {
        assert_create_rejected(host, client, &["--name", "web", &image], &["web", "name"]);
        assert_create_rejected(
            host,
            client,
            &["--name", "other", "--publish", "8080:80", &image],
            &["8080", "already in use", "web"],
        );
        assert_create_rejected(
            host,
            client,
            &["--name", "other", "--constraint", "node.role=worker", &image],
            &["node.role=worker"],
        );
        assert_create_rejected(host, client, &["--name", "other", "--limit-cpu", "-1", &image], &["-1"]);
        assert_create_rejected(
            host,
            client,
            &["--update-order", "x", &image],
            &["unrecognized update order x", "start-first"],
        );
        let mounts = ["--mount", "type=tmpfs,target=/x", "--mount", "type=tmpfs,target=/x"];
        assert_create_rejected(
            host,
            client,
            &[&["--name", "other"], &mounts[..], &[&image]].concat(),
            &["/x"],
        );
        assert_create_rejected(host, client, &["--name", "-", &image], &["-"]);
        let token = ["swarm", "join", "--token", "SWMTKN-1-wrong", "127.0.0.1:2377"];
        let output = host.client(client, &token).expect_failure();
        assert!(output.contains("already part of a swarm"), "{output}");
        let list = host.client(client, &["service", "ls", "-q"]);
        assert_eq!(
            list.ok().lines().count(),
            1,
            "only the valid service should exist: {}",
            list.out
        );
    }
    let all = format!(
        "--update-order x --restart-condition y --cap-add FLY --stop-signal BYE --constraint z -p 8080:80 {image}"
    );
    let reasons = ["order x", "\"y\"", "FLY", "BYE", "'z'", "already in use"];
    let all: Vec<&str> = all.split(' ').collect();
    assert_create_rejected(host, Client::Docker, &all, &reasons);
    assert_create_rejected(host, Client::Shoal, &all[4..], &reasons[2..]);
    unknown_image_is_reported(host, &swarm.registry());
    unmet_constraint_is_reported(host, &image);
    truncated_body_is_rejected(host);
}

#[test]
fn invalid_join_attempts_are_rejected() {
    let swarm = Swarm::unjoined(2);
    let (first, second) = (&swarm.hosts[0], &swarm.hosts[1]);
    let address = first.address();
    first.docker(&["swarm", "init", "--advertise-addr", &address]).ok();
    let remote = format!("{address}:2377");
    for client in CLIENTS {
        let join = |token: &str| {
            second
                .client(client, &["swarm", "join", "--token", token, &remote])
                .expect_failure()
        };
        let malformed = join("SWMTKN-1-wrong");
        assert!(malformed.contains("invalid join token"), "{malformed}");
        let token = first.docker(&["swarm", "join-token", "-q", "worker"]);
        let token = token.ok();
        let (head, secret) = token.rsplit_once('-').expect("a token contains dashes");
        let other_secret: String = secret.chars().rev().collect();
        let wrong = join(&format!("{head}-{other_secret}"));
        assert!(wrong.to_lowercase().contains("token"), "{wrong}");
        let (prefix, digest) = head.rsplit_once('-').expect("a token contains dashes");
        let other_digest: String = digest.chars().rev().collect();
        let foreign = join(&format!("{prefix}-{other_digest}-{secret}"));
        assert!(foreign.contains("fingerprint"), "{foreign}");
        let unreachable = second
            .client(client, &["swarm", "join", "--token", token, "10.99.0.77:2377"])
            .expect_failure();
        assert!(unreachable.contains("10.99.0.77:2377"), "{unreachable}");
        let not_manager = second.client(client, &["node", "ls"]).expect_failure();
        assert!(not_manager.contains("not a swarm manager"), "{not_manager}");
    }
    let nodes = first.docker(&["node", "ls", "-q"]);
    assert_eq!(nodes.ok().lines().count(), 1, "no rejected host should become a node");
}

#[track_caller]
fn assert_create_rejected(host: &Host, client: Client, arguments: &[&str], fragments: &[&str]) {
    let output = host
        .client(client, &[&["service", "create", "-d"], arguments].concat())
        .expect_failure();
    for fragment in fragments {
        assert!(
            output.contains(fragment),
            "{client:?} {arguments:?}: '{fragment}' is missing from: {output}"
        );
    }
}

fn unknown_image_is_reported(host: &Host, registry: &str) {
    let image = format!("{registry}/nothing:1");
    host.docker(&[
        "service",
        "create",
        "-d",
        "--name",
        "nothing",
        "--restart-condition",
        "none",
        &image,
    ])
    .ok();
    wait_for("the task reports the missing image", Duration::from_secs(30), || {
        let list = host.docker(&[
            "service",
            "ps",
            "nothing",
            "--no-trunc",
            "--format",
            "{{.CurrentState}} {{.Error}}",
        ]);
        let reported = list.out.contains("Rejected") && list.out.contains("nothing");
        if reported { Ok(()) } else { Err(list.out) }
    });
    host.docker(&["service", "rm", "nothing"]).ok();
}

fn unmet_constraint_is_reported(host: &Host, image: &str) {
    host.docker(&[
        "service",
        "create",
        "-d",
        "--name",
        "nowhere",
        "--constraint",
        "node.role==worker",
        image,
    ])
    .ok();
    wait_for("the task reports why it is pending", Duration::from_secs(30), || {
        let list = host.docker(&[
            "service",
            "ps",
            "nowhere",
            "--no-trunc",
            "--format",
            "{{.CurrentState}} {{.Error}}",
        ]);
        let reported =
            list.out.contains("Pending") && list.out.contains("scheduling constraints not satisfied on 1 node");
        if reported { Ok(()) } else { Err(list.out) }
    });
    host.docker(&["service", "rm", "nowhere"]).ok();
}

fn truncated_body_is_rejected(host: &Host) {
    let socket = host.socket().display().to_string();
    let url = "http://localhost/v1.41/services/create";
    let body = r#"{"Name":"half","TaskTemplate":{"ContainerSpec":"#;
    let mut curl = host.command("curl");
    curl.args([
        "-sS",
        "--unix-socket",
        &socket,
        "-H",
        "Content-Type: application/json",
        "-d",
        body,
        "-w",
        " %{http_code}",
        url,
    ]);
    let output = run(&mut curl, Duration::from_secs(10));
    assert!(
        output.ok().ends_with(" 400") && output.out.contains("line 1"),
        "{}",
        output.out
    );
}
