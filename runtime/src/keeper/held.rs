//! Descriptors that the keeper holds for a container, so that sockets which the container depends on outlive the
//! daemon. The keeper never reads or polls them, and its children close them with all of its other descriptors.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use crate::failure::Failure;
use crate::keeper::error::system_failure;
use crate::limits::{ECHOED_CHARS_MAX, HELD_DESCRIPTORS_MAX, HELD_NAME_BYTES_MAX};
use crate::spec::ContainerId;
use crate::sys;

/// The named descriptors of one container.
#[derive(Debug, Default)]
pub(super) struct HeldDescriptors {
    by_name: BTreeMap<String, OwnedFd>,
}

impl HeldDescriptors {
    /// Holds the descriptor of a request for the container `id`, replacing any of the same name.
    pub(super) fn hold(&mut self, id: &ContainerId, name: String, descriptor: Option<OwnedFd>) -> Result<(), Failure> {
        let invalid = |remedy| Failure::Invalid {
            field: "held descriptor".to_owned(),
            value: name.chars().take(ECHOED_CHARS_MAX).collect(),
            remedy,
        };
        let Some(descriptor) = descriptor else {
            return Err(invalid("the request carries no descriptor".to_owned()));
        };
        if name.len() > HELD_NAME_BYTES_MAX {
            return Err(invalid(format!("use a name of at most {HELD_NAME_BYTES_MAX} bytes")));
        }
        if self.by_name.len() >= HELD_DESCRIPTORS_MAX && !self.by_name.contains_key(&name) {
            return Err(Failure::Full {
                what: format!("held descriptors of {id}"),
                held: self.by_name.len(),
            });
        }
        self.by_name.insert(name, descriptor);
        Ok(())
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.by_name.keys().cloned().collect()
    }

    /// Duplicates the descriptors, in the order of [`Self::names`].
    pub(super) fn duplicates(&self) -> Result<Vec<OwnedFd>, Failure> {
        let duplicates: io::Result<Vec<_>> = self.by_name.values().map(OwnedFd::try_clone).collect();
        duplicates.map_err(system_failure("duplicate a held descriptor"))
    }

    pub(super) fn close_all(&mut self) {
        self.by_name.clear();
    }

    /// Returns the descriptors' numbers, for the keeper's next program.
    pub(super) fn handover(&self) -> BTreeMap<String, RawFd> {
        let held = self.by_name.iter();
        held.map(|(name, descriptor)| (name.clone(), descriptor.as_raw_fd()))
            .collect()
    }

    /// Takes ownership of the descriptors that the keeper's previous program held.
    pub(super) fn resume(&mut self, numbers: &BTreeMap<String, RawFd>) -> io::Result<()> {
        for (name, number) in numbers {
            self.by_name.insert(name.clone(), sys::inherit_descriptor(*number)?);
        }
        Ok(())
    }
}
