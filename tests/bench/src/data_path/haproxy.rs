//! The proxy baseline: Debian's HAProxy in TCP mode, on the host whose published port it is compared with.
//!
//! Its backends use the host network, so its traffic bypasses Shoal's data path.

use super::limits::WAIT_TIMEOUT;
use super::load::{BackgroundProcess, run_client};
use super::path::{Route, Target};
use super::testbed::{OTHER_HOST, Port, TASKS_HOST, Testbed};
use shoal_cluster_tests::wait_for;

const PORT: u16 = 9900;

/// An HAProxy process that is stopped on drop.
#[derive(Debug)]
pub(super) struct Proxy {
    /// The listen address.
    pub(super) address: String,
    _process: BackgroundProcess,
}

impl Proxy {
    /// Starts HAProxy on the host that `route` enters through.
    pub(super) fn start(testbed: &Testbed, target: &Target<'_>, route: Route) -> Self {
        let (host, backend) = match route {
            Route::PortAcross => (OTHER_HOST, testbed.swarm.hosts[TASKS_HOST].address()),
            _ => (TASKS_HOST, "127.0.0.1".to_owned()),
        };
        let config = testbed.directory().join("haproxy.cfg");
        let text = config_text(&target.host_server_addresses(&backend, Port::Byte));
        std::fs::write(&config, text).expect("failed to write the HAProxy configuration");
        let mut command = testbed.swarm.hosts[host].command("haproxy");
        command.args(["-db", "-f"]).arg(&config);
        let process = BackgroundProcess::start(&mut command, testbed.directory().join("haproxy.txt"));
        let address = format!("{}:{PORT}", testbed.swarm.hosts[host].address());
        let proxy = Self {
            address,
            _process: process,
        };
        wait_for("HAProxy responds", WAIT_TIMEOUT, || {
            let output = run_client(
                &mut testbed.external_client(&["connections", "1", "0", "1", "10", &proxy.address]),
                1,
            );
            if output.value("done") > 9.0 {
                Ok(())
            } else {
                Err(output.text().to_owned())
            }
        });
        proxy
    }
}

/// Returns the configuration. It keeps HAProxy's default of one thread per core.
fn config_text(backends: &[String]) -> String {
    let mut text = format!(
        "global\n  maxconn 4000\ndefaults\n  mode tcp\n  timeout connect 5s\n  timeout client 30s\n  timeout server 30s\n\
         listen peer\n  bind :{PORT}\n  balance roundrobin\n"
    );
    for (number, backend) in backends.iter().enumerate() {
        text.push_str(&format!("  server task{number} {backend}\n"));
    }
    text
}
