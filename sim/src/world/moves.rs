//! Simulates the steps of moves, and the reports of volumes. The steps check nothing that the cores must guarantee, so a
//! wrong decision loses data.
//!
//! A move copies its *subject*, a slot's volumes or a standalone container, from a source host to a target. The source
//! offers the subject, *fences* it so that it cannot run there, and sends the *final pass*, which is the data after the
//! stop. The target holds that in its *staging* until the leader commits the move, and then *publishes* it as volumes.
//!
//! Each of the two hosts has a *transfer*, its end of the connection, which is lost when its daemon stops. Its *record*
//! of the move survives that. `data.copies` holds a host's volumes, and `data.standalone` its running standalone
//! containers.

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    MountKind, MoveAssignment, MoveId, MoveReports, MoveSubject, Task, VolumeReport, VolumeStorage,
};
use shoal_worker_core::{Action, Failure, FailureKind, Input, MoveInput, MoveRecord, MoveStage, MoveStep, Operation};

use super::World;
use crate::host::SimHost;
use crate::host::moves::{Copies, HostData, StoredMove, Transfer, identities, volume_names};
use crate::network::HostId;
use crate::scenario::Scenario;
use crate::stream::Up;

const DISCONNECTED: &str = "the connection to the source was lost";

impl<S: Scenario> World<S> {
    pub(super) fn feed_move_records(&mut self, host: HostId) {
        let records = self.hosts[host.0]
            .kernel
            .data
            .records
            .values()
            .map(|stored| stored.record.clone())
            .collect();
        self.feed_agent(host, Input::Move(MoveInput::Found(records)));
    }

    pub(super) fn report_moves(&mut self, host: HostId, reports: MoveReports) {
        self.report_volumes(host);
        if let Some(id) = self.session_of(host) {
            self.send_up(id, Up::Moves(reports));
        }
    }

    /// Sends the list of the host's volumes if it has changed in this session.
    pub(crate) fn report_volumes(&mut self, host: HostId) {
        let host = &mut self.hosts[host.0];
        let session = host.agent.as_mut().and_then(|agent| agent.session.as_mut());
        let Some(session) = session else { return };
        // Like a real node, a node of an earlier format version has no such report.
        let knows_report = host.description.format_version >= FormatVersion::V6;
        if !S::REPORTS_VOLUMES || !knows_report {
            return;
        }
        let report = volume_report(&host.kernel.data, host.description.format_version);
        if session.volumes.as_ref() != Some(&report) {
            session.volumes = Some(report.clone());
            let id = session.id;
            self.send_up(id, Up::LocalVolumes(report));
        }
    }

    /// Returns whether the action is a target's wait for a final pass that its source has yet to send.
    pub(super) fn move_step_waits(&self, host: HostId, action: &Action) -> bool {
        let Action::Move {
            id,
            step: MoveStep::ReceiveFinal,
        } = action
        else {
            return false;
        };
        self.connected_source(host, *id)
            .is_some_and(|transfer| transfer.final_pass.is_none())
    }

    pub(super) fn apply_move_step(&mut self, host: HostId, id: MoveId, step: &MoveStep) -> Option<Input> {
        let outcome = match step {
            MoveStep::Offer(assignment) => self.offer(host, assignment),
            MoveStep::Receive(assignment) => self.receive(host, assignment),
            MoveStep::ReceiveFinal => self.receive_final(host, id),
            MoveStep::Fence | MoveStep::SendFinal | MoveStep::Cancel => self.transfer_step(host, id, step),
            _ => {
                self.step_after_transfer(host, id, step);
                Ok(())
            }
        };
        result(id, step, outcome.map_err(str::to_owned))
    }

    /// Returns the source's end of a target's transfer, if the two are connected.
    fn connected_source(&self, target: HostId, id: MoveId) -> Option<&Transfer> {
        let target_end = self.transfer_on(target, id)?;
        let source = target_end.source?;
        if !self.network.connects(target, source) {
            return None;
        }
        self.transfer_on(source, id)
    }

    fn transfer_on(&self, host: HostId, id: MoveId) -> Option<&Transfer> {
        self.hosts[host.0].agent.as_ref()?.transfers.get(&id)
    }

    /// Opens a host's end of a transfer. `source` is the host that a target reads from, and `None` on the source.
    fn open_transfer(&mut self, host: HostId, assignment: &MoveAssignment, source: Option<HostId>) {
        if let Some(agent) = &mut self.hosts[host.0].agent {
            let transfer = Transfer {
                subject: assignment.subject.clone(),
                source,
                final_pass: None,
            };
            agent.transfers.insert(assignment.id, transfer);
        }
    }

    fn offer(&mut self, host: HostId, assignment: &MoveAssignment) -> Result<(), &'static str> {
        if self.hosts[host.0].kernel.data.copies_of(&assignment.subject).is_none() {
            return Err("no such container or volume");
        }
        self.open_transfer(host, assignment, None);
        Ok(())
    }

    fn receive(&mut self, host: HostId, assignment: &MoveAssignment) -> Result<(), &'static str> {
        let source = self
            .hosts
            .iter()
            .find(|other| other.node == assignment.source)
            .map(|other| other.id);
        self.open_transfer(host, assignment, source);
        self.connected_source(host, assignment.id).ok_or(DISCONNECTED)?;
        let kernel = &mut self.hosts[host.0].kernel;
        if volume_names(&assignment.subject)
            .iter()
            .any(|name| kernel.data.copies.contains_key(name))
        {
            return Err("the name is in use");
        }
        kernel.images.extend(
            assignment
                .tasks()
                .map(|assigned| assigned.task.spec.container.image.clone()),
        );
        kernel.data.records.insert(
            assignment.id,
            new_record(assignment.id, &assignment.subject, MoveStage::Staging),
        );
        Ok(())
    }

    fn receive_final(&mut self, host: HostId, id: MoveId) -> Result<(), &'static str> {
        let copies = self
            .connected_source(host, id)
            .and_then(|transfer| transfer.final_pass.clone())
            .ok_or(DISCONNECTED)?;
        let stored = self.hosts[host.0]
            .kernel
            .data
            .records
            .get_mut(&id)
            .ok_or("there is no staging")?;
        stored.record.stage = MoveStage::Verified;
        stored.staged = copies;
        Ok(())
    }

    /// Performs `Fence`, `SendFinal` or `Cancel`, the steps that act on an open transfer.
    fn transfer_step(&mut self, host: HostId, id: MoveId, step: &MoveStep) -> Result<(), &'static str> {
        let host = &mut self.hosts[host.0];
        let transfer = host
            .agent
            .as_mut()
            .and_then(|agent| agent.transfers.get_mut(&id))
            .ok_or("no such transfer")?;
        let data = &mut host.kernel.data;
        let name = transfer.subject.to_string();
        match step {
            MoveStep::Fence => {
                data.records
                    .insert(id, new_record(id, &transfer.subject, MoveStage::Fenced));
                data.standalone.remove(&name);
            }
            MoveStep::SendFinal => transfer.final_pass = data.copies_of(&transfer.subject),
            // `Cancel` disconnects the target from its source.
            _ => transfer.source = None,
        }
        Ok(())
    }

    /// Performs a step that comes after the transfer, once the leader has committed the move or given it up. Every such
    /// step but `Publish` and `Start` is the host's last, and deletes its record of the move.
    fn step_after_transfer(&mut self, host: HostId, id: MoveId, step: &MoveStep) {
        let host = &mut self.hosts[host.0];
        if let Some(agent) = &mut host.agent {
            agent.transfers.remove(&id);
        }
        let data = &mut host.kernel.data;
        let Some(stored) = data.records.get_mut(&id) else {
            return;
        };
        let name = stored.record.subject.to_string();
        let is_standalone = stored.record.subject.slot().is_none();
        match step {
            MoveStep::Publish if stored.record.stage != MoveStage::Published => {
                stored.record.stage = MoveStage::Published;
                data.copies.extend(stored.staged.clone());
            }
            MoveStep::Start | MoveStep::Release { restart: true } if is_standalone => {
                data.standalone.insert(name);
            }
            MoveStep::DropOld => {
                for name in volume_names(&stored.record.subject) {
                    data.remove(&name);
                }
            }
            _ => {}
        }
        if !matches!(step, MoveStep::Publish | MoveStep::Start) {
            data.records.remove(&id);
        }
    }
}

fn new_record(id: MoveId, subject: &MoveSubject, stage: MoveStage) -> StoredMove {
    StoredMove {
        record: MoveRecord {
            id,
            subject: subject.clone(),
            stage,
        },
        staged: Copies::new(),
    }
}

/// Returns the input that answers a step. `Cancel` gets no answer, because the step that it interrupts gets one.
pub(super) fn result(id: MoveId, step: &MoveStep, result: Result<(), String>) -> Option<Input> {
    if *step == MoveStep::Cancel {
        return None;
    }
    Some(Input::Move(MoveInput::Done { id, result }))
}

impl SimHost {
    /// Examines a task's volumes before its container is created. If one is missing, or is not the data that the leader
    /// has recorded, returns the input that fails the creation.
    pub(super) fn check_volumes(&mut self, task: &Task) -> Option<Input> {
        let Self {
            agent: Some(agent),
            kernel,
            ..
        } = self
        else {
            return None;
        };
        let mut fault = None;
        for mount in &task.spec.container.mounts {
            if let MountKind::Volume { source, .. } = &mount.kind
                && let Some(recorded) = agent.core.assignments().local_volumes.get(source)
            {
                fault = recorded.fault(kernel.data.examine(source)).or(fault);
            }
        }
        let fault = fault?;
        let failure = Failure {
            message: format!("a volume {fault}"),
            kind: FailureKind::Early,
        };
        Some(Input::OperationFailed {
            task: task.id,
            operation: Operation::CreateContainer,
            failure,
        })
    }
}

/// Lists the volumes as the daemon knows them. One that was changed without its knowledge (`unnoticed`) is still
/// reported with its former identity.
fn volume_report(data: &HostData, version: FormatVersion) -> VolumeReport {
    let names = data.copies.keys().chain(data.unnoticed.keys());
    let volumes = names.map(|name| (name.clone(), VolumeStorage::DataRoot)).collect();
    let mut report = VolumeReport {
        volumes,
        ..VolumeReport::default()
    };
    // A node of an earlier format version reports only the names of its volumes, and not their identities.
    if version >= FormatVersion::V12 {
        report.removed.extend(&data.removed);
        for (name, identity) in identities(&data.copies).iter().chain(&data.unnoticed) {
            report.identify(name, *identity);
        }
    }
    report
}
