//! Describes the settings that `docker update` and `docker network connect` change in an existing container, in a
//! form that is equal in Docker and Shoal, and before and after a stop. Does no I/O.
//!
//! The restart policy and the addresses are left out, because the migration itself changes them.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api::types::ContainerInspect;
use shoal_console::human::short_id;

/// The values that are set, by names such as `--memory` and `network lan`. A migration's records store them.
pub(crate) type LiveSettings = BTreeMap<String, String>;

/// `docker_id` is the ID of the container's original in Docker, which may be the container itself.
pub(crate) fn of(container: &ContainerInspect, docker_id: &str) -> LiveSettings {
    let config = &container.host_config;
    // The default is as much swap as memory.
    let swap = match config.memory_swap {
        0 => config.memory.saturating_mul(2),
        chosen => chosen,
    };
    let mut settings = LiveSettings::new();
    for (flag, value) in [
        ("--blkio-weight", i64::from(config.blkio_weight)),
        ("--cpu-period", config.cpu_period),
        ("--cpu-quota", config.cpu_quota),
        ("--cpu-rt-period", config.cpu_realtime_period),
        ("--cpu-rt-runtime", config.cpu_realtime_runtime),
        ("--cpu-shares", config.cpu_shares),
        ("--cpus", config.nano_cpus),
        ("--memory", config.memory),
        ("--memory-reservation", config.memory_reservation),
        ("--memory-swap", swap),
        ("--pids-limit", config.pids_limit.unwrap_or_default()),
    ] {
        if value > 0 {
            settings.insert(flag.to_owned(), value.to_string());
        }
    }
    for (flag, value) in [
        ("--cpuset-cpus", &config.cpuset_cpus),
        ("--cpuset-mems", &config.cpuset_mems),
    ] {
        if !value.is_empty() {
            settings.insert(flag.to_owned(), value.clone());
        }
    }
    let automatic = [
        short_id(&container.id),
        short_id(docker_id),
        container.config.hostname.as_str(),
        container.name.trim_start_matches('/'),
    ];
    for (name, endpoint) in &container.network_settings.networks {
        if matches!(name.as_str(), "host" | "none") {
            continue;
        }
        let mut aliases: Vec<&str> = endpoint.aliases.iter().flatten().map(String::as_str).collect();
        aliases.retain(|alias| !automatic.contains(alias));
        aliases.sort_unstable();
        aliases.dedup();
        settings.insert(format!("network {name}"), aliases.join(" "));
    }
    settings
}

/// Returns the names of the settings that differ.
pub(crate) fn differences(before: &LiveSettings, after: &LiveSettings) -> Vec<String> {
    let mut names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    names.retain(|name| before.get(*name) != after.get(*name));
    names.into_iter().cloned().collect()
}
