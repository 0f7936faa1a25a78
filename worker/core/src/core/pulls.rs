//! What comes of pulls, told to the tasks that wait for them.

use super::WorkerCore;
use crate::task::ImageFact;
use crate::turn::Turn;
use crate::{Failure, PullId};

impl WorkerCore {
    pub(super) fn image_comes(&mut self, pull: PullId, progress: &str) {
        for id in self.images.waiting(pull) {
            if let Some(machine) = self.tasks.get_mut(&id) {
                machine.status.message = format!("preparing: {progress}");
                self.outbox.changed(id);
            }
        }
    }

    pub(super) fn image_ready(&mut self, pull: PullId, image: &str, turn: &mut Turn) {
        for id in self.images.ended(pull) {
            if let Some(machine) = self.tasks.get_mut(&id) {
                // Failures stay counted: what failed before may be what comes next.
                machine.image = ImageFact::Ready(image.to_owned());
                turn.touched.insert(id);
            }
        }
    }

    pub(super) fn image_failed(&mut self, pull: PullId, failure: &Failure, turn: &mut Turn) {
        for id in self.images.ended(pull) {
            if let Some(machine) = self.tasks.get_mut(&id) {
                machine.image = ImageFact::Unknown;
                machine.note_failure(failure, turn.now, &self.config.limits);
                self.outbox.changed(id);
                turn.touched.insert(id);
            }
        }
    }
}
