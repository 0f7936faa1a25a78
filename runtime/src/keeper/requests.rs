//! Dispatches client requests.

use std::os::fd::OwnedFd;
use std::time::Duration;

use crate::cgroup;
use crate::failure::Failure;
use crate::keeper::clients::ReplyTo;
use crate::keeper::container::Phase;
use crate::keeper::format;
use crate::keeper::run::Keeper;
use crate::spec::ContainerId;
use crate::state::{ContainerState, Stats};
use crate::wire::{Request, Response, Welcome};

impl Keeper {
    /// Handles one client request.
    pub(super) fn handle_request(&mut self, reply: ReplyTo, request: Request, descriptors: Vec<OwnedFd>) {
        match request {
            Request::Hello => {
                let version = env!("CARGO_PKG_VERSION").to_owned();
                let welcome = Welcome { pid: std::process::id(), version, format_version: format::VERSION };
                self.send_response(reply, &Response::Welcome(welcome), Vec::new());
                self.send_all_backup_fds(reply);
            }
            Request::Create { spec, start } => self.create(reply, &spec, start),
            Request::Start { id } => self.start(reply, &id),
            Request::Signal { id, signal } => {
                let outcome = self.signal(&id, signal);
                self.send_result(reply, outcome);
            }
            Request::Stop { id, signal, grace_ms } => {
                let outcome = self.stop(&id, signal, grace_ms);
                self.send_result(reply, outcome);
            }
            Request::HoldLease { until_ms } => {
                self.hold_lease(Duration::from_millis(until_ms));
                self.send_done(reply);
            }
            Request::Delete { id } => self.delete(reply, &id),
            Request::List => {
                let containers = self.list();
                self.send_response(reply, &Response::List { containers }, Vec::new());
            }
            Request::Exec { id, spec } => self.exec(reply, &id, &spec),
            Request::ExecResize { exec, rows, columns } => {
                let outcome = self.exec_resize(&exec, rows, columns);
                self.send_result(reply, outcome);
            }
            Request::ExecSignal { exec, signal } => {
                let outcome = self.exec_signal(&exec, signal);
                self.send_result(reply, outcome);
            }
            Request::Attach { id, stdin } => self.attach(reply, &id, stdin),
            Request::CloseStdin { id } => {
                let outcome = self.close_stdin(&id);
                self.send_result(reply, outcome);
            }
            Request::Resize { id, rows, columns } => {
                let outcome = self.resize(&id, rows, columns);
                self.send_result(reply, outcome);
            }
            Request::Stats { id } => match self.stats(&id) {
                Ok(stats) => self.send_response(reply, &Response::Stats(Box::new(stats)), Vec::new()),
                Err(failure) => self.send_failure(reply, failure),
            },
            Request::Restore { id } => {
                let outcome = self.restore_terminal(&id, descriptors.into_iter().next());
                self.send_result(reply, outcome);
            }
            Request::Hold { id, name } => self.hold(reply, &id, name, descriptors.into_iter().next()),
            Request::Held { id } => self.send_held(reply, &id),
            Request::Shutdown => self.shut_down(reply),
            Request::HandOver { arguments } => {
                let failure = self.hand_over_to(descriptors.first(), arguments);
                self.send_failure(reply, failure);
            }
            Request::UnreadableRecords => {
                let records = self.unreadable_records().cloned().collect();
                self.send_response(reply, &Response::UnreadableRecords { records }, Vec::new());
            }
        }
    }

    fn shut_down(&mut self, reply: ReplyTo) {
        let held = self.containers.len();
        if held > 0 {
            return self.send_failure(reply, Failure::InUse { held });
        }
        self.send_done(reply);
        self.shutting_down = true;
    }

    pub(super) fn send_result(&mut self, reply: ReplyTo, outcome: Result<(), Failure>) {
        match outcome {
            Ok(()) => self.send_done(reply),
            Err(failure) => self.send_failure(reply, failure),
        }
    }

    /// Lists the containers, except those that are still being created or whose creation failed.
    fn list(&self) -> Vec<ContainerState> {
        self.containers
            .values()
            .filter(|container| {
                !matches!(
                    container.phase,
                    Phase::Building { .. } | Phase::Discarding { .. } | Phase::Failing { termination: None, .. }
                )
            })
            .map(|container| container.record.state())
            .chain(self.unreadable_running())
            .collect()
    }

    fn stats(&self, id: &ContainerId) -> Result<Stats, Failure> {
        let serial = self.find(id)?;
        let container = self.containers.get(&serial).ok_or_else(|| Failure::NotFound { id: id.clone() })?;
        if container.process.is_none() {
            return Err(container.wrong_status("queried for stats"));
        }
        Ok(cgroup::stats(&self.host.locate(&container.record.cgroup)))
    }
}
