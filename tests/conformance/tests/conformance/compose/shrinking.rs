//! Shortens a failing sequence: removes actions, services and their settings for as long as a replay still shows the
//! same kind of difference.

use std::time::{Duration, Instant};

use super::actions::Sequence;
use super::engines::{Engines, Mode};
use super::project::{Role, Service, Spelling};
use super::recording::Recording;
use super::replay::{Outcome, replay};
use super::script;

/// Returns the outcome of the shortest sequence found. No replay starts after `time`.
pub(super) fn shrink(engines: &Engines, mode: Mode, sequence: Sequence, outcome: Outcome, time: Duration) -> Outcome {
    let mut shrinker = Shrinker {
        engines,
        mode,
        sequence,
        outcome,
        deadline: Instant::now() + time,
    };
    shrinker.drop_unreached_actions();
    for length in [4, 2, 1] {
        shrinker.remove_actions(length);
        if length == 4 {
            shrinker.remove_services();
        }
    }
    shrinker.simplify_services();
    shrinker.outcome
}

struct Shrinker<'a> {
    engines: &'a Engines,
    mode: Mode,
    sequence: Sequence,
    outcome: Outcome,
    deadline: Instant,
}

impl Shrinker<'_> {
    /// Keeps a change of the sequence if the most serious difference remains.
    fn attempt(&mut self, change: impl FnOnce(&mut Sequence)) {
        let mut candidate = self.sequence.clone();
        change(&mut candidate);
        if candidate == self.sequence || Instant::now() >= self.deadline {
            return;
        }
        let recording = Recording::make(&self.engines.compose, &candidate);
        let outcome = replay(self.engines.shoal(self.mode), &recording);
        if outcome.differences.keys().next() == self.outcome.differences.keys().next() {
            self.sequence = candidate;
            self.outcome = outcome;
            self.drop_unreached_actions();
        }
    }

    fn drop_unreached_actions(&mut self) {
        let Some(failed_step) = self.outcome.differences.values().next() else {
            return;
        };
        loop {
            let mut shorter = self.sequence.clone();
            let reaches_failure = shorter.actions.pop().is_some() && script::write(&shorter, 0).len() > *failed_step;
            if !reaches_failure {
                return;
            }
            self.sequence = shorter;
        }
    }

    /// Tries to remove each run of `length` actions, from the end. The last action shows the difference, and stays.
    fn remove_actions(&mut self, length: usize) {
        let mut end = self.sequence.actions.len().saturating_sub(1);
        while end >= length {
            self.attempt(|sequence| {
                if end < sequence.actions.len() {
                    sequence.actions.drain(end - length..end);
                }
            });
            end -= length;
        }
    }

    fn remove_services(&mut self) {
        for number in self.service_numbers() {
            self.attempt(|sequence| {
                let project = &mut sequence.project;
                let Some(other) = project.services.keys().copied().find(|other| *other != number) else {
                    return;
                };
                project.services.remove(&number);
                if project.overridden == number {
                    project.overridden = other;
                }
            });
        }
    }

    fn simplify_services(&mut self) {
        let simplifications: [fn(&mut Service); 7] = [
            |service| service.mounts.retain(|slot, _| *slot != 2),
            |service| service.mounts.retain(|slot, _| *slot != 1),
            |service| service.mounts.retain(|slot, _| *slot != 0),
            |service| {
                service.has_anonymous_volume = false;
                service.has_image_volume = false;
            },
            |service| {
                service.has_profile = false;
                service.depends_on = None;
            },
            |service| {
                service.restart = None;
                if !service.role.is_job() {
                    service.role = Role::Server;
                }
            },
            |service| {
                for mount in service.mounts.values_mut() {
                    mount.spelling = Spelling::Plain;
                    mount.hides_subdirectory = false;
                }
            },
        ];
        for simplify in simplifications {
            for number in self.service_numbers() {
                self.attempt(|sequence| {
                    sequence
                        .project
                        .services
                        .get_mut(&number)
                        .into_iter()
                        .for_each(simplify)
                });
            }
        }
    }

    fn service_numbers(&self) -> Vec<usize> {
        self.sequence.project.services.keys().copied().collect()
    }
}
