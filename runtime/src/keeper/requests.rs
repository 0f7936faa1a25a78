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
        let outcome = match request {
            Request::Signal { id, signal } => self.signal(&id, signal),
            Request::Stop { id, signal, grace_ms } => self.stop(&id, signal, grace_ms),
            Request::Unpause { id } => self.unpause(&id),
            Request::Thaw { id } => self.end_freeze(&id),
            Request::Update { id, resources } => self.update(&id, &resources),
            Request::HoldLease { until_ms } => {
                self.hold_lease(Duration::from_millis(until_ms));
                Ok(())
            }
            Request::ExecResize { exec, rows, columns } => self.exec_resize(&exec, rows, columns),
            Request::ExecSignal { exec, signal } => self.exec_signal(&exec, signal),
            Request::CloseStdin { id } => self.close_stdin(&id),
            Request::Resize { id, rows, columns } => self.resize(&id, rows, columns),
            Request::Restore { id } => self.restore_terminal(&id, descriptors.into_iter().next()),
            Request::HandOver { arguments } => Err(self.hand_over_to(descriptors.first(), arguments)),
            // The remaining requests send their own responses, some of them later.
            Request::Hello => {
                let version = env!("CARGO_PKG_VERSION").to_owned();
                let welcome = Welcome {
                    pid: std::process::id(),
                    version,
                    format_version: format::VERSION,
                };
                self.send_response(reply, &Response::Welcome(welcome), Vec::new());
                return self.send_all_backup_fds(reply);
            }
            Request::Create { spec, start } => return self.create(reply, &spec, start),
            Request::Start { id } => return self.start(reply, &id),
            Request::Pause { id } => return self.pause(reply, &id, None),
            Request::Freeze { id, limit_ms } => return self.pause(reply, &id, Some(Duration::from_millis(limit_ms))),
            Request::Delete { id } => return self.delete(reply, &id),
            Request::List => {
                let containers = self.list();
                return self.send_response(reply, &Response::List { containers }, Vec::new());
            }
            Request::Exec { id, spec } => return self.exec(reply, &id, &spec),
            Request::Attach { id, stdin } => return self.attach(reply, &id, stdin),
            Request::Stats { id } => match self.stats(&id) {
                Ok(stats) => return self.send_response(reply, &Response::Stats(Box::new(stats)), Vec::new()),
                Err(failure) => Err(failure),
            },
            Request::Hold { id, name } => return self.hold(reply, &id, name, descriptors.into_iter().next()),
            Request::Held { id } => return self.send_held(reply, &id),
            Request::CreateNetworkNamespace { user } => match self.network_namespace_in(&user) {
                Ok(namespace) => return self.send_response(reply, &Response::Done, vec![namespace]),
                Err(failure) => Err(failure),
            },
            Request::Shutdown => return self.shut_down(reply),
            Request::UnreadableRecords => {
                let records = self.unreadable_records().cloned().collect();
                return self.send_response(reply, &Response::UnreadableRecords { records }, Vec::new());
            }
        };
        self.send_result(reply, outcome);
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
            .map(|container| {
                container
                    .record
                    .state(container.frozen_until.is_none() && self.is_paused(container))
            })
            .chain(self.unreadable_running())
            .collect()
    }

    fn stats(&self, id: &ContainerId) -> Result<Stats, Failure> {
        let serial = self.find(id)?;
        let container = self
            .containers
            .get(&serial)
            .ok_or_else(|| Failure::NotFound { id: id.clone() })?;
        if container.process.is_none() {
            return Err(container.wrong_status("queried for stats"));
        }
        Ok(cgroup::stats(&self.host.locate(&container.record.cgroup)))
    }
}
