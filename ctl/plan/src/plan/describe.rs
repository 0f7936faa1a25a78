//! Describes a plan to the user: where each of the project's paths is stored, which services restart, and any warnings.
//!
//! A *checkout* is the project's directory on one machine. A *copy* is a volume that replaces bind mounts of its files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use shoal_syntax::label::STOPPED;

use super::Plan;
use crate::directory::Directory;
use crate::notes::{self, WARNING};
use crate::paths::Storage;
use crate::sent_paths::{Deployment, Unsent};
use crate::transfers::was_sent_by_other_checkout;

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

    /// Returns whether the command deploys a mount of the path for a service that the user has selected.
    fn is_mounted_by_selected(&self, path: &Path) -> bool {
        let mounts = self.uses.deployed_by_command().filter(|mount| mount.path == path);
        let mut services = mounts.filter_map(|mount| mount.spec);
        services.any(|service| self.input.is_selected(&service.name))
    }

    /// Warns if `start` or `restart` leaves a service with the files that another checkout has sent. The user probably
    /// expects it to get the local edits.
    fn warn_of_other_checkout(&self) -> BTreeSet<String> {
        let mut warnings = BTreeSet::new();
        for mount in &self.uses.all {
            let Some(service) = mount.spec else { continue };
            let Some(Storage::Copy(volume)) = self.decisions.get(&mount.path) else {
                continue;
            };
            if !self.is_started_by_command(&service.name) {
                continue;
            }
            // If the command also deploys a service that mounts the path, it sends the local files anyway.
            let sends_local_files = self.is_mounted_by_command(&mount.path);
            if !sends_local_files && was_sent_by_other_checkout(self.input, volume, &mount.path) {
                warnings.insert(format!(
                    "{WARNING}{} keeps the files of another checkout; `shoal compose up` sends this checkout's",
                    self.relative_to_project(&mount.path).display()
                ));
            }
        }
        warnings
    }

    /// Warns if the task of `compose run` can write to a copied path that no deployed service mounts. That is probably
    /// the task's output, which the user expects to find in the checkout.
    fn warn_of_one_off_output(&self) -> Vec<String> {
        let Some(one_off_service) = &self.input.intent.one_off else {
            return Vec::new();
        };
        let mut warnings = Vec::new();
        for mount in self.uses.all.iter().filter(|mount| mount.is_writable) {
            let Some(Storage::Copy(volume)) = self.decisions.get(&mount.path) else {
                continue;
            };
            let is_mounted_by_task = mount.spec.is_some_and(|spec| spec.name == *one_off_service);
            if is_mounted_by_task && !volume.has_deployed_mount(&mount.path, self.input.swarm) {
                warnings.push(notes::describe_output(&self.relative_to_project(&mount.path)));
            }
        }
        warnings
    }

    /// Lists the running services that will restart because their files were edited, although the user did not name them.
    #[must_use]
    pub fn describe_restarts(&self) -> Vec<String> {
        let mut lines = BTreeSet::new();
        for unsent in Deployment::unsent(self.input) {
            let Unsent::Edited { service, path } = unsent else {
                continue;
            };
            let gets_edits = self.refreshed.iter().any(|refreshed| refreshed.spec.name == service);
            let deployed = self.input.swarm.deployed(&service);
            let is_stopped = deployed.is_some_and(|spec| spec.labels.contains_key(STOPPED));
            if gets_edits && !is_stopped && !self.is_started_by_command(&service) {
                lines.insert(format!(
                    "Restarting service {service} for the edits of {}",
                    path.display()
                ));
            }
        }
        lines.into_iter().collect()
    }

    /// Returns whether the command starts the service without redefining it, as `start` and `restart` do.
    fn is_started_by_command(&self, service: &str) -> bool {
        self.input.intent.started.contains(service)
    }

    fn relative_to_project(&self, path: &Path) -> PathBuf {
        Directory::of(self.input.stack).relative(path)
    }
}
