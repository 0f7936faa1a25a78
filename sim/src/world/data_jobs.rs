//! Simulates data jobs, which are a node's share of the work for backups, restores, standby copies and failovers.
//!
//! A job takes a snapshot of its volumes when it begins, and has its whole effect when it ends. The volumes of a job
//! are called its trees. A staged copy is on a host's disk, but no task can use it until it is published. A job's
//! subject is the name under which its backups are stored.

use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{DataJob, DataJobAssignment, DataJobId, DataJobSuccess, DataWork, Tree};
use shoal_worker_core::{Action, DataJobInput, Input};

use super::World;
use crate::host::SimHost;
use crate::host::moves::{Content, Copies, identities};
use crate::network::HostId;
use crate::scenario::Scenario;

impl<S: Scenario> World<S> {
    /// Takes the job's snapshot and starts its operation. There is no snapshot if a volume is missing, or does not have
    /// the identity that the leader expects.
    pub(super) fn begin_data_job(&mut self, host: HostId, assignment: Arc<DataJobAssignment>) {
        let SimHost {
            agent: Some(agent),
            kernel,
            ..
        } = &mut self.hosts[host.0]
        else {
            return;
        };
        let mut expected = assignment.identities.iter();
        let is_expected = expected.all(|(name, identity)| kernel.data.examine(name) == Some(*identity));
        let read = |name: &str| {
            // The content of bind mounts is not simulated, so each is an empty directory.
            if name.starts_with("bind:") {
                return Some((name.to_owned(), Content::new()));
            }
            Some((name.to_owned(), kernel.data.copies.get(name)?.clone()))
        };
        let snapshot = if is_expected {
            let volumes = assignment.job.trees.iter().map(|tree| read(tree.name()));
            volumes.collect::<Option<Copies>>()
        } else {
            None
        };
        agent.data_jobs.insert(assignment.job.id, snapshot);
        self.begin_operation(host, Action::BeginDataJob(assignment));
    }

    pub(super) fn end_data_job(&mut self, host: HostId, assignment: &DataJobAssignment) -> Input {
        let id = assignment.job.id;
        let agent = self.hosts[host.0].agent.as_mut();
        let result = match agent.and_then(|agent| agent.data_jobs.remove(&id)) {
            Some(snapshot) => {
                let snapshot = snapshot.ok_or("a volume is missing or was replaced");
                self.perform_data_job(host, assignment, snapshot)
            }
            None => Err("cancelled"),
        };
        Input::DataJob(id, DataJobInput::Done(result.map_err(str::to_owned)))
    }

    /// Applies a job's effect on the host `id`. An error in `snapshot` fails only the jobs that read the volumes.
    fn perform_data_job(
        &mut self,
        id: HostId,
        assignment: &DataJobAssignment,
        snapshot: Result<Copies, &'static str>,
    ) -> Result<DataJobSuccess, &'static str> {
        let DataJobAssignment { job, subject, .. } = assignment;
        let host = &mut self.hosts[id.0];
        let mut success = DataJobSuccess::default();
        // A node of an earlier format version does not report the identities of the volumes that it copies.
        let reports_identities = host.description.format_version >= FormatVersion::V12;
        if reports_identities && matches!(job.work, DataWork::Backup { .. } | DataWork::Sync { .. }) {
            success.identities = snapshot.as_ref().map(identities).unwrap_or_default();
        }
        match &job.work {
            DataWork::Prepare { copy } if !host.kernel.data.staged.contains_key(copy) => {
                return Err("the copy is missing");
            }
            DataWork::Check | DataWork::Prepare { .. } => {}
            DataWork::Verify => {
                let repository = assignment.repository.as_ref().ok_or("the job has no repository")?;
                if repository.location.ends_with("/damaged") {
                    return Err("the repository contains errors");
                }
            }
            DataWork::Drill { .. } => {
                let plan = assignment.drill.as_ref().ok_or("the drill has no plan")?;
                if plan.command.as_ref().is_some_and(|command| command.0 == "false") {
                    return Err("the command exited with code 1; output: private");
                }
            }
            // This only checks that the original volumes still exist, which the snapshot shows.
            DataWork::Confirm { .. } => drop(snapshot?),
            DataWork::Backup { .. } if host.kernel.data.is_storage_full => return Err("the storage is full"),
            DataWork::Backup { .. } => {
                let time = job.issued_at.unwrap_or_default();
                host.kernel.data.backups.push((subject.clone(), time, snapshot?));
                success.backup = Some((String::new(), time));
            }
            DataWork::Sync { to } => {
                let accepts = |other: &&mut SimHost| {
                    other.node == to.node && has_job(other, job.id) && self.network.connects(id, other.id)
                };
                let standby = self
                    .hosts
                    .iter_mut()
                    .find(accepts)
                    .ok_or("the standby is unreachable")?;
                standby.kernel.data.staged.insert(to.id, snapshot?);
            }
            DataWork::Restore { copy, at } => {
                // Take the subject's newest backup up to `at`, whichever host made it.
                let backups = self.hosts.iter().flat_map(|host| &host.kernel.data.backups);
                let matching =
                    backups.filter(|(backed_up, time, _)| backed_up == subject && at.is_none_or(|at| *time <= at));
                let (_, time, mut volumes) = matching.max().cloned().ok_or("no such backup")?;
                let missing = select_trees(&mut volumes, assignment)?;
                self.hosts[id.0].kernel.data.staged.insert(*copy, volumes);
                return Ok(DataJobSuccess {
                    backup: Some((String::new(), time)),
                    missing,
                    ..Default::default()
                });
            }
            DataWork::Publish { copy, .. } => {
                let volumes = host
                    .kernel
                    .data
                    .staged
                    .get(copy)
                    .cloned()
                    .ok_or("the copy is missing")?;
                let is_listed = |name: &String| job.trees.iter().any(|tree| tree.name() == name);
                let (published, rest): (Copies, Copies) = volumes.into_iter().partition(|(name, _)| is_listed(name));
                // Publishing removes the trees from the staged copy, so that a repeated job changes nothing.
                if !published.is_empty() {
                    set_aside(host, job)?;
                    host.kernel.data.copies.extend(published);
                    host.kernel.data.staged.insert(*copy, rest);
                }
            }
            DataWork::SetAside { .. } => set_aside(host, job)?,
            DataWork::Discard { copy } => drop(host.kernel.data.staged.remove(copy)),
            DataWork::Release { copy } => {
                let data = &mut host.kernel.data;
                data.set_aside.extend(data.staged.remove(copy).unwrap_or_default());
            }
        }
        Ok(success)
    }
}

impl SimHost {
    pub(super) fn cancel_data_job(&mut self, id: DataJobId) {
        if let Some(agent) = &mut self.agent {
            agent.data_jobs.remove(&id);
        }
    }

    /// Returns whether the action is a standby's wait for a snapshot, which lasts until it is cancelled.
    pub(super) fn data_job_waits(&self, action: &Action) -> bool {
        let Action::BeginDataJob(assignment) = action else {
            return false;
        };
        assignment.job.node != self.node && has_job(self, assignment.job.id)
    }
}

fn has_job(host: &SimHost, id: DataJobId) -> bool {
    host.agent
        .as_ref()
        .is_some_and(|agent| agent.data_jobs.contains_key(&id))
}

/// Keeps the volumes of a backup that a restore asks for, and returns the names of those that it lacks.
fn select_trees(volumes: &mut Copies, assignment: &DataJobAssignment) -> Result<Vec<String>, &'static str> {
    let wanted: Vec<String> = assignment.job.trees.iter().map(|tree| tree.name().to_owned()).collect();
    volumes.retain(|name, _| wanted.contains(name));
    let missing: Vec<String> = wanted.into_iter().filter(|name| !volumes.contains_key(name)).collect();
    let lacks_required = !missing.is_empty() && !assignment.allows_missing;
    if volumes.is_empty() || lacks_required {
        return Err("the backup lacks a volume");
    }
    Ok(missing)
}

/// Takes the job's volumes out of use but keeps their content. Fails if a running container or a move uses one.
fn set_aside(host: &mut SimHost, job: &DataJob) -> Result<(), &'static str> {
    let data = &host.kernel.data;
    let is_affected = |name: &String| job.trees.iter().any(|tree| tree.name() == name);
    let is_mounted = host
        .kernel
        .running()
        .filter_map(|task| data.mounts.get(&task))
        .flatten()
        .any(|mount| is_affected(&mount.name));
    let is_moving = data
        .records
        .values()
        .flat_map(|stored| stored.record.subject.volumes())
        .any(is_affected);
    if is_mounted || is_moving {
        return Err("a container or a move uses the volume");
    }
    let data = &mut host.kernel.data;
    for name in job.trees.iter().map(Tree::name) {
        if let Some(content) = data.remove(name) {
            data.set_aside.push((name.to_owned(), content));
        }
    }
    Ok(())
}
