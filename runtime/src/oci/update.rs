//! `update`: changes the limits that it is given, and keeps all others.

use oci_spec::runtime::LinuxResources;
use serde_json::json;

use crate::cgroup::{self, Hierarchy};
use crate::oci::arguments::{Global, Update};
use crate::oci::cgroups::in_field;
use crate::oci::container::Container;
use crate::oci::error::{Context, Error, Result};
use crate::oci::{bundle, systemd};

pub(super) fn update(global: &Global, options: &Update) -> Result<()> {
    let resources = requested(options)?;
    let container = Container::lock(&global.root, options.target.id.clone())?;
    if container.init.is_none() {
        return Err(Error::NotRunning);
    }
    if let Some(devices) = resources.devices().as_ref().filter(|devices| !devices.is_empty()) {
        // Device rules cannot change. Unchanged ones are accepted, because some engines resend all of linux.resources.
        let config = container.config()?;
        let configured = config
            .linux()
            .as_ref()
            .and_then(|linux| linux.resources().as_ref()?.devices().as_ref());
        if configured != Some(devices) {
            return Err(Error::refused(
                "linux.resources.devices cannot be updated; create a new container",
            ));
        }
    }
    let host = Hierarchy::of_host().context("detect the cgroup hierarchy")?;
    let location = &container.record.cgroup;
    let settings = cgroup::oci_limits(&host, location, &resources, Some(cgroup::current_limits(location)))?;
    let steps = settings.iter().map(|setting| &setting.step);
    let apply = || cgroup::apply_or_revert(steps.clone()).map_err(|error| in_field(&settings, error));
    // Write to the kernel before telling systemd, because only the kernel rejects invalid values.
    apply()?;
    let Some(scope) = &container.record.scope else {
        return Ok(());
    };
    systemd::set_properties(scope, &cgroup::limit_properties(&settings, location.v2))?;
    // systemd has overwritten the cgroup's files with rounded values, so write the exact ones again.
    apply()
}

/// Returns the limits from the `--resources` file, overridden by those of the other options.
fn requested(options: &Update) -> Result<LinuxResources> {
    let base: LinuxResources = match &options.resources {
        Some(path) => bundle::parse(path, &bundle::read(path)?, &mut Vec::new())?,
        None => LinuxResources::default(),
    };
    let mut resources = serde_json::to_value(base).context("encode the resources")?;
    let values = [
        ("memory", "limit", json!(options.memory)),
        ("memory", "reservation", json!(options.memory_reservation)),
        ("memory", "swap", json!(options.memory_swap)),
        ("cpu", "shares", json!(options.cpu_share)),
        ("cpu", "quota", json!(options.cpu_quota)),
        ("cpu", "period", json!(options.cpu_period)),
        ("cpu", "burst", json!(options.cpu_burst)),
        ("cpu", "realtimeRuntime", json!(options.cpu_rt_runtime)),
        ("cpu", "realtimePeriod", json!(options.cpu_rt_period)),
        ("cpu", "idle", json!(options.cpu_idle)),
        ("cpu", "cpus", json!(options.cpuset_cpus)),
        ("cpu", "mems", json!(options.cpuset_mems)),
        ("pids", "limit", json!(options.pids_limit)),
        ("blockIO", "weight", json!(options.blkio_weight)),
    ];
    for (group, key, value) in values.into_iter().filter(|(.., value)| !value.is_null()) {
        resources[group][key] = value;
    }
    serde_json::from_value(resources).context("decode the resources")
}
