//! Simulates data jobs. A snapshot is taken when its job begins, and arrives when it ends.

use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{DataJob, DataJobAssignment, DataJobId, DataJobSuccess, DataWork, Tree};
use shoal_worker_core::{Action, DataJobInput, Input};

use super::World;
use crate::host::SimHost;
use crate::host::moves::{Copies, identities};
use crate::network::HostId;
use crate::scenario::Scenario;

impl<S: Scenario> World<S> {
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
        let read = |name: &str| Some((name.to_owned(), kernel.data.copies.get(name)?.clone()));
        let snapshot = if is_expected {
            assignment.job.trees.iter().map(|tree| read(tree.name())).collect()
        } else {
            None
        };
        agent.data_jobs.insert(assignment.job.id, snapshot);
        self.begin_operation(host, Action::BeginDataJob(assignment));
    }

    pub(super) fn end_data_job(&mut self, host: HostId, assignment: &DataJobAssignment) -> Input {
        let id = assignment.job.id;
        let snapshot = self.hosts[host.0]
            .agent
            .as_mut()
            .and_then(|agent| agent.data_jobs.remove(&id))
            .ok_or("cancelled");
        let result = snapshot.and_then(|snapshot| {
            self.perform_data_job(host, assignment, snapshot.ok_or("a volume is missing or was replaced"))
        });
        Input::DataJob(id, DataJobInput::Done(result.map_err(str::to_owned)))
    }

    fn perform_data_job(
        &mut self,
        id: HostId,
        assignment: &DataJobAssignment,
        snapshot: Result<Copies, &'static str>,
    ) -> Result<DataJobSuccess, &'static str> {
        let DataJobAssignment { job, subject, .. } = assignment;
        let host = &mut self.hosts[id.0];
        let mut success = DataJobSuccess::default();
        if host.description.format_version >= FormatVersion::V12
            && matches!(job.work, DataWork::Backup { .. } | DataWork::Sync { .. })
        {
            success.identities = snapshot.as_ref().map(identities).unwrap_or_default();
        }
        match &job.work {
            DataWork::Prepare { copy } if !host.kernel.data.staged.contains_key(copy) => {
                return Err("the copy is missing");
            }
            DataWork::Check | DataWork::Verify | DataWork::Prepare { .. } => {}
            DataWork::Confirm { .. } => drop(snapshot?),
            DataWork::Backup { .. } => {
                host.kernel
                    .data
                    .backups
                    .push((subject.clone(), job.issued_at.unwrap_or_default(), snapshot?))
            }
            DataWork::Sync { to } => {
                let accepts = |other: &&mut SimHost| {
                    other.node == to.node && has_job(other, job.id) && self.network.connects(id, other.id)
                };
                self.hosts
                    .iter_mut()
                    .find(accepts)
                    .ok_or("the standby is unreachable")?
                    .kernel
                    .data
                    .staged
                    .insert(to.id, snapshot?);
            }
            DataWork::Restore { copy, at } => {
                let all = self.hosts.iter().flat_map(|host| &host.kernel.data.backups);
                let matching = all.filter(|(of, time, _)| of == subject && at.is_none_or(|at| *time <= at));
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
                if !volumes.is_empty() {
                    set_aside(host, job)?;
                    host.kernel.data.copies.extend(volumes);
                    host.kernel.data.staged.insert(*copy, Copies::new());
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
    let mut missing: Vec<String> = assignment.job.trees.iter().map(|tree| tree.name().to_owned()).collect();
    volumes.retain(|name, _| missing.contains(name));
    missing.retain(|name| !volumes.contains_key(name));
    if volumes.is_empty() || !(missing.is_empty() || assignment.allows_missing) {
        return Err("the backup lacks a volume");
    }
    Ok(missing)
}

fn set_aside(host: &mut SimHost, job: &DataJob) -> Result<(), &'static str> {
    let data = &host.kernel.data;
    let is_affected = |name: &String| job.trees.iter().any(|tree| tree.name() == name);
    let is_mounted = host
        .kernel
        .running()
        .filter_map(|task| data.mounts.get(&task))
        .flatten()
        .any(|mount| is_affected(&mount.name));
    if is_mounted
        || data
            .records
            .values()
            .flat_map(|stored| stored.record.subject.volumes())
            .any(is_affected)
    {
        return Err("a container or a move uses the volume");
    }
    let data = &mut host.kernel.data;
    for name in job.trees.iter().map(Tree::name) {
        let content = data.remove(name);
        data.set_aside.extend(content.map(|content| (name.to_owned(), content)));
    }
    Ok(())
}
