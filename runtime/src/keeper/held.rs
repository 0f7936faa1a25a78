//! Descriptors that the keeper holds for a container, so that sockets which the container depends on outlive the
//! daemon. The keeper never reads or polls them, and its children close them with all of its other descriptors.

use std::os::fd::OwnedFd;

use crate::failure::Failure;
use crate::keeper::clients::ReplyTo;
use crate::keeper::container::Container;
use crate::keeper::run::Keeper;
use crate::keeper::start::system_failure;
use crate::limits::{HELD_DESCRIPTORS_MAX, HELD_NAME_BYTES_MAX};
use crate::spec::ContainerId;
use crate::wire::Response;

impl Keeper {
    /// Holds a descriptor until the container exits, replacing any of the same name.
    pub(super) fn hold(&mut self, reply: ReplyTo, id: &ContainerId, name: String, descriptor: Option<OwnedFd>) {
        let outcome = self.live_container(id).and_then(|container| {
            let held = &mut container.streams.held;
            let invalid = |remedy| Failure::Invalid {
                field: "held descriptor".to_owned(),
                value: name.chars().take(64).collect(),
                remedy,
            };
            let descriptor = descriptor.ok_or_else(|| invalid("the request carries no descriptor".to_owned()))?;
            if name.len() > HELD_NAME_BYTES_MAX {
                return Err(invalid(format!("use a name of at most {HELD_NAME_BYTES_MAX} bytes")));
            }
            if held.len() >= HELD_DESCRIPTORS_MAX && !held.contains_key(&name) {
                return Err(Failure::Full {
                    what: format!("held descriptors of {id}"),
                    held: held.len(),
                });
            }
            held.insert(name, descriptor);
            Ok(())
        });
        self.send_result(reply, outcome);
    }

    /// Responds with duplicates of a container's held descriptors.
    pub(super) fn send_held(&mut self, reply: ReplyTo, id: &ContainerId) {
        let outcome = self.live_container(id).and_then(|container| {
            let held = &container.streams.held;
            let copies: Result<Vec<_>, _> = held.values().map(OwnedFd::try_clone).collect();
            Ok((
                held.keys().cloned().collect(),
                copies.map_err(system_failure("duplicate a held descriptor"))?,
            ))
        });
        match outcome {
            Ok((names, copies)) => self.send_response(reply, &Response::Held { names }, copies),
            Err(failure) => self.send_failure(reply, failure),
        }
    }

    /// Finds a container that has not exited.
    fn live_container(&mut self, id: &ContainerId) -> Result<&mut Container, Failure> {
        let container = self.serials.get(id).and_then(|serial| self.containers.get_mut(serial));
        let live = container
            .map(|container| &mut **container)
            .filter(|container| container.process.is_some());
        live.ok_or_else(|| Failure::NotFound { id: id.clone() })
    }
}
