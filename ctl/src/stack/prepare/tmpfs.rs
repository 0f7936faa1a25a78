//! Notices a volume that is deployed as a tmpfs, but that the files now declare as persistent.
//!
//! A volume keeps the options with which it was created. The swarm's list of volumes lacks them, so they are taken from
//! the deployed services' mounts.

use std::collections::BTreeSet;

use shoal_api::types::{ReleaseRequest, Service, ServiceSpec, VolumeOptions};
use shoal_compose::{RUN_VOLUME_LABEL, STACK_LABEL};
use shoal_console::error::Error;
use shoal_plan::Meaning;

const FIX: &str = "copy out the files that you need with `shoal compose cp`, and give the volume another `name` in the \
                   Compose file; `down` without --volumes does not replace it";

/// Refuses such a volume under `shoal compose`, and returns a warning for each under `shoal up`.
pub(super) fn check(request: &ReleaseRequest, deployed: &[Service], meaning: Meaning) -> Result<Vec<String>, Error> {
    let mut in_memory = BTreeSet::new();
    for (name, options) in deployed.iter().flat_map(|service| volumes(&service.spec)) {
        if is_tmpfs(options) {
            in_memory.insert(name);
        }
    }
    let mut warnings = BTreeSet::new();
    for (name, options) in request.services.iter().flat_map(|service| volumes(&service.spec)) {
        // The files do not give the options of an external volume, or of one that only `run --volume` names.
        let is_declared = options.labels.contains_key(STACK_LABEL) && !options.labels.contains_key(RUN_VOLUME_LABEL);
        if !is_declared || is_tmpfs(options) || !in_memory.contains(name) {
            continue;
        }
        let problem =
            format!("volume {name} was deployed as a tmpfs, and changing its driver_opts does not make it persistent");
        if meaning == Meaning::Compose {
            return Err(Error::usage(problem, FIX));
        }
        warnings.insert(format!("WARNING: {problem}; {FIX}"));
    }
    Ok(warnings.into_iter().collect())
}

/// Returns the names and options of the service's volumes.
fn volumes(spec: &ServiceSpec) -> impl Iterator<Item = (&str, &VolumeOptions)> {
    let mounts = spec
        .task_template
        .container_spec
        .iter()
        .flat_map(|container| &container.mounts);
    mounts.filter_map(|mount| Some((mount.source.as_str(), mount.volume_options.as_ref()?)))
}

fn is_tmpfs(options: &VolumeOptions) -> bool {
    let file_system = options
        .driver_config
        .as_ref()
        .and_then(|driver| driver.options.get("type"));
    file_system.is_some_and(|name| name == "tmpfs")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn services(volume: &str, driver_options: &Value) -> Value {
        let options = json!({"Labels": {STACK_LABEL: "shop"}, "DriverConfig": {"Options": driver_options}});
        let mount = json!({"Type": "volume", "Source": volume, "VolumeOptions": options});
        json!([{"Spec": {"TaskTemplate": {"ContainerSpec": {"Mounts": [mount]}}}}])
    }

    #[test]
    fn a_tmpfs_becomes_persistent_only_under_another_name() {
        let tmpfs = json!({"type": "tmpfs"});
        let plain = json!({});
        let deployed: Vec<Service> = from_value(services("data", &tmpfs)).unwrap();
        let count_warnings = |wanted: Value, meaning: Meaning| {
            let request: ReleaseRequest = from_value(json!({"Services": wanted})).unwrap();
            check(&request, &deployed, meaning).ok().map(|warnings| warnings.len())
        };
        assert_eq!(count_warnings(services("data", &plain), Meaning::Compose), None);
        assert_eq!(count_warnings(services("data", &plain), Meaning::Swarm), Some(1));
        assert_eq!(count_warnings(services("data", &tmpfs), Meaning::Compose), Some(0));
        assert_eq!(count_warnings(services("new", &plain), Meaning::Compose), Some(0));
    }
}
