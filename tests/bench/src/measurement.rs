//! The definition of a benchmark, and the waits that all benchmarks share.

use std::time::Duration;

use shoal_cluster_tests::{Client, Engine, Host, Registry, Swarm, wait_for};

use crate::table::Row;

/// A benchmark and its command-line name.
pub(crate) struct Measurement {
    pub(crate) name: &'static str,
    pub(crate) run: fn(Engine) -> Vec<(Row, f64)>,
}

/// Timeout for every wait. Docker takes 20 s for some steps.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

/// Starts a swarm of one host, and pulls an image whose program only waits. Returns that image's name.
pub(crate) fn host_with_idle_image() -> (Swarm, Registry, String) {
    let swarm = Swarm::with_flags(Client::Docker, 1, 0, &["--debug=false"]);
    let registry = swarm.start_registry();
    let image = registry.push_idle("idle", "1");
    swarm.cli_ok(&format!("pull {image}"));
    (swarm, registry, image)
}

/// Waits until the engine reports `count` running containers on the host.
pub(crate) fn wait_containers(host: &Host, count: usize) {
    wait_for(&format!("{count} containers are running"), WAIT_TIMEOUT, || {
        let list = host.docker(&["ps", "-q"]);
        let running = list.out.lines().count();
        if list.code == 0 && running == count {
            Ok(())
        } else {
            Err(format!("{running} running; {}", list.err))
        }
    });
}

/// Lets `time` pass. `park_timeout` would return at once after a scoped thread or a channel has unparked this thread.
pub(crate) fn pause(time: Duration) {
    // tidy: allow sleep-in-test: the passing of this time is a part of the benchmark's method
    std::thread::sleep(time);
}
