//! Describes a release that turns on the append-only file of a Redis with data. Redis then loads only that file, which
//! does not exist yet, and later overwrites its snapshot.

use shoal_proto::model::ServiceSpec;

use crate::store::mounts::writes_local_data;

/// Returns a clause if the new spec makes Redis ignore its snapshot.
pub(super) fn ignored_snapshot(before: &ServiceSpec, after: &ServiceSpec) -> Option<String> {
    if !writes_local_data(&before.task) || has_append_only_file(before) || !has_append_only_file(after) {
        return None;
    }
    Some(format!(
        "{} has --appendonly yes, so it ignores dump.rdb and starts empty, unless CONFIG SET appendonly yes has run \
         before; copy that file before any restart or rollback, because Redis overwrites it when it saves or stops",
        after.name
    ))
}

fn has_append_only_file(spec: &ServiceSpec) -> bool {
    let container = &spec.task.container;
    let words = [container.command.as_slice(), &container.args].concat();
    words.join(" ").contains("--appendonly yes")
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{Mount, MountKind, VolumeOptions};

    use super::*;
    use crate::releases::replaced_volumes::replaced_volumes;

    fn redis(args: &[&str]) -> ServiceSpec {
        let kind = MountKind::Volume {
            source: "keys".to_owned(),
            options: VolumeOptions::default(),
        };
        let mut spec = ServiceSpec::default();
        spec.task.container.mounts.push(Mount::new(kind, "/data"));
        spec.task.container.args = args.iter().map(|arg| (*arg).to_owned()).collect();
        spec
    }

    #[test]
    fn only_a_new_append_only_file_hides_stored_data() {
        let plain = redis(&[]);
        let with_file = redis(&["redis-server", "--appendonly", "yes"]);
        let in_shell = redis(&["sh", "-c", "redis-server --appendonly yes"]);
        assert_eq!(replaced_volumes(&plain, &with_file).len(), 1);
        assert!(ignored_snapshot(&plain, &in_shell).is_some());
        assert_eq!(ignored_snapshot(&with_file, &in_shell), None);
        assert_eq!(ignored_snapshot(&with_file, &plain), None);
        assert_eq!(ignored_snapshot(&ServiceSpec::default(), &with_file), None);
    }
}
