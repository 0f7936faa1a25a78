//! Decides which stack owns the name of a volume or of a removed service.
//!
//! Other objects name their stack in a label. For these two, the owner comes from the volume records, which last as
//! long as the data. The prefix `STACK_` only says which unused names a stack may take. To use any other name, a stack
//! needs an *allowance*: an exception that an administrator grants.

use std::sync::Arc;

use shoal_proto::model::{VolumeRecord, VolumeUser};

use crate::store::Tables;

/// Returns the stack of the service that uses a volume: `Some("")` if the service is in no stack, and `None` if it has
/// been removed and its stack was never recorded.
pub(crate) fn stack_of_user<'a>(tables: &'a Tables, user: &'a VolumeUser) -> Option<&'a str> {
    match tables.service(user.service) {
        Some(service) => Some(service.spec.stack().unwrap_or_default()),
        None => user.stack.as_deref(),
    }
}

/// Returns whether the stack may mount a volume without an allowance. A `*` in the name stands for unknown text.
pub(super) fn may_use_volume(tables: &Tables, stack: &str, name: &str) -> bool {
    let Some((start, _)) = name.split_once('*') else {
        return may_use(tables, stack, name, tables.named_volume_records(name));
    };
    let end = name.rsplit('*').next().unwrap_or_default();
    let matching = tables
        .volume_records()
        .filter(|record| record.name.starts_with(start) && record.name.ends_with(end));
    may_use(tables, stack, name, matching)
}

/// Returns whether the stack may create a service with this name. The service would inherit the data of any earlier
/// service with the same name, so that data must not belong to another stack.
pub(super) fn may_name_service(tables: &Tables, stack: &str, name: &str) -> bool {
    may_use(tables, stack, name, tables.service_volume_records(name))
}

/// Returns whether the stack may use a name, given the volume records that already have it.
fn may_use<'a>(
    tables: &'a Tables,
    stack: &str,
    name: &str,
    records: impl Iterator<Item = &'a Arc<VolumeRecord>>,
) -> bool {
    let users = records.filter_map(|record| record.user.as_ref());
    let owners: Vec<Option<&str>> = users.map(|user| stack_of_user(tables, user)).collect();
    if owners.contains(&Some(stack)) {
        // The stack has used the name before. If the name lacks its prefix, that was under an allowance, which may have
        // been withdrawn since, so the use does not make the stack an owner.
        return without_prefix(stack, name).is_some();
    }
    let has_no_known_owner = owners.is_empty() || owners.contains(&None);
    has_no_known_owner && may_take_name(tables, stack, name)
}

fn without_prefix<'a>(stack: &str, name: &'a str) -> Option<&'a str> {
    name.strip_prefix(stack)?.strip_prefix('_')
}

/// Returns whether a name begins with `STACK_`, and not with the prefix of a stack that has a longer name. A `*` in it
/// stands for unknown text.
pub(super) fn may_take_name(tables: &Tables, stack: &str, name: &str) -> bool {
    let Some(rest) = without_prefix(stack, name) else {
        return false;
    };
    // A stack with a longer name, such as `shop_eu` for `shop`, can only claim a name with a second underscore.
    if !rest.contains('_') {
        return true;
    }
    let name = name.to_ascii_lowercase();
    let claims = |other: &str| {
        let prefix = other.to_ascii_lowercase() + "_";
        name.starts_with(&prefix) || name.split_once('*').is_some_and(|(known, _)| prefix.starts_with(known))
    };
    let stacks_in_roles = tables
        .users()
        .flat_map(|user| user.rights.roles.keys())
        .map(String::as_str);
    let mut stacks = tables
        .services()
        .filter_map(|service| service.spec.stack())
        .chain(stacks_in_roles);
    !stacks.any(|other| other.len() > stack.len() && claims(other))
}
