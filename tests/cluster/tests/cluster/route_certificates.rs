//! Certificates from Pebble, the ACME test server, and from secrets.

use std::fs;

use serde_json::{Value, json};
use shoal_cluster_tests::{Client, Follower, Swarm};

use super::releases::{Project, assert_has};
use super::routes::{TIMEOUT, outside, wait_has, wait_serves};

/// Writes a certificate to `ca.pem`, and with its key to `both.pem`.
fn self_sign(swarm: &Swarm, name: &str) {
    let request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 5 -subj /CN=test -addext basicConstraints=CA:FALSE";
    outside(
        swarm,
        &format!("{request} -addext 'subjectAltName={name}' -keyout both.pem -out ca.pem; cat ca.pem >> both.pem"),
    )
    .ok();
}

/// Returns Pebble and its DNS server, in which every name leads to `target`.
pub(super) fn start_pebble(swarm: &Swarm, target: &str) -> [Follower; 2] {
    let number = swarm.hosts.len() + 1;
    let dns = Follower::start(swarm.lan.command(number, "pebble-challtestsrv").args([
        "-http01=",
        "-https01=",
        "-tlsalpn01=",
        "-defaultIPv6=",
        "-defaultIPv4",
        target,
    ]));
    [start_ca(swarm, "127.0.0.1:8053", &json!({})), dns]
}

/// Starts Pebble with more `settings`, and makes it the swarm's CA. Certificates last 30 seconds.
pub(super) fn start_ca(swarm: &Swarm, dns_server: &str, settings: &Value) -> Follower {
    let number = swarm.hosts.len() + 1;
    let address = swarm.lan.address(number);
    let [both, ca, config] = ["both.pem", "ca.pem", "pebble.json"].map(|name| swarm.directory().join(name));
    self_sign(swarm, &format!("IP:{address}"));
    let mut all = json!({
        "listenAddress": ":14000", "managementListenAddress": ":15000", "certificate": both, "privateKey": both,
        "httpPort": 80, "tlsPort": 443, "certificateValidityPeriod": 30,
    });
    all.as_object_mut()
        .unwrap()
        .extend(settings.as_object().unwrap().clone());
    fs::write(&config, json!({"pebble": all}).to_string()).unwrap();
    let pebble = Follower::start(
        swarm
            .lan
            .command(number, "pebble")
            .env("PEBBLE_VA_NOSLEEP", "1")
            .env("PEBBLE_AUTHZREUSE", "0")
            .args(["-dnsserver", dns_server, "-config"])
            .arg(config),
    );
    swarm.cli_ok(&format!(
        "swarm update --acme-email ops@shop.test --acme-directory https://{address}:14000/dir --acme-ca {}",
        ca.display()
    ));
    wait_has("CERTIFICATE", || {
        outside(
            swarm,
            &format!("curl -sS --cacert both.pem https://{address}:15000/roots/0 | tee ca.pem"),
        )
    });
    pebble
}

pub(super) fn count(lines: &[String], part: &str) -> usize {
    lines.iter().filter(|line| line.contains(part)).count()
}

#[test]
fn a_new_leader_finishes_the_orders_and_renews_them() {
    let mut swarm = Swarm::new(Client::Shoal, 3, 0);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "v1");
    let leader = swarm.leader(0);
    let other = (leader + 1) % 3;
    let [mut pebble, _dns] = start_pebble(&swarm, &swarm.hosts[other].address());
    // The validations hang until the leader is dead.
    outside(
        &swarm,
        "nft 'add table inet hold; add chain inet hold in { type filter hook input priority 0; tcp sport 80 drop; }'",
    )
    .ok();
    swarm.cli_ok(&format!(
        "service create -d --name web --label shoal.route=one.test:80,two.test:80 {image}"
    ));
    pebble.wait("both validations", TIMEOUT, |lines| {
        ["http://one.test", "http://two.test"]
            .iter()
            .all(|url| count(lines, url) > 0)
    });
    swarm.hosts[leader].kill();
    outside(&swarm, "nft delete table inet hold").ok();
    let lines = pebble.wait("two certificates", TIMEOUT, |lines| {
        count(lines, "Issued certificate") >= 2
    });
    assert_eq!(
        [count(lines, "Added order"), count(lines, "accounts in memory")],
        [2, 1],
        "{lines:#?}"
    );

    swarm.hosts[leader].start_daemon();
    for host in 0..3 {
        for url in ["http://one.test", "https://two.test"] {
            wait_serves(&swarm, host, url);
        }
    }
    let lines = pebble.wait("two renewals", TIMEOUT, |lines| count(lines, "Issued certificate") >= 4);
    let serials = lines
        .iter()
        .filter_map(|line| line.split_once("Issued certificate serial ")?.1.split(' ').next());
    let served = format!(
        "for name in one two; do openssl s_client -connect {} -servername $name.test </dev/null | openssl x509 -noout -serial; done",
        swarm.hosts[leader].port(443)
    );
    for serial in serials.skip(2) {
        wait_has(&serial.to_uppercase(), || outside(&swarm, &served));
    }
}

#[test]
fn a_failed_validation_is_explained_and_retried_and_a_secret_takes_its_place() {
    let mut swarm = Swarm::new(Client::Shoal, 1, 0);
    // The manager never resolves b.shop.test, as with split DNS.
    let hosts_file = swarm.directory().join("hosts");
    fs::write(&hosts_file, format!("{} a.shop.test\n", swarm.lan.address(2))).unwrap();
    swarm.hosts[0].power_off();
    swarm.hosts[0].start_with_hosts_file(&hosts_file);
    assert_eq!(swarm.leader(0), 0);
    let registry = swarm.start_registry();
    let image = registry.push_web("web", "v1");
    let [mut pebble, _dns] = start_pebble(&swarm, &swarm.lan.address(2));
    let project = Project::new(&swarm);
    let release = |labels: &str| {
        project.write("compose.yaml", &format!("services: {{web: {{image: '{image}', deploy: {{labels: [{labels}]}}}}}}\nsecrets: {{tls: {{file: ../both.pem}}}}"));
        project.shoal("up --monitor 0")
    };
    let directory = format!("https://{}:14000", swarm.lan.address(2));
    swarm.cli_ok(&format!("swarm update --acme-directory {directory}/typo"));
    release("'shoal.route=a.shop.test:80,b.shop.test:80'").ok();
    wait_has("/typo returned 404 Not Found", || project.shoal("route ls"));
    swarm.cli_ok(&format!("swarm update --acme-directory {directory}/dir"));
    for host in ["a", "b"] {
        wait_has(&format!("{host}.shop.test: validation failed"), || {
            project.shoal("route ls")
        });
    }
    assert_has(&project.shoal("route ls").err, &["every A and AAAA record"]);
    let address = swarm.hosts[0].address();
    outside(
        &swarm,
        &format!(r#"curl -sSf -d '{{"ip": "{address}"}}' http://127.0.0.1:8055/set-default-ipv4"#),
    )
    .ok();
    fs::write(&hosts_file, format!("{address} a.shop.test\n")).unwrap();
    wait_serves(&swarm, 0, "https://a.shop.test");
    assert_has(
        &project.shoal("route retry c.shop.test").expect_failure(),
        &["no HTTPS route"],
    );
    assert_eq!(
        project.shoal("route retry b.shop.test").ok(),
        "b.shop.test: trying again"
    );
    wait_serves(&swarm, 0, "https://b.shop.test");
    let lines = pebble.wait("two certificates", TIMEOUT, |lines| {
        count(lines, "Issued certificate") >= 2
    });
    assert_eq!(count(lines, "set INVALID by completed challenge"), 2, "{lines:#?}");
    // The second round replaces the secret's content.
    for _ in 0..2 {
        self_sign(&swarm, "DNS:*.shop.test");
        release("'shoal.route=*.shop.test:80', shoal.route.certificate=tls").ok();
        wait_serves(&swarm, 0, "https://a.shop.test");
    }
    self_sign(&swarm, "DNS:other.test");
    assert_has(
        &project.shoal("secret update shop_tls ../both.pem").expect_failure(),
        &["not for *.shop.test"],
    );
    self_sign(&swarm, "DNS:*.shop.test");
    project
        .shell("iconv -t UTF-16 ../both.pem | shoal secret update shop_tls -")
        .ok();
    wait_serves(&swarm, 0, "https://a.shop.test");
    assert_has(
        &project.shoal("doctor").out,
        &["certificate of *.shop.test", "expiring", "secret update shop_tls"],
    );
    let refused = release("'shoal.route=*.shop.test:80,other.test:80', shoal.route.certificate=tls");
    assert_has(
        &refused.expect_failure(),
        &["secret shop_tls: the certificate is for *.shop.test, and not for other.test"],
    );
    assert_eq!(
        project.shoal("route ls --format {{.Source}}:{{.Certificate}}").ok(),
        "secret:expiring"
    );
    project.shoal("down").ok();
}
