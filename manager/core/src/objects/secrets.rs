//! Creates, updates, removes and redacts secrets and configs.
//!
//! The content of an object never changes while tasks use it. Updating the content creates a new object that takes over
//! the name. Redeployed services resolve the name to the new object, update according to their update policy, and can
//! roll back. The old version is kept under a versioned name until nothing refers to it.

use shoal_proto::model::{
    ControlError, ControlReply, Meta, STACK_LABEL, SecretOrConfig, SecretOrConfigId, SecretOrConfigKind,
    SecretOrConfigSpec, SensitiveBytes, ServiceSpec, Version,
};
use shoal_syntax::label::VERSION_OF;

use super::{check_version, unused_id};
use crate::ObjectKey;
use crate::admission::{
    SecretOrConfigChange, check_all_certificates, check_secret_or_config, check_secret_or_config_change,
    check_secret_or_config_removal, is_unused_old_version,
};
use crate::limits::SECRET_OR_CONFIG_NAME_LENGTH;
use crate::lookup::find_secret_or_config;
use crate::random::Random;
use crate::store::{PendingState, Tables};

/// Applies `change`, unless it would give a route an unsuitable certificate. If any route has certificates, the change
/// is first tried on a copy of the state. Releases call the `_unguarded` functions and check for themselves, because
/// they can change the routes too.
fn guarding_routes(
    pending_state: &mut PendingState,
    random: &mut Random,
    change: impl Fn(&mut PendingState, &mut Random) -> Result<ControlReply, ControlError>,
) -> Result<ControlReply, ControlError> {
    if pending_state
        .tables()
        .routed_services()
        .any(|(_, routes)| routes.has_certificates())
    {
        let mut copy = pending_state.fork();
        change(&mut copy, &mut random.clone())?;
        check_all_certificates(pending_state.tables(), copy.tables(), copy.now())?;
    }
    change(pending_state, random)
}

pub(crate) fn create(
    pending_state: &mut PendingState,
    random: &mut Random,
    kind: SecretOrConfigKind,
    spec: SecretOrConfigSpec,
) -> Result<ControlReply, ControlError> {
    guarding_routes(pending_state, random, |state, random| {
        create_unguarded(state, random, kind, spec.clone())
    })
}

pub(crate) fn update(
    pending_state: &mut PendingState,
    random: &mut Random,
    kind: SecretOrConfigKind,
    reference: &str,
    version: Version,
    spec: SecretOrConfigSpec,
) -> Result<ControlReply, ControlError> {
    guarding_routes(pending_state, random, |state, random| {
        let earlier = find_secret_or_config(state.tables(), kind, reference)?.id;
        let reply = update_unguarded(state, random, kind, reference, version, spec.clone())?;
        if let Some(object) = state.tables().secret_or_config_named(kind, &spec.name)
            && object.id != earlier
            && object.spec.labels.contains_key(STACK_LABEL)
        {
            state.change(object.id, |object| object.is_manual = true);
        }
        Ok(reply)
    })
}

pub(crate) fn create_unguarded(
    pending_state: &mut PendingState,
    random: &mut Random,
    kind: SecretOrConfigKind,
    mut spec: SecretOrConfigSpec,
) -> Result<ControlReply, ControlError> {
    spec.labels.remove(VERSION_OF);
    check_secret_or_config(pending_state.tables(), kind, &spec)?;
    Ok(ControlReply::SecretOrConfigCreated {
        id: put(pending_state, random, kind, spec),
    })
}

fn put(
    pending_state: &mut PendingState,
    random: &mut Random,
    kind: SecretOrConfigKind,
    spec: SecretOrConfigSpec,
) -> SecretOrConfigId {
    let id = unused_id(random, |id: &SecretOrConfigId| {
        pending_state.tables().secret_or_config(*id).is_none()
    });
    let meta = Meta {
        created_at: pending_state.now(),
        ..Meta::default()
    };
    pending_state.put(SecretOrConfig {
        id,
        meta,
        kind,
        spec,
        is_manual: false,
    });
    id
}

pub(crate) fn update_unguarded(
    pending_state: &mut PendingState,
    random: &mut Random,
    kind: SecretOrConfigKind,
    reference: &str,
    version: Version,
    mut spec: SecretOrConfigSpec,
) -> Result<ControlReply, ControlError> {
    let mut object = SecretOrConfig::clone(find_secret_or_config(pending_state.tables(), kind, reference)?);
    // Only managers may set this label, so replace the client's value with the stored one.
    spec.labels.remove(VERSION_OF);
    if let Some(name) = object.spec.labels.get(VERSION_OF) {
        spec.labels.insert(VERSION_OF.to_owned(), name.clone());
    }
    check_version(pending_state, ObjectKey::SecretOrConfig(object.id), version)?;
    match check_secret_or_config_change(pending_state.tables(), &object, &spec)? {
        SecretOrConfigChange::Labels => {
            object.spec.labels = spec.labels;
            pending_state.put(object);
        }
        SecretOrConfigChange::Content => {
            retire(pending_state, object);
            spec.labels.remove(VERSION_OF);
            put(pending_state, random, kind, spec);
            remove_unused_versions(pending_state);
        }
    }
    Ok(ControlReply::Done)
}

/// Frees an object's name for another version. The object gets a versioned name, and `VERSION_OF` records its former
/// one.
fn retire(pending_state: &mut PendingState, mut object: SecretOrConfig) {
    let versioned = versioned_name(pending_state.tables(), &object);
    let name = std::mem::replace(&mut object.spec.name, versioned);
    object.spec.labels.insert(VERSION_OF.to_owned(), name);
    pending_state.put(object);
}

/// Makes the superseded versions that `spec` uses current again, if they belong to its stack. Each gets its former name
/// back, and the version that has that name now is retired.
pub(crate) fn reinstate(pending_state: &mut PendingState, spec: &ServiceSpec) {
    for reference in &spec.task.container.secrets_and_configs {
        let Some(object) = pending_state.tables().secret_or_config(reference.id) else {
            continue;
        };
        let mut object = SecretOrConfig::clone(object);
        if object.spec.labels.get(STACK_LABEL) == spec.labels.get(STACK_LABEL)
            && let Some(name) = object.spec.labels.remove(VERSION_OF)
        {
            if let Some(newer) = pending_state
                .tables()
                .secret_or_config_named(object.kind, &name)
                .cloned()
            {
                retire(pending_state, SecretOrConfig::clone(&newer));
            }
            object.spec.name = name;
            pending_state.put(object);
        }
    }
}

/// Returns a free name for a superseded version, such as `settings.17`. The suffix is the log index at which it was
/// created or last relabelled.
fn versioned_name(tables: &Tables, object: &SecretOrConfig) -> String {
    let name_if_free = |number: u64| {
        let number = format!(".{number}");
        let stem = object
            .spec
            .name
            .chars()
            .take(SECRET_OR_CONFIG_NAME_LENGTH - number.len())
            .collect::<String>();
        let name = stem + &number;
        tables
            .secret_or_config_named(object.kind, &name)
            .is_none()
            .then_some(name)
    };
    (object.meta.version.0..).find_map(name_if_free).unwrap_or_default()
}

/// Removes superseded versions that nothing refers to.
pub(crate) fn remove_unused_versions(pending_state: &mut PendingState) {
    let tables = pending_state.tables();
    let unused = tables
        .secrets_and_configs()
        .filter(|object| is_unused_old_version(tables, object));
    let unused: Vec<SecretOrConfigId> = unused.map(|object| object.id).collect();
    for id in unused {
        pending_state.remove(ObjectKey::SecretOrConfig(id));
    }
}

pub(crate) fn remove(
    pending_state: &mut PendingState,
    kind: SecretOrConfigKind,
    reference: &str,
) -> Result<ControlReply, ControlError> {
    let object = find_secret_or_config(pending_state.tables(), kind, reference)?;
    check_secret_or_config_removal(pending_state.tables(), object)?;
    let id = object.id;
    pending_state.remove(ObjectKey::SecretOrConfig(id));
    Ok(ControlReply::Done)
}

/// Returns a copy that is safe for the API. Secret data leaves the managers only for tasks.
pub(crate) fn redacted(object: &SecretOrConfig) -> SecretOrConfig {
    let SecretOrConfig {
        id,
        meta,
        kind,
        spec,
        is_manual,
    } = object;
    let data = match kind {
        SecretOrConfigKind::Secret => SensitiveBytes::default(),
        SecretOrConfigKind::Config => spec.data.clone(),
    };
    let spec = SecretOrConfigSpec { data, ..spec.clone() };
    SecretOrConfig {
        id: *id,
        meta: *meta,
        kind: *kind,
        spec,
        is_manual: *is_manual,
    }
}
