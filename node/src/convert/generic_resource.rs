//! Converts generic resources. Docker represents them as a list with one entry per named unit.

use shoal_api::types;
use shoal_proto::model::{GenericAmount, GenericResources, Resources};

use super::validation::ValidationError;

/// Converts a service's generic reservations. The result has only `generic`, a count for each kind, and
/// `named_generic`, the units that are reserved by name.
pub(super) fn reserved_generic(list: Vec<types::GenericResource>) -> Result<Resources, ValidationError> {
    const FIELD: &str = "TaskTemplate.Resources.Reservations.GenericResources";
    let mut reserved = Resources::default();
    for resource in list {
        if let Some(types::DiscreteGenericResource { kind, value }) = resource.discrete_resource_spec {
            let count = u64::try_from(value)
                .map_err(|_| ValidationError::new(FIELD, format!("{kind}={value}"), "it cannot be negative"))?;
            let total = reserved.generic.entry(kind).or_default();
            *total = total.saturating_add(count);
        }
        if let Some(types::NamedGenericResource { kind, value }) = resource.named_resource_spec {
            reserved.named_generic.entry(kind).or_default().insert(value);
        }
    }
    Ok(reserved)
}

/// Converts a service's reservations to their API form.
pub(super) fn api_reserved_generic(resources: &Resources) -> Vec<types::GenericResource> {
    let counted = resources.generic.iter().map(|(kind, count)| discrete(kind, *count));
    let units = resources
        .named_generic
        .iter()
        .flat_map(|(kind, names)| names.iter().map(move |name| named(kind, name)));
    counted.chain(units).collect()
}

/// Builds an entry for `count` interchangeable units.
fn discrete(kind: &str, count: u64) -> types::GenericResource {
    let value = i64::try_from(count).unwrap_or(i64::MAX);
    let spec = types::DiscreteGenericResource {
        kind: kind.to_owned(),
        value,
    };
    types::GenericResource {
        discrete_resource_spec: Some(spec),
        ..types::GenericResource::default()
    }
}

fn named(kind: &str, name: &str) -> types::GenericResource {
    let spec = types::NamedGenericResource {
        kind: kind.to_owned(),
        value: name.to_owned(),
    };
    types::GenericResource {
        named_resource_spec: Some(spec),
        ..types::GenericResource::default()
    }
}

/// Converts a node's or a task's generic resources to their API form.
#[must_use]
pub fn api_generic_resources(resources: &GenericResources) -> Vec<types::GenericResource> {
    let of_kind = |(kind, amount): (&String, &GenericAmount)| match amount {
        GenericAmount::Count(count) => vec![discrete(kind, *count)],
        GenericAmount::Names(names) => names.iter().map(|name| named(kind, name)).collect(),
    };
    resources.iter().flat_map(of_kind).collect()
}
