//! Validation of cluster volumes.

use shoal_proto::model::{ControlError, ControlErrorKind, SecretOrConfigKind, Volume, VolumeSpec};
use shoal_syntax::human::byte_size;

use super::Problems;
use crate::limits::{VOLUME_NAME_LENGTH, VOLUME_SECRET_BYTES, VOLUMES_MAX};
use crate::store::Tables;

/// Validates the spec of a new volume.
pub(crate) fn check_volume(tables: &Tables, spec: &VolumeSpec) -> Result<(), ControlError> {
    let mut problems = Problems::default();
    if !spec.group.is_empty() {
        check_name("group", &spec.group, &mut problems);
    }
    check_name("name", &spec.name, &mut problems);
    problems.add_if(matches!(spec.driver.as_str(), "" | "local"), || {
        "driver must be specified: use a managed CSI plugin, or one passed to the daemons with --csi-plugin".to_owned()
    });
    let required = spec.required_bytes;
    let limit = spec.limit_bytes;
    let exceeds_limit = limit != 0 && limit < required;
    problems.add_if(required < 0 || exceeds_limit, || {
        format!(
            "a capacity of {required} to {limit} bytes is invalid: the required size must be between 0 and the limit"
        )
    });
    let mut bytes = 0;
    for name in spec.secrets.values() {
        match tables
            .secret_or_config_named(SecretOrConfigKind::Secret, name)
            .filter(|secret| secret.spec.driver.is_none())
        {
            Some(secret) => bytes += secret.spec.data.len(),
            None => problems.add(format!("secret {name} not found: create it first, without a driver")),
        }
    }
    problems.add_if(bytes > VOLUME_SECRET_BYTES, || {
        let limit = byte_size(VOLUME_SECRET_BYTES);
        format!(
            "the volume's secrets total {}: plugins accept at most {limit}",
            byte_size(bytes)
        )
    });
    problems.add_if(tables.volumes().count() >= VOLUMES_MAX, || {
        format!("the swarm has reached its limit of {VOLUMES_MAX} cluster volumes: remove some")
    });
    problems.check_size("volume", spec, "shorten its options and labels");
    problems.into_result()?;
    let Some(other) = tables.volumes_by_source(&spec.name).next() else {
        return Ok(());
    };
    let remedy = if other.removed {
        "wait until its plugin has deleted it"
    } else {
        "choose another name"
    };
    Err(ControlError::new(
        ControlErrorKind::Conflict,
        format!("volume {} already exists: {remedy}", spec.name),
    ))
}

/// Checks the name of a volume or of a volume group. `field` says which, for the message.
fn check_name(field: &str, text: &str, problems: &mut Problems) {
    let is_plain = text
        .chars()
        .all(|char| char.is_ascii_alphanumeric() || "_.-".contains(char));
    let is_valid = is_plain && (1..=VOLUME_NAME_LENGTH).contains(&text.len());
    problems.add_if(!is_valid, || {
        format!("{field} '{text}' is invalid: use 1 to {VOLUME_NAME_LENGTH} letters, digits, '_', '.' and '-'")
    });
}

/// Checks that no task uses the volume, so that its plugin may delete it.
pub(crate) fn check_volume_removal(tables: &Tables, volume: &Volume) -> Result<(), ControlError> {
    let Some(task) = volume.users.keys().find_map(|task| tables.task(*task)) else {
        return Ok(());
    };
    let name = &volume.spec.name;
    let task = task.name();
    let text = format!(
        "volume {name} is still in use by task {task}: remove its service, or run volume update --availability drain {name}"
    );
    Err(ControlError::new(ControlErrorKind::FailedPrecondition, text))
}
