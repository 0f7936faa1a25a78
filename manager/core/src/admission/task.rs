//! Validation of task specs: container, resources, restart policy and placement.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::model::{ContainerSpec, HealthCheck, LogConfig, MountKind, Resources, TaskSpec};
use shoal_syntax::hooks::Hook;
use shoal_syntax::host_access::HostAccess;
use shoal_syntax::label::{POST_START, PRE_STOP};
use shoal_syntax::reference::is_reference;

use super::Problems;
use super::mounts::check_content;
use crate::constraint::Constraint;
use crate::limits::{HEALTH_DURATION_MIN, HOSTNAME_LENGTH, MEMORY_MIN, NANO_CPUS_MIN};

pub(super) fn check_task(spec: &TaskSpec, problems: &mut Problems) {
    check_container(&spec.container, problems);
    check_resources(&spec.resources, problems);
    for text in &spec.placement.constraints {
        if let Err(error) = Constraint::parse(text) {
            problems.add(error.to_string());
        }
    }
    if let Some(Err(errors)) = spec.log_driver.as_ref().map(LogConfig::parse) {
        for problem in errors {
            problems.add(problem);
        }
    }
}

fn check_container(container: &ContainerSpec, problems: &mut Problems) {
    if container.image.is_empty() {
        problems.add("ContainerSpec: image reference must be provided");
    } else {
        problems.add_if(!is_reference(&container.image), || {
            format!(
                "ContainerSpec: \"{}\" is not a valid repository/tag: write [host[:port]/]path[:tag]",
                container.image
            )
        });
    }
    let hostname = container.hostname.as_deref().unwrap_or_default();
    // Templates are expanded on the node, so their length is not known here.
    problems.add_if(hostname.len() > HOSTNAME_LENGTH && !hostname.contains("{{"), || {
        format!(
            "ContainerSpec: hostname is too long, {} characters: use at most {HOSTNAME_LENGTH}",
            hostname.len()
        )
    });
    let mut targets = BTreeSet::new();
    for mount in &container.mounts {
        let target = mount.target.as_str();
        let is_new_target = targets.insert(target.trim_end_matches('/'));
        problems.add_if(!is_new_target, || {
            format!("ContainerSpec: duplicate mount point: {target}: give each mount a target of its own")
        });
        problems.add_if(!may_be_absolute(target), || {
            format!("ContainerSpec: mount target '{target}' must be an absolute path")
        });
        check_content(mount, problems);
        if let MountKind::Bind { source, .. } = &mount.kind {
            problems.add_if(!may_be_absolute(source), || {
                format!("ContainerSpec: bind mount source '{source}' must be an absolute path on the node")
            });
        }
    }
    if let Err(error) = HostAccess::from_labels(&container.labels) {
        problems.add(error.to_string());
    }
    for key in [POST_START, PRE_STOP] {
        if let Err(error) = Hook::from_label(&container.labels, key) {
            problems.add(error.to_string());
        }
    }
    for ulimit in &container.ulimits {
        let soft = ulimit.soft;
        let hard = ulimit.hard;
        // A negative value means unlimited.
        let soft_exceeds_hard = hard >= 0 && (soft > hard || soft < 0);
        problems.add_if(soft_exceeds_hard, || {
            format!(
                "ulimit {}: soft limit {soft} must not be above the hard limit {hard}",
                ulimit.name
            )
        });
    }
    if !(-1000..=1000).contains(&container.oom_score_adj) {
        problems.add(format!(
            "OomScoreAdj {} is out of range: use -1000 to 1000",
            container.oom_score_adj
        ));
    }
    if let Some(check) = &container.health_check {
        check_health(check, problems);
    }
}

/// Returns whether the path is absolute or starts with a template. The node checks a template after it has expanded it.
fn may_be_absolute(path: &str) -> bool {
    path.starts_with('/') || path.starts_with("{{")
}

fn check_health(check: &HealthCheck, problems: &mut Problems) {
    let durations = [
        ("Interval", check.interval),
        ("Timeout", check.timeout),
        ("StartPeriod", check.start_period),
        ("StartInterval", check.start_interval),
    ];
    for (field, duration) in durations {
        problems.add_if(duration != Duration::ZERO && duration < HEALTH_DURATION_MIN, || {
            format!(
                "ContainerSpec: {field} in HealthConfig cannot be less than 1ms: it is {duration:?}; 0 is the default"
            )
        });
    }
}

/// Checks the limits and reservations. An amount of CPU or memory that is 0 is not set.
fn check_resources(resources: &Resources, problems: &mut Problems) {
    let limits = &resources.limits;
    let reservations = &resources.reservations;
    for (field, nano_cpus) in [("limit", limits.nano_cpus), ("reservation", reservations.nano_cpus)] {
        problems.add_if(nano_cpus != 0 && nano_cpus < NANO_CPUS_MIN, || {
            #[expect(clippy::cast_precision_loss, reason = "the value is only displayed")]
            let (value, minimum) = (nano_cpus as f64 / 1e9, NANO_CPUS_MIN as f64 / 1e9);
            format!("invalid cpu value {value}: Must be at least {minimum} (CPU {field}; leave it out for none)")
        });
    }
    let memory_amounts = [
        ("limit", limits.memory_bytes),
        ("reservation", reservations.memory_bytes),
    ];
    for (field, bytes) in memory_amounts {
        problems.add_if(bytes != 0 && bytes < MEMORY_MIN, || {
            format!("invalid memory value {bytes}: Must be at least 4MiB (memory {field}; leave it out for none)")
        });
    }
    problems.add_if(limits.pids < 0, || {
        format!("invalid pids limit {}: 0 means none, it can't be negative", limits.pids)
    });
    for (kind, _) in resources.generic_counts() {
        let is_word = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
        problems.add_if(kind.is_empty() || !kind.bytes().all(is_word), || {
            format!("invalid generic resource '{kind}': use letters, digits, '.', '-' and '_', such as gpu")
        });
    }
    for (kind, names) in &resources.named_generic {
        problems.add_if(names.contains(""), || {
            format!("invalid generic resource '{kind}': a NamedResourceSpec needs a Value, such as GPU-1a")
        });
    }
    if let Some(swap_bytes) = resources.swap_bytes {
        problems.add_if(swap_bytes != 0 && limits.memory_bytes == 0, || {
            "memory swap provided, but no memory-limit was set: set a memory limit as well".to_owned()
        });
        problems.add_if(swap_bytes < -1, || {
            format!("invalid memory swap {swap_bytes}: use bytes, or -1 for no limit")
        });
    }
    if let Some(swappiness) = resources.memory_swappiness {
        problems.add_if(!(-1..=100).contains(&swappiness), || {
            format!("invalid memory swappiness {swappiness}: use 0 to 100, or -1 for the node's default")
        });
    }
    let reserves_above_limit = limits.memory_bytes > 0 && reservations.memory_bytes > limits.memory_bytes;
    problems.add_if(reserves_above_limit, || {
        format!(
            "memory reservation {} is above the memory limit {}: lower one or raise the other",
            reservations.memory_bytes, limits.memory_bytes
        )
    });
}
