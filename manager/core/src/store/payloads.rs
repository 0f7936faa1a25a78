//! Secrets and configs by identity and by name.

use std::sync::Arc;

use shoal_proto::model::{Labels, Payload, PayloadId, PayloadKind, PayloadSpec};

use super::shared::SharedMap;
use super::{Tables, folded};

/// The table of secrets and configs.
#[derive(Debug, Clone, Default)]
pub(super) struct Payloads {
    by_id: SharedMap<PayloadId, Arc<Payload>>,
    by_name: SharedMap<(PayloadKind, String), PayloadId>,
    /// Of all together.
    pub(super) bytes: usize,
}

impl Payloads {
    pub(super) fn get(&self, id: PayloadId) -> Option<&Arc<Payload>> {
        self.by_id.get(&id)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Payload>> {
        self.by_id.values()
    }

    pub(super) fn named(&self, kind: PayloadKind, name: &str) -> Option<&Arc<Payload>> {
        self.by_name.get(&(kind, folded(name))).and_then(|id| self.by_id.get(id))
    }

    /// Answers what was there before.
    pub(super) fn set(&mut self, id: PayloadId, payload: Option<Arc<Payload>>) -> Option<Arc<Payload>> {
        let before = match payload.clone() {
            Some(payload) => self.by_id.insert(id, payload),
            None => self.by_id.remove(&id),
        };
        if let Some(before) = &before {
            self.bytes -= size_of(&before.spec);
            self.by_name.release(&name_of(before), &id);
        }
        if let Some(payload) = &payload {
            self.bytes += size_of(&payload.spec);
            self.by_name.insert(name_of(payload), id);
        }
        before
    }
}

/// What a secret or config takes up.
fn size_of(spec: &PayloadSpec) -> usize {
    spec.data.len() + label_bytes(&spec.labels)
}

/// What labels take up.
pub(crate) fn label_bytes(labels: &Labels) -> usize {
    labels.iter().map(|(key, value)| key.len() + value.len()).sum()
}

fn name_of(payload: &Payload) -> (PayloadKind, String) {
    (payload.kind, folded(&payload.spec.name))
}

impl Tables {
    /// One secret or config.
    #[must_use]
    pub fn payload(&self, id: PayloadId) -> Option<&Arc<Payload>> {
        self.payloads.get(id)
    }

    /// All secrets and configs, in the order of their ids.
    pub fn payloads(&self) -> impl Iterator<Item = &Arc<Payload>> {
        self.payloads.all()
    }

    /// How much all secrets and configs hold together.
    #[must_use]
    pub fn payload_bytes(&self) -> usize {
        self.payloads.bytes
    }

    /// The secret or config of that name, letter case aside.
    #[must_use]
    pub fn payload_named(&self, kind: PayloadKind, name: &str) -> Option<&Arc<Payload>> {
        self.payloads.named(kind, name)
    }
}
