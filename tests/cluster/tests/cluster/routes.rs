//! HTTP routes together with updates, restarts and upgrades, and the commands that show them.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, HttpPoller, Swarm, in_netns, run, run_ok, wait_for, wait_until_eq};

use super::releases::{Project, assert_has};

pub(super) const TIMEOUT: Duration = Duration::from_secs(90);

/// Runs a line in the swarm's directory, on the host outside the swarm.
pub(super) fn outside(swarm: &Swarm, line: &str) -> CommandOutput {
    run(
        swarm
            .lan
            .command(swarm.hosts.len() + 1, "sh")
            .args(["-ec", line])
            .current_dir(swarm.directory()),
        TIMEOUT,
    )
}

/// Sends any URL to one host, and trusts `ca.pem`.
pub(super) fn curl(swarm: &Swarm, host: usize, arguments: &str) -> CommandOutput {
    outside(
        swarm,
        &format!(
            "curl -sSfL -m 20 --cacert ca.pem --connect-to ::{}: {arguments}",
            swarm.hosts[host].address()
        ),
    )
}

#[track_caller]
pub(super) fn wait_has(part: &str, command: impl Fn() -> CommandOutput) {
    wait_for(part, TIMEOUT, || {
        let output = command();
        let text = output.out + &output.err;
        if text.contains(part) { Ok(()) } else { Err(text) }
    });
}

/// The exit code matters, because the error "tlsv1 alert" also contains the page's text.
#[track_caller]
pub(super) fn wait_serves(swarm: &Swarm, host: usize, url: &str) {
    wait_for(url, TIMEOUT, || {
        let output = curl(swarm, host, url);
        if output.code == 0 && output.out.contains("v1") {
            Ok(())
        } else {
            Err(output.out + &output.err)
        }
    });
}

fn listens(swarm: &Swarm, host: usize, port: u16) -> bool {
    let address = swarm.hosts[host].port(port);
    in_netns(&swarm.external_namespace(), || TcpStream::connect(address).is_ok())
}

#[test]
fn no_request_fails_through_updates_restarts_and_an_upgrade() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let [first, second] = ["v1", "v2"].map(|tag| registry.push_web("web", tag));
    // Its probes fail in the background, so the check below hardly waits.
    let broken = registry.push_flaky("broken", "v1");
    swarm.cli_ok(&format!(
        "service create -d --name broken --constraint node.role==manager -e ERROR_PERCENT=100 \
         --label shoal.route=http://broken.localhost:80 --label shoal.route.probe=/up {broken}"
    ));
    swarm.cli_ok(&format!("service create --name web --replicas 2 --update-monitor 100ms --rollback-monitor 100ms --label shoal.route=http://test:80 {first}"));
    (0..2).for_each(|host| wait_has("v1", || curl(&swarm, host, "http://test")));
    let proxies = swarm.hosts[1].proxies();
    assert_has(
        &fs::read_to_string(format!("/proc/{}/status", proxies[0])).unwrap(),
        &[
            "Uid:\t65533\t65533",
            "CapBnd:\t0000000000000000",
            "NoNewPrivs:\t1",
            "Seccomp:\t2",
        ],
    );
    let poller = HttpPoller::start(
        swarm.external_namespace(),
        swarm.hosts.iter().map(|host| host.port(80)).collect(),
        40,
    );

    swarm.cli_ok(&format!("service update --image {second} web"));
    assert_has(curl(&swarm, 1, "http://test").ok(), &["v2"]);
    swarm.cli_ok("service rollback web");
    swarm.cli_ok("node update --availability drain host2");
    let tasks = swarm.wait_running(0, "web", 2, &[1]);

    let address = swarm.hosts[1].port(80);
    let mut connection = in_netns(&swarm.external_namespace(), || TcpStream::connect(address)).unwrap();
    connection.write_all(b"GET / HTTP/1.1\r\nHost: test\r\n\r\n").unwrap();
    for host in &mut swarm.hosts {
        host.kill();
        host.start_daemon();
    }
    swarm.wait_ready(2);
    swarm.cli_ok("service update -d --label-add shoal.route=http://test:80,http://more:80 web");
    wait_has("v1", || curl(&swarm, 1, "http://more"));
    connection
        .write_all(b"GET / HTTP/1.1\r\nHost: more\r\nConnection: close\r\n\r\n")
        .unwrap();
    let mut responses = String::new();
    connection.read_to_string(&mut responses).unwrap();
    assert_eq!(responses.matches("200 OK").count(), 2, "{responses}");
    assert_eq!(swarm.hosts[1].proxies(), proxies);
    assert_has(
        &swarm.wait_running(0, "web", 2, &[1]).concat(),
        &[&tasks[0][..25], &tasks[1][..25]],
    );

    wait_has("The probe of /up on host2 gets status 500", || {
        swarm.cli(0, &["explain", "http://broken.localhost"])
    });

    swarm.hosts[1].upgrade();
    wait_until_eq("the old proxy runs", TIMEOUT, &false, || {
        swarm.hosts[1].proxies().contains(&proxies[0])
    });
    poller.finish_ok();

    // The socket stays open, so the request waits for the next proxy.
    run_ok("kill", &["-KILL", &swarm.hosts[1].proxies()[0]]);
    assert_has(curl(&swarm, 1, "http://test").ok(), &["v1"]);
    assert_has(
        &swarm.cli_ok("route logs --status 2xx --path / --since 1h more"),
        &["host2", "GET http://more/ 200"],
    );
    swarm.cli(1, &["swarm", "leave"]).ok();
    wait_until_eq("the proxies", TIMEOUT, &0, || swarm.hosts[1].proxies().len());
}

#[test]
fn the_commands_say_where_a_route_is_served_and_why_not() {
    let swarm = Swarm::with_flags(Client::Shoal, 1, 1, &["--metrics-addr=0.0.0.0:9323"]);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "v1");
    assert!(!listens(&swarm, 0, 80) && swarm.hosts[0].proxies().is_empty());
    let squatter = in_netns(&swarm.lan.namespace(2), || TcpListener::bind("0.0.0.0:443")).unwrap();
    swarm.cli_ok(&format!("service create --name web --update-monitor 100ms --label shoal.route=shop.internal:80,shop.example.com:80 {image}"));
    fs::write(swarm.directory().join("ca.pem"), swarm.cli_ok("route ca")).unwrap();
    wait_has("v1", || curl(&swarm, 0, "http://shop.internal"));
    wait_has("proxy on host2: port 443 is taken", || swarm.cli(0, &["route", "ls"]));
    assert_eq!(
        swarm.cli_ok("route ls --format {{.URL}},{{.Ready}},{{.Certificate}}"),
        "https://shop.example.com,1,failed\nhttps://shop.internal,1,valid"
    );
    assert_has(
        &swarm.cli_ok("explain https://shop.example.com/cart"),
        &["web.1 on host", "1 of 2 serving", "--acme-email", "DNS has no address"],
    );
    assert_has(
        &swarm.cli(0, &["explain", "https://other.internal"]).expect_failure(),
        &["no route matches"],
    );
    // A node that cannot serve leaves no client waiting on its other port.
    assert!(!listens(&swarm, 1, 80));
    drop(squatter);
    wait_serves(&swarm, 1, "https://shop.internal/cart");
    assert_eq!(
        swarm.cli_ok("route logs -n 1 --format {{.Node}},{{.Client}},{{.URL}},{{.Task}} web"),
        format!("host2,{},https://shop.internal/cart,web.1", swarm.lan.address(3))
    );
    let over_ipv6 = format!(
        "curl -sS --cacert ca.pem --resolve shop.internal:443:[{}] https://shop.internal",
        swarm.lan.ipv6_address(2)
    );
    assert_has(outside(&swarm, &over_ipv6).ok(), &["v1"]);
    assert_has(
        curl(&swarm, 0, "http://host1:9323/metrics").ok(),
        &[
            "shoal_proxy_up 1",
            r#"shoal_route_requests_total{service="web",route="https://shop.internal",code="2xx"} 1"#,
            r#"shoal_route_task_duration_seconds_count{service="web",task="web.1"} 1"#,
            r#"shoal_route_certificate_problem{host="shop.example.com"} 1"#,
            r#"expiry_timestamp_seconds{host="shop.internal"}"#,
        ],
    );

    swarm.cli_ok("route pause shop.internal");
    assert_has(&curl(&swarm, 1, "https://shop.internal").err, &["503"]);
    assert_has(
        &swarm.cli_ok("explain https://shop.internal"),
        &["shoal route resume shop.internal"],
    );
    swarm.cli_ok("route resume shop.internal");
    swarm.cli_ok("swarm update --label-add shoal.route.response-header.X-Team=all");
    swarm.cli_ok("service update -d --label-add shoal.route.response-header.X-Team@shop.internal=shop web");
    assert_has(
        curl(&swarm, 1, "-i https://shop.internal").ok(),
        &["x-team: shop", "v1"],
    );
    assert_has(
        &swarm.cli_ok("explain https://shop.example.com"),
        &["response-header.x-team=all"],
    );

    swarm.cli_ok("swarm update --proxy-https-port 8443 --proxy-nodes node.role==worker");
    wait_has("v1https://shop.internal:8443/", || {
        curl(&swarm, 1, "-w %{url_effective} shop.internal | tr -d '\n'")
    });
    wait_until_eq("the old ports are open", TIMEOUT, &false, || {
        listens(&swarm, 0, 80) || listens(&swarm, 1, 443)
    });
    // Only a new route can lead to a closed port. An existing one would stay on the task's old port.
    swarm.cli_ok("service update -d --label-add shoal.route=shop.internal/new:81 web");
    wait_has("of its last 10 requests failed", || {
        curl(&swarm, 1, "https://shop.internal:8443/new");
        swarm.cli(0, &["route", "ls"])
    });
    assert_has(
        &swarm.cli_ok("explain https://shop.internal:8443/new"),
        &["task web.1: ", "listens on the route's port"],
    );
    assert_has(
        &swarm.cli(0, &["doctor"]).out,
        &["route https://shop.internal", "requests failed"],
    );
    swarm.cli_ok("service scale -d web=0");
    wait_has("no task is ready", || {
        swarm.cli(0, &["explain", "https://shop.internal:8443/new"])
    });
    swarm.cli_ok("service rm web");
    swarm.cli_ok(&format!(
        "service create --name web --update-monitor 100ms -p 80:80 {image}"
    ));
    swarm.wait_responses(1, 80, 1);
    wait_until_eq("the proxies", TIMEOUT, &0, || swarm.hosts[1].proxies().len());
}

const PROBED_SITE: &str = "
services:
  web:
    image: IMAGE
    stop_grace_period: 1s
    environment: {ERROR_PERCENT: '${ERRORS:-0}', DELAY_MS: '${DELAY:-0}'}
    deploy:
      labels: {shoal.route: 'http://shop.test:80', shoal.route.probe: /}
";

#[test]
fn a_release_that_breaks_a_probed_site_is_reverted() {
    let swarm = Swarm::new(Client::Shoal, 1, 1);
    let registry = swarm.start_registry();
    let project = Project::new(&swarm);
    let image = registry.push_flaky("site", "v1");
    project.write("compose.yaml", &PROBED_SITE.replace("IMAGE", &image));
    project.shoal("up --monitor 1s").ok();

    for (setting, finding) in [("ERRORS=100", "gets status 500"), ("DELAY=60000", "gets no answer")] {
        let output = project.shell(&format!("{setting} shoal up"));
        assert_eq!(output.code, 1, "{}", output.out);
        assert_has(
            &output.err,
            &["failed and was reverted", "the probe of http://shop.test/", finding],
        );
        wait_serves(&swarm, 0, "http://shop.test");
    }
    project.shell("DELAY=1 shoal up --monitor 5s").ok();
}
