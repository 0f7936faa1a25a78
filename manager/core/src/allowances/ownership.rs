//! Decides which stack owns the name of a volume or of a removed service.
//!
//! Other objects name their stack in a label. For these two, the owner comes from the volume records, which last as
//! long as the data. The prefix `STACK_` only says which unused names a stack may take. To use any other name, a stack
//! needs an *allowance*: an exception that an administrator grants.
//!
//! A volume's name may be a template, such as `shop_data_{{.Task.Slot}}`. The allow-list turns it into a *pattern* by
//! writing `*` for each field that differs between tasks: `shop_data_*`.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{NodeId, VolumeRecord, VolumeUser};

use crate::store::Tables;

/// The stack of a service that uses, or once used, a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VolumeOwner<'a> {
    Stack(&'a str),
    /// The service is in no stack.
    NoStack,
    /// The service has been removed, and the record is too old to name its stack.
    Unknown,
}

impl<'a> VolumeOwner<'a> {
    pub(crate) fn of(tables: &'a Tables, user: &'a VolumeUser) -> Self {
        let stack = match (tables.service(user.service), &user.stack) {
            (Some(service), _) => service.spec.stack().unwrap_or_default(),
            (None, Some(recorded)) => recorded.as_str(),
            (None, None) => return Self::Unknown,
        };
        if stack.is_empty() {
            Self::NoStack
        } else {
            Self::Stack(stack)
        }
    }

    pub(crate) fn stack(self) -> Option<&'a str> {
        match self {
            Self::Stack(stack) => Some(stack),
            Self::NoStack | Self::Unknown => None,
        }
    }
}

/// What the `*` in a pattern can stand for.
#[derive(Debug, Clone, Copy)]
pub(super) enum Wildcard {
    AnyText,
    /// A slot number, the node's ID, or a task's random ID.
    SlotOrId,
}

impl Wildcard {
    /// Returns whether a new task on `node` could expand the wildcard to the beginning of `text`.
    fn can_begin(self, text: &str, node: NodeId) -> bool {
        match self {
            Self::AnyText => true,
            Self::SlotOrId => {
                text.starts_with(|first: char| first.is_ascii_digit()) || text.starts_with(&node.to_string())
            }
        }
    }
}

/// Returns whether the stack may mount a volume without an allowance. If `name` is a pattern, that must also hold for
/// every recorded volume to which it can expand.
pub(super) fn may_use_volume(tables: &Tables, stack: &str, name: &str, wildcard: Wildcard) -> bool {
    let may_use_exact = |name: &str| may_use(tables, stack, name, tables.named_volume_records(name));
    let Some((fixed_start, _)) = name.split_once('*') else {
        return may_use_exact(name);
    };
    let fixed_end = name.rsplit('*').next().unwrap_or_default();
    let matching: Vec<&Arc<VolumeRecord>> = tables
        .volume_records()
        .filter(|record| record.name.starts_with(fixed_start) && record.name.ends_with(fixed_end))
        .collect();
    let expansions: BTreeSet<&str> = matching
        .iter()
        .filter(|record| wildcard.can_begin(&record.name[fixed_start.len()..], record.node))
        .map(|record| record.name.as_str())
        .collect();
    let may_use_pattern = may_use(tables, stack, name, matching.iter().copied());
    may_use_pattern && expansions.into_iter().all(may_use_exact)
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
    let owners: Vec<VolumeOwner<'_>> = users.map(|user| VolumeOwner::of(tables, user)).collect();
    if owners.contains(&VolumeOwner::Stack(stack)) {
        // The stack has used the name before. If the name lacks its prefix, that was under an allowance, which may have
        // been withdrawn since, so the use does not make the stack an owner.
        return has_prefix(stack, name);
    }
    let has_no_known_owner = owners.is_empty() || owners.contains(&VolumeOwner::Unknown);
    has_no_known_owner && may_take_name(tables, stack, name)
}

/// Returns whether the name begins with `STACK_`.
fn has_prefix(stack: &str, name: &str) -> bool {
    without_prefix(stack, name).is_some()
}

fn without_prefix<'a>(stack: &str, name: &'a str) -> Option<&'a str> {
    name.strip_prefix(stack)?.strip_prefix('_')
}

/// Returns whether a name begins with `STACK_`, and not with the prefix of a stack that has a longer name. `name` may
/// be a pattern.
pub(super) fn may_take_name(tables: &Tables, stack: &str, name: &str) -> bool {
    let Some(rest) = without_prefix(stack, name) else {
        return false;
    };
    // A stack with a longer name, such as `shop_eu` for `shop`, can only claim a name with a second underscore.
    if !rest.contains('_') {
        return true;
    }
    let stacks_in_roles = tables
        .users()
        .flat_map(|user| user.rights.roles.keys())
        .map(String::as_str);
    let stacks = tables
        .services()
        .filter_map(|service| service.spec.stack())
        .chain(stacks_in_roles);
    let mut longer_stacks = stacks.filter(|other| other.len() > stack.len());
    !longer_stacks.any(|other| could_have_prefix(other, name))
}

/// Returns whether a name, or some expansion of a pattern, begins with `STACK_`. Ignores case.
fn could_have_prefix(stack: &str, name: &str) -> bool {
    let prefix = stack.to_ascii_lowercase() + "_";
    let name = name.to_ascii_lowercase();
    // For example, `shop_*_data` can expand to a name that begins with `shop_eu_`.
    let wildcard_can_complete_prefix = name
        .split_once('*')
        .is_some_and(|(fixed_start, _)| prefix.starts_with(fixed_start));
    name.starts_with(&prefix) || wildcard_can_complete_prefix
}
