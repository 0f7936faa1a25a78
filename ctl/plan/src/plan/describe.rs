//! Words a plan for the user: where each path lives, and what may not be as the user expects.

use std::collections::BTreeSet;
use std::path::Path;

use shoal_syntax::label::STOPPED;

use super::Plan;
use crate::directory::Directory;
use crate::facts::Input;
use crate::notes::{self, WARNING};
use crate::paths::Storage;
use crate::sent_paths::{Deployment, Unsent};
use crate::transfers::is_of_other_checkout;

impl Plan<'_> {
    /// Returns a line for each path of the selected services. With `quiet`, returns only the warnings.
    #[must_use]
    pub fn describe(&self, quiet: bool) -> Vec<String> {
        let mut lines = Vec::new();
        for (path, storage) in &self.decisions {
            if self.is_mounted_by_selected(path) {
                lines.push(notes::describe(self.input, &self.uses, path, storage));
            }
        }
        lines.extend(self.warn_of_one_off_output());
        lines.extend(self.warn_of_other_checkout());
        lines.extend(self.warn_of_abandoned_copies());
        if let Some(warning) = &self.socket_group.warning {
            lines.push(warning.clone());
        }
        if quiet {
            lines.retain(|line| line.starts_with(WARNING));
        }
        lines
    }

    fn is_mounted_by_selected(&self, path: &Path) -> bool {
        self.uses.all.iter().any(|used| {
            let is_of_selected = used.spec.is_some_and(|spec| self.input.is_selected(&spec.name));
            used.path == path && used.is_released && is_of_selected
        })
    }

    /// Warns of each path of a started service that gets no edits, because another checkout has sent its files. A user
    /// who restarts a service expects it to get the edits.
    fn warn_of_other_checkout(&self) -> BTreeSet<String> {
        let Input { intent, stack, .. } = self.input;
        let mut warnings = BTreeSet::new();
        for used in &self.uses.all {
            let Some(Storage::Copy(volume)) = self.decisions.get(&used.path) else {
                continue;
            };
            let is_started = used.spec.is_some_and(|spec| intent.started.contains(&spec.name));
            if is_started && !self.is_needed(&used.path) && is_of_other_checkout(self.input, volume, &used.path) {
                let path = Directory::of(stack).relative(&used.path);
                warnings.insert(format!(
                    "{WARNING}{} keeps the files of another checkout; `shoal compose up` sends these",
                    path.display()
                ));
            }
        }
        warnings
    }

    /// Warns of each copied path that only a one-off task writes. It is probably the task's output, which the user
    /// expects to find in the checkout.
    fn warn_of_one_off_output(&self) -> Vec<String> {
        let input = self.input;
        let mut warnings = Vec::new();
        for used in self.uses.all.iter().filter(|used| used.is_writable) {
            let Some(Storage::Copy(volume)) = self.decisions.get(&used.path) else {
                continue;
            };
            let is_of_one_off = used
                .spec
                .is_some_and(|spec| input.intent.one_off.as_ref() == Some(&spec.name));
            let is_mounted_by_service = volume
                .deployed_mounts(input.swarm)
                .any(|mount| volume.mounted_path(mount) == used.path);
            if is_of_one_off && !is_mounted_by_service {
                let path = Directory::of(input.stack).relative(&used.path);
                warnings.push(notes::describe_output(&path));
            }
        }
        warnings
    }

    /// Returns a line for each running service that the command does not name, and restarts for its edits.
    #[must_use]
    pub fn describe_restarts(&self) -> Vec<String> {
        let Input { intent, swarm, .. } = self.input;
        let mut lines = BTreeSet::new();
        for unsent in Deployment::unsent(self.input) {
            let Unsent::Edited { service, path } = unsent else {
                continue;
            };
            let gets_edits = self.refreshed.iter().any(|refreshed| refreshed.spec.name == service);
            let is_named = intent.started.contains(&service);
            let is_stopped = swarm
                .deployed(&service)
                .is_some_and(|spec| spec.labels.contains_key(STOPPED));
            if gets_edits && !is_named && !is_stopped {
                lines.insert(format!(
                    "Restarting service {service} for the edits of {}",
                    path.display()
                ));
            }
        }
        lines.into_iter().collect()
    }
}
