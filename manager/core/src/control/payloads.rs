//! Secrets and configs: made, changed, removed, and what the doors may see of them.
//!
//! What one holds never changes under the tasks that use it. Other content is another one that takes over the name: services
//! that are deployed anew find it there and are updated as they wish, and can go back. The earlier version has a name of its
//! own until nobody refers to it.

use shoal_proto::model::{
    ControlError, ControlReply, Meta, Payload, PayloadId, PayloadKind, PayloadSpec, SensitiveBytes, Version,
};

use super::find_payload;
use super::objects::{check_version, fresh};
use crate::ObjectKey;
use crate::admit::{
    PayloadChange, VERSION_OF, check_payload, check_payload_change, check_payload_removal, is_payload_outlived,
};
use crate::limits::PAYLOAD_NAME_LENGTH;
use crate::random::Random;
use crate::store::{Draft, Tables};

pub(super) fn create(
    draft: &mut Draft,
    random: &mut Random,
    kind: PayloadKind,
    mut spec: PayloadSpec,
) -> Result<ControlReply, ControlError> {
    spec.labels.remove(VERSION_OF);
    check_payload(draft.tables(), kind, &spec)?;
    Ok(ControlReply::PayloadCreated { payload: put(draft, random, kind, spec) })
}

fn put(draft: &mut Draft, random: &mut Random, kind: PayloadKind, spec: PayloadSpec) -> PayloadId {
    let id = fresh(random, |id: &PayloadId| draft.tables().payload(*id).is_none());
    let meta = Meta { created_at: draft.now(), ..Meta::default() };
    draft.put_payload(Payload { id, meta, kind, spec });
    id
}

pub(super) fn update(
    draft: &mut Draft,
    random: &mut Random,
    (kind, reference): (PayloadKind, &str),
    version: Version,
    mut spec: PayloadSpec,
) -> Result<ControlReply, ControlError> {
    let mut payload = Payload::clone(find_payload(draft.tables(), kind, reference)?);
    // It is the managers' to say.
    spec.labels.remove(VERSION_OF);
    spec.labels.extend(payload.spec.labels.get(VERSION_OF).map(|name| (VERSION_OF.to_owned(), name.clone())));
    check_version(draft, ObjectKey::Payload(payload.id), version)?;
    match check_payload_change(draft.tables(), &payload, &spec)? {
        PayloadChange::Labels => {
            payload.spec.labels = spec.labels;
            draft.put_payload(payload);
        }
        PayloadChange::Content => {
            payload.spec.name = name_of_version(draft.tables(), &payload);
            payload.spec.labels.insert(VERSION_OF.to_owned(), spec.name.clone());
            draft.put_payload(payload);
            spec.labels.remove(VERSION_OF);
            put(draft, random, kind, spec);
            forget_versions(draft);
        }
    }
    Ok(ControlReply::Done)
}

/// Such as `settings.17`, by the log's index at which it was made or relabelled last.
fn name_of_version(tables: &Tables, payload: &Payload) -> String {
    let free = |number: &u64| {
        let number = format!(".{number}");
        let stem = payload.spec.name.chars().take(PAYLOAD_NAME_LENGTH - number.len()).collect::<String>();
        let name = stem + &number;
        tables.payload_named(payload.kind, &name).is_none().then_some(name)
    };
    (payload.meta.version.0..).find_map(|number| free(&number)).unwrap_or_default()
}

/// Removes earlier versions to which nobody refers.
fn forget_versions(draft: &mut Draft) {
    let tables = draft.tables();
    let outlived = tables.payloads().filter(|payload| is_payload_outlived(tables, payload));
    let outlived: Vec<PayloadId> = outlived.map(|payload| payload.id).collect();
    outlived.into_iter().for_each(|id| draft.remove(ObjectKey::Payload(id)));
}

pub(super) fn remove(draft: &mut Draft, kind: PayloadKind, reference: &str) -> Result<ControlReply, ControlError> {
    let payload = find_payload(draft.tables(), kind, reference)?;
    check_payload_removal(draft.tables(), payload)?;
    let id = payload.id;
    draft.remove(ObjectKey::Payload(id));
    Ok(ControlReply::Done)
}

/// As the doors may see it: what a secret holds leaves the managers for tasks only.
pub(super) fn shown(payload: &Payload) -> Payload {
    let Payload { id, meta, kind, spec } = payload;
    let data = match kind {
        PayloadKind::Secret => SensitiveBytes::default(),
        PayloadKind::Config => spec.data.clone(),
    };
    let spec = PayloadSpec { data, ..spec.clone() };
    Payload { id: *id, meta: *meta, kind: *kind, spec }
}
