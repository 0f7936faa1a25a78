//! Records which optional parts of a service spec a client sent, so that the API can return the spec in the same form.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The API's names of the optional parts that a client sent, such as `UpdateConfig`. `None` if that is unknown, because
/// a release before format version 4 stored the spec.
///
/// A missing part means the same as its defaults, so all values of this type are equal: two specs that differ only in
/// their form are the same spec.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GivenParts(pub Option<BTreeSet<String>>);

impl GivenParts {
    pub(super) fn is_unknown(&self) -> bool {
        self.0.is_none()
    }
}

impl PartialEq for GivenParts {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
