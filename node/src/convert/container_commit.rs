//! Merges the configuration in a commit request with that of the container, for the new image.

use shoal_api::types::{self, HealthConfig};
use shoal_image::{ContainerConfig, Healthcheck};

use super::container_checks::check_config;
use super::container_mounts::clean_path;
use super::container_ports::with_protocol;
use super::validation::{ValidationError, non_empty};

/// Returns `container` with the fields that `overrides` sets. Variables, labels, ports and volumes are combined.
///
/// # Errors
/// Fails if a field of `overrides` is invalid.
pub fn commit_config(
    container: &ContainerConfig,
    overrides: types::ContainerConfig,
) -> Result<ContainerConfig, ValidationError> {
    check_config(&overrides)?;
    let base = container.clone();
    let cmd = overrides.cmd.filter(|words| !words.is_empty());
    // The container's command holds the arguments of its own entrypoint, so a new entrypoint does not inherit it.
    let keeps_cmd = overrides.entrypoint.as_ref().is_none_or(Vec::is_empty);
    let inherited_cmd = if keeps_cmd { base.cmd } else { None };
    let ports = overrides.exposed_ports.keys().map(|port| with_protocol(port)).collect();
    let volumes = overrides.volumes.unwrap_or_default().into_keys().collect();
    Ok(ContainerConfig {
        user: non_empty(overrides.user).unwrap_or(base.user),
        exposed_ports: union(ports, base.exposed_ports, |port| port),
        env: union(overrides.env, base.env, variable_name),
        entrypoint: overrides.entrypoint.or(base.entrypoint),
        cmd: cmd.or(inherited_cmd),
        volumes: union(volumes, base.volumes, |path| path),
        working_dir: non_empty(clean_path(&overrides.working_dir)).unwrap_or(base.working_dir),
        labels: base.labels.into_iter().chain(overrides.labels).collect(),
        stop_signal: non_empty(overrides.stop_signal).unwrap_or(base.stop_signal),
        stop_timeout: overrides.stop_timeout.or(base.stop_timeout),
        healthcheck: match overrides.healthcheck {
            Some(check) => Some(merged_health(check, base.healthcheck.unwrap_or_default())),
            None => base.healthcheck,
        },
        shell: if overrides.shell.is_empty() {
            base.shell
        } else {
            Some(overrides.shell)
        },
        on_build: overrides.on_build.or(base.on_build),
    })
}

fn variable_name(entry: &str) -> &str {
    entry.split_once('=').map_or(entry, |(name, _)| name)
}

/// Returns `overrides`, followed by the entries of `base` that they do not replace. An entry replaces another that has
/// the same `key`.
fn union(mut overrides: Vec<String>, mut base: Vec<String>, key: fn(&str) -> &str) -> Vec<String> {
    base.retain(|entry| !overrides.iter().any(|given| key(given) == key(entry)));
    overrides.append(&mut base);
    overrides
}

/// Returns `check` with its empty and zero fields taken from `base`.
fn merged_health(check: HealthConfig, base: Healthcheck) -> Healthcheck {
    let nonzero_or = |value: i64, base: i64| if value == 0 { base } else { value };
    Healthcheck {
        test: if check.test.is_empty() { base.test } else { check.test },
        interval: nonzero_or(check.interval, base.interval),
        timeout: nonzero_or(check.timeout, base.timeout),
        start_period: nonzero_or(check.start_period, base.start_period),
        start_interval: nonzero_or(check.start_interval, base.start_interval),
        retries: nonzero_or(check.retries, base.retries),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn commit(container: Value, overrides: Value) -> Result<ContainerConfig, ValidationError> {
        commit_config(
            &serde_json::from_value(container).unwrap(),
            serde_json::from_value(overrides).unwrap(),
        )
    }

    #[test]
    fn the_request_overrides_the_container() {
        let container = json!({
            "User": "web", "Env": ["A=1", "B=2"], "Cmd": ["serve"], "Labels": { "a": "1", "b": "2" },
            "Healthcheck": { "Test": ["CMD", "true"], "Retries": 2 },
        });
        assert_eq!(
            commit(container.clone(), json!({})),
            Ok(serde_json::from_value(container.clone()).unwrap())
        );
        let overrides = json!({
            "Env": ["B=3"], "Entrypoint": ["sh"], "Labels": { "b": "3" }, "WorkingDir": "/srv/", "Healthcheck": { "Retries": 5 },
        });
        let expected = json!({
            "User": "web", "Env": ["B=3", "A=1"], "Entrypoint": ["sh"], "Labels": { "a": "1", "b": "3" }, "WorkingDir": "/srv",
            "Healthcheck": { "Test": ["CMD", "true"], "Retries": 5 },
        });
        assert_eq!(
            commit(container.clone(), overrides),
            Ok(serde_json::from_value(expected).unwrap())
        );
        commit(container, json!({ "Env": ["=1"] })).unwrap_err();
    }
}
