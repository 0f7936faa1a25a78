//! Passes the progress and the results of pulls to the tasks that wait for them.

use super::WorkerCore;
use crate::outputs::Outputs;
use crate::task::ImageStatus;
use crate::{Failure, PullId};

impl WorkerCore {
    pub(super) fn image_progress(&mut self, pull: PullId, progress: &str) {
        for id in self.images.waiting(pull) {
            if let Some(machine) = self.tasks.get_mut(&id) {
                machine.status.message = format!("preparing: {progress}");
                self.outbox.changed(id);
            }
        }
    }

    pub(super) fn image_ready(&mut self, pull: PullId, image: &str, out: &mut Outputs) {
        for id in self.images.finish(pull) {
            if let Some(machine) = self.tasks.get_mut(&id) {
                // Keep the failure count, because the step that failed before may be the next one.
                machine.image = ImageStatus::Ready(image.to_owned());
                out.touched.insert(id);
            }
        }
    }

    pub(super) fn image_failed(&mut self, pull: PullId, failure: &Failure, out: &mut Outputs) {
        for id in self.images.finish(pull) {
            if let Some(machine) = self.tasks.get_mut(&id) {
                machine.image = ImageStatus::Unknown;
                machine.record_failure(failure, out.now, &self.config.limits);
                self.outbox.changed(id);
                out.touched.insert(id);
            }
        }
    }
}
