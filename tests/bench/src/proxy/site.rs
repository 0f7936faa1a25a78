//! A swarm that serves `https://localhost`: 1 KB for any path, and 1 GB for `/large`.

use std::fs;
use std::path::Path;
use std::process::Command;

use shoal_cluster_tests::{Client, Swarm, run};

use crate::measurement::WAIT_TIMEOUT;

const SERVER: &str = "daemon off; master_process off; user root; pid /pid; worker_rlimit_nofile 16000;
events { worker_connections 15000; }
http { access_log off; sendfile on; keepalive_requests 100000000;
  server { listen 80 backlog=4096; location / { return 200 BODY; } location /large { root /site; } } }";

/// It has one task on each host.
pub(super) fn start(hosts: usize) -> Swarm {
    let swarm = Swarm::with_flags(Client::Shoal, 1, hosts - 1, &["--debug=false"]);
    let registry = swarm.start_registry();
    let image = registry.push_shell("shell", "1");
    shell(&swarm, 0, "mkdir site; truncate -s 1GB site/large");
    shell(
        &swarm,
        0,
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost \
         -addext subjectAltName=DNS:localhost -keyout - -out - >tls.pem",
    );
    write(&swarm, "site/nginx.conf", &SERVER.replace("BODY", &"x".repeat(1000)));
    let directory = swarm.directory().display();
    let paths = ["/usr", "/lib", "/lib64"]
        .into_iter()
        .filter(|path| Path::new(path).exists());
    let binds: String = paths
        .map(|path| format!(" --mount type=bind,src={path},dst={path},ro"))
        .collect();
    swarm.cli_ok(&format!("secret create tls {directory}/tls.pem"));
    swarm.cli_ok(&format!(
        "service create --name web --mode global --update-monitor 100ms --label shoal.route=localhost:80 \
         --label shoal.route.certificate=tls {binds} --mount type=bind,src={directory}/site,dst=/site \
         --mount type=tmpfs,dst=/var/lib/nginx {image} /usr/sbin/nginx -e stderr -c /site/nginx.conf"
    ));
    (0..hosts).for_each(|host| wait_serving(&swarm, host, 443));
    swarm
}

pub(super) fn wait_serving(swarm: &Swarm, host: usize, port: u16) {
    shell(
        swarm,
        host,
        &format!("curl -ksSf --retry 30 --retry-delay 1 --retry-all-errors https://localhost:{port}"),
    );
}

pub(super) fn write(swarm: &Swarm, name: &str, text: &str) {
    fs::write(swarm.directory().join(name), text).expect("failed to write a file");
}

/// The line runs in the swarm's directory.
pub(super) fn command(swarm: &Swarm, host: usize, line: &str) -> Command {
    let mut command = swarm.hosts[host].command("sh");
    command
        .args(["-ec", &format!("cd \"$0\"; ulimit -n 16000; {line}")])
        .arg(swarm.directory());
    command
}

pub(super) fn shell(swarm: &Swarm, host: usize, line: &str) -> String {
    crate::interrupt::check();
    run(&mut command(swarm, host, line), WAIT_TIMEOUT).ok().to_owned()
}

/// Returns the number that precedes `label` in a tool's report.
pub(super) fn number_before(report: &str, label: &str) -> f64 {
    report
        .split_once(label)
        .and_then(|(before, _)| before.split_whitespace().next_back()?.parse().ok())
        .expect(report)
}

/// Adds up the socket errors and the error responses in wrk's report.
pub(super) fn wrk_failures(report: &str) -> u64 {
    let lines = report
        .lines()
        .filter(|line| line.contains("Socket errors") || line.contains("Non-2xx"));
    lines
        .flat_map(|line| line.split([' ', ',']))
        .filter_map(|word| word.parse::<u64>().ok())
        .sum()
}
