//! Converts generic resources. Docker represents them as a list with one entry per named unit.

use std::collections::BTreeMap;

use shoal_api::types;
use shoal_proto::model::{GenericAmount, GenericResources};

use super::validation::ValidationError;

/// Converts a service's reservations to a count per kind. A service cannot choose specific named units.
pub(super) fn reserved_generic(list: Vec<types::GenericResource>) -> Result<BTreeMap<String, u64>, ValidationError> {
    const FIELD: &str = "TaskTemplate.Resources.Reservations.GenericResources";
    let mut reserved = BTreeMap::new();
    for one in list {
        let Some(types::DiscreteGenericResource { kind, value }) = one.discrete_resource_spec else { continue };
        let count = u64::try_from(value)
            .map_err(|_| ValidationError::new(FIELD, format!("{kind}={value}"), "it cannot be negative"))?;
        *reserved.entry(kind).or_default() += count;
    }
    Ok(reserved)
}

/// Builds an entry for `count` interchangeable units.
pub(super) fn discrete(kind: &str, count: u64) -> types::GenericResource {
    let value = i64::try_from(count).unwrap_or(i64::MAX);
    let spec = types::DiscreteGenericResource { kind: kind.to_owned(), value };
    types::GenericResource { discrete_resource_spec: Some(spec), ..types::GenericResource::default() }
}

/// Converts a node's or a task's generic resources to their API form.
#[must_use]
pub fn api_generic_resources(resources: &GenericResources) -> Vec<types::GenericResource> {
    let named = |kind: &str, name: &String| {
        let spec = types::NamedGenericResource { kind: kind.to_owned(), value: name.clone() };
        types::GenericResource { named_resource_spec: Some(spec), ..types::GenericResource::default() }
    };
    let of_kind = |(kind, amount): (&String, &GenericAmount)| match amount {
        GenericAmount::Count(count) => vec![discrete(kind, *count)],
        GenericAmount::Names(names) => names.iter().map(|name| named(kind, name)).collect(),
    };
    resources.iter().flat_map(of_kind).collect()
}
