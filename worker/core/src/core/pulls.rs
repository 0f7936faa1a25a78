//! Passes the progress and the results of pulls to the tasks that wait for them, and the leader's image plans to the
//! pulls.

use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{ImagePlan, PeerFault, TaskStatus};

use super::WorkerCore;
use crate::images::{ImageContext, PullNews};
use crate::outputs::Outputs;
use crate::task::ImageStatus;
use crate::{Action, Failure, PullId};

impl WorkerCore {
    /// Returns whether there is a session with a leader that chooses the sources of images, as leaders do from format
    /// version 5 on.
    pub(super) fn leader_distributes_images(&self) -> bool {
        self.leader_version >= Some(FormatVersion::V5)
    }

    pub(super) fn step_images(&mut self, out: &mut Outputs) {
        let context = ImageContext {
            config: &self.config,
            assignments: &self.assignments,
            leader_version: self.leader_version,
            is_shutting_down: self.is_shutting_down,
        };
        for (pull, news) in self.images.step(&context, out) {
            self.tell_tasks(pull, news, out);
        }
    }

    pub(super) fn follow_image_plan(&mut self, plan: ImagePlan, out: &mut Outputs) {
        if !self.leader_distributes_images() {
            return;
        }
        self.images.set_grants(plan.grants, out);
        if let Some(keep) = plan.keep.filter(|keep| *keep != self.assignments.kept_images) {
            Arc::make_mut(&mut self.assignments).kept_images = keep;
            self.images.assignments_changed();
            // Before the first assignments, saving would write an empty set, which after a restart would mean that no
            // container is wanted. The kept images are then saved later, with the first assignments.
            if self.has_assignments {
                out.actions
                    .push(Action::PersistAssignments(Arc::clone(&self.assignments)));
            }
        }
        for answer in plan.answers.into_values() {
            if let Some((pull, news)) = self.images.follow(answer, &self.config.limits, out) {
                self.tell_tasks(pull, news, out);
            }
        }
    }

    pub(super) fn image_progress(&mut self, pull: PullId, progress: &str, out: &mut Outputs) {
        if let Some(status) = self.images.progressed(pull, progress, out.now) {
            self.tell_tasks(pull, PullNews::Status(status), out);
        }
    }

    pub(super) fn image_ready(&mut self, pull: PullId, image: &str, out: &mut Outputs) {
        self.images.arrived(pull, &self.config.description.platform);
        let Some(reference) = self.images.reference(pull).cloned() else {
            return;
        };
        for id in self.images.finish(pull) {
            if let Some(machine) = self.tasks.get_mut(&id) {
                // This does not reset the task's failure count, because the step that failed before may be the next
                // one.
                machine.image_arrived(&reference, image);
                out.touched.insert(id);
            }
        }
    }

    pub(super) fn image_failed(&mut self, pull: PullId, failure: Failure, fault: PeerFault, out: &mut Outputs) {
        if let Some(failure) = self
            .images
            .failed(pull, failure, fault, self.leader_version.is_some(), out.now)
        {
            self.tell_tasks(pull, PullNews::Failed(failure), out);
        }
    }

    /// Passes a pull's progress or failure to the tasks that wait for it. A failure also ends the pull.
    fn tell_tasks(&mut self, pull: PullId, news: PullNews, out: &mut Outputs) {
        match news {
            PullNews::Status(status) => {
                for id in self.images.waiting(pull) {
                    if let Some(machine) = self.tasks.get_mut(&id) {
                        machine.status.message = format!("{}{status}", TaskStatus::PROGRESS_PREFIX);
                        self.outbox.changed(id);
                    }
                }
            }
            PullNews::Failed(failure) => {
                for id in self.images.finish(pull) {
                    if let Some(machine) = self.tasks.get_mut(&id) {
                        machine.image = ImageStatus::Unknown;
                        machine.record_failure(&failure, out.now, &self.config.limits);
                        self.outbox.changed(id);
                        out.touched.insert(id);
                    }
                }
            }
        }
    }
}
