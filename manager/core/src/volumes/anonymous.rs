//! Keeps a service with its data when it returns to a spec from before `shoal.anonymous`.
//!
//! A named volume with that label has taken over the data of an anonymous volume. The earlier spec does not mount the
//! named volume, so without this module its tasks would start with an empty anonymous one.

use std::path::Path;

use shoal_proto::model::{Mount, MountKind, ServiceSpec, UpdateOrder};
use shoal_syntax::reference::Parts;

use crate::store::mounts::has_anonymous_volume;

/// Gives an `earlier` spec, to which a service returns, the volumes that have replaced its anonymous ones.
pub(crate) fn keep_volumes(current: &ServiceSpec, earlier: &mut ServiceSpec) {
    // `has_anonymous_volume` looks for named volumes with the label. A spec that already has one needs no change.
    if has_anonymous_volume(&earlier.task) {
        return;
    }
    // If the earlier spec has no mount at a target, a `VOLUME` of its image may have made an anonymous volume there,
    // but only the nodes know those. The versions of one image rarely differ in them, so the mount is added if both
    // specs use the same repository.
    let is_same_image = repository(current) == repository(earlier);
    let mounts = &mut earlier.task.container.mounts;
    let current_mounts = current.task.container.mounts.iter();
    for mount in current_mounts.filter(|mount| mount.replaces_anonymous()) {
        let target = Path::new(&mount.target);
        match mounts
            .iter_mut()
            .find(|earlier_mount| Path::new(&earlier_mount.target) == target)
        {
            Some(earlier_mount) if is_anonymous(earlier_mount) => earlier_mount.kind = mount.kind.clone(),
            None if is_same_image => mounts.push(mount.clone()),
            Some(_) | None => {}
        }
    }
    // If the loop has added a volume, an old task and its replacement now share data, so they must not run at once.
    if has_anonymous_volume(&earlier.task) {
        earlier.update.order = UpdateOrder::StopFirst;
        earlier.rollback.order = UpdateOrder::StopFirst;
    }
}

fn is_anonymous(mount: &Mount) -> bool {
    let MountKind::Volume { source, options } = &mount.kind else {
        return false;
    };
    source.is_empty() && options.driver_options.is_empty() && matches!(options.driver.as_str(), "" | "local")
}

fn repository(spec: &ServiceSpec) -> (Option<&str>, &str) {
    let parts = Parts::split(&spec.task.container.image);
    (parts.registry, parts.path)
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::VolumeOptions;
    use shoal_syntax::label::ANONYMOUS;

    use super::*;

    /// `volumes` lists `NAME:TARGET`. The names that start with `auto` have the label.
    fn spec(image: &str, volumes: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        image.clone_into(&mut spec.task.container.image);
        for (name, target) in volumes.split_whitespace().filter_map(|volume| volume.split_once(':')) {
            let labels = [(ANONYMOUS.to_owned(), "true".to_owned())].into_iter();
            let labels = if name.starts_with("auto") {
                labels.collect()
            } else {
                Default::default()
            };
            let options = VolumeOptions {
                labels,
                ..VolumeOptions::default()
            };
            spec.task.container.mounts.push(Mount::new(
                MountKind::Volume {
                    source: name.to_owned(),
                    options,
                },
                target,
            ));
        }
        spec
    }

    #[test]
    fn an_earlier_spec_gets_the_volumes_that_took_over_its_own() {
        let current = spec("db:2", "auto1:/data auto2:/logs");
        for (image, before, after) in [
            ("db:1", ":/data", "auto1:/data auto2:/logs"),
            ("db:1", "named:/data/", "named:/data/ auto2:/logs"),
            ("other", ":/data :/tmp", "auto1:/data :/tmp"),
            ("other", "", ""),
            ("db:1", "auto1:/data", "auto1:/data"),
        ] {
            let mut earlier = spec(image, before);
            earlier.rollback.order = UpdateOrder::StartFirst;
            keep_volumes(&current, &mut earlier);
            assert_eq!(earlier.task, spec(image, after).task);
            assert_eq!(
                earlier.rollback.order == UpdateOrder::StopFirst,
                before != after,
                "{before}"
            );
        }
    }
}
