//! Serves `buildx du` and `buildx prune` from the image store's build cache, and parses their filters.

use shoal_image::{CacheEntry, CacheKind, CachePrune, ImageStore};
use tonic::Status;

use super::wire::control::{PruneRequest, Timestamp, UsageRecord};
use super::wire::now_unix_nanos;

pub(super) async fn usage(images: &ImageStore, filters: &[String]) -> Result<Vec<UsageRecord>, Status> {
    let filter = Filter::parse(filters)?;
    let entries = images
        .cache_entries()
        .await
        .map_err(|error| Status::unknown(error.to_string()))?;
    Ok(entries
        .into_iter()
        .filter(|entry| filter.matches(entry))
        .map(record)
        .collect())
}

/// Returns the removed cache records.
pub(super) async fn prune(images: &ImageStore, request: PruneRequest) -> Result<Vec<UsageRecord>, Status> {
    let filter = Filter::parse(&request.filters)?;
    let bytes = |value: i64| {
        u64::try_from(value).map_err(|_| Status::unknown(format!("invalid size {value}: it must not be negative")))
    };
    let has_age_limit = request.unused_for_nanos != 0;
    let options = CachePrune {
        all: request.all,
        unused_since: has_age_limit.then(|| now_unix_nanos().saturating_sub(request.unused_for_nanos)),
        reserved_space: bytes(request.reserved_space)?,
        max_used_space: bytes(request.max_used_space)?,
        min_free_space: bytes(request.min_free_space)?,
    };
    let removed = images.prune_cache(options, move |entry| filter.matches(entry)).await;
    Ok(removed
        .map_err(|error| Status::unknown(error.to_string()))?
        .into_iter()
        .map(record)
        .collect())
}

fn record(entry: CacheEntry) -> UsageRecord {
    UsageRecord {
        id: entry.id,
        mutable: !matches!(entry.kind, CacheKind::Step),
        in_use: entry.in_use,
        size: entry.size.cast_signed(),
        created: Some(Timestamp::from_unix_nanos(entry.created)),
        last_used: Some(Timestamp::from_unix_nanos(entry.last_used)),
        usage_count: entry.usage_count.cast_signed(),
        description: entry.description,
        kind: entry.kind.as_str().to_owned(),
        shared: entry.shared,
    }
}

/// A list of alternatives. An entry matches if all conditions of any alternative hold, or if there is no alternative.
#[derive(Debug)]
struct Filter(Vec<Vec<Condition>>);

#[derive(Debug, PartialEq, Eq)]
struct Condition {
    field: String,
    value: String,
    is_negated: bool,
}

impl Filter {
    fn parse(filters: &[String]) -> Result<Self, Status> {
        let conditions = |text: &String| text.split(',').filter(|part| !part.is_empty()).map(condition).collect();
        filters.iter().map(conditions).collect::<Result<_, _>>().map(Self)
    }

    fn matches(&self, entry: &CacheEntry) -> bool {
        let holds = |condition: &Condition| entry.matches(&condition.field, &condition.value) != condition.is_negated;
        self.0.is_empty() || self.0.iter().any(|conditions| conditions.iter().all(holds))
    }
}

/// Parses `FIELD==VALUE`, `FIELD!=VALUE`, or `id~=PART`, which is how buildx sends `--filter id=PART`.
fn condition(text: &str) -> Result<Condition, Status> {
    const FIELDS: [&str; 7] = ["id", "parent", "type", "description", "inuse", "shared", "private"];
    let invalid = || {
        let fields = FIELDS.join(", ");
        Status::unknown(format!(
            "invalid filter {text:?}: use FIELD=VALUE or FIELD!=VALUE with one of {fields}"
        ))
    };
    // The split is at the operator's first `=`, so its other character stays on the left or on the right.
    let (left, right) = text.split_once('=').ok_or_else(invalid)?;
    let is_id_part = left == "id~" && right.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let (field, value) = if is_id_part {
        ("id", right)
    } else if let Some(field) = left.strip_suffix('!') {
        (field, right)
    } else {
        (left, right.strip_prefix('=').ok_or_else(invalid)?)
    };
    if !FIELDS.contains(&field) {
        return Err(invalid());
    }
    Ok(Condition {
        field: field.to_owned(),
        value: value.to_owned(),
        is_negated: left.ends_with('!'),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(filter: &str) -> Result<bool, Status> {
        let entry = CacheEntry {
            id: "abc123".into(),
            parent: None,
            kind: CacheKind::Context,
            description: "build context".into(),
            in_use: false,
            shared: false,
            size: 1,
            created: 0,
            last_used: 0,
            usage_count: 1,
        };
        Ok(Filter::parse(&[filter.to_owned()])?.matches(&entry))
    }

    #[test]
    fn all_conditions_must_hold() {
        for filter in ["", "id~=bc1", "type==source.local", "type!=regular,id~=abc"] {
            assert!(matches(filter).unwrap(), "{filter}");
        }
        for filter in [
            "id~=d",
            "type==regular",
            "type!=source.local",
            "type==source.local,id~=d",
        ] {
            assert!(!matches(filter).unwrap(), "{filter}");
        }
    }

    #[test]
    fn a_filter_that_cannot_be_applied_is_refused() {
        for filter in ["label==a", "label!=a", "description~=.*", "id~=^a", "type"] {
            assert!(matches(filter).is_err(), "{filter}");
        }
    }
}
