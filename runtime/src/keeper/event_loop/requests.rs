//! Passes each client request to the part that handles it, and sends the response.

use std::os::fd::OwnedFd;
use std::time::Duration;

use super::Keeper;
use crate::failure::Failure;
use crate::keeper::clients::{IncomingRequest, ReplyTo};
use crate::keeper::format;
use crate::keeper::launch::network_namespace_in;
use crate::wire::{KeeperRequest, Response, Welcome};

/// How a request that has not failed is answered.
enum Answer {
    /// With [`Response::Done`].
    Done,
    With(Response),
    WithDescriptors(Response, Vec<OwnedFd>),
    /// The handler has responded itself, or will do so when the operation ends.
    ByHandler,
}

impl Keeper {
    pub(super) fn handle_request(&mut self, incoming: IncomingRequest) {
        let IncomingRequest {
            reply,
            request,
            descriptors,
        } = incoming;
        // No request carries more than one descriptor.
        let descriptor = descriptors.into_iter().next();
        match self.dispatch(reply, request, descriptor) {
            Ok(Answer::Done) => self.base.send_done(reply),
            Ok(Answer::With(response)) => self.base.send_response(reply, &response, Vec::new()),
            Ok(Answer::WithDescriptors(response, descriptors)) => {
                self.base.send_response(reply, &response, descriptors)
            }
            Ok(Answer::ByHandler) => {}
            Err(failure) => self.base.send_failure(reply, failure),
        }
    }

    fn dispatch(
        &mut self,
        reply: ReplyTo,
        request: KeeperRequest,
        descriptor: Option<OwnedFd>,
    ) -> Result<Answer, Failure> {
        let base = &mut self.base;
        let containers = &mut self.containers;
        match request {
            KeeperRequest::Hello => {
                self.welcome(reply);
                Ok(Answer::ByHandler)
            }
            KeeperRequest::List => {
                let containers = containers.list(base);
                Ok(Answer::With(Response::List { containers }))
            }
            KeeperRequest::UnreadableRecords => {
                let records = containers.unreadable().existing().cloned().collect();
                Ok(Answer::With(Response::UnreadableRecords { records }))
            }
            KeeperRequest::Create { spec, start } => {
                self.create(reply, &spec, start)?;
                Ok(Answer::ByHandler)
            }
            KeeperRequest::Start { id } => {
                self.start(reply, &id)?;
                Ok(Answer::ByHandler)
            }
            KeeperRequest::Signal { id, signal } => {
                containers.find_mut(&id)?.signal(base, signal)?;
                Ok(Answer::Done)
            }
            KeeperRequest::Stop { id, signal, grace_ms } => {
                let grace = grace_ms.map(Duration::from_millis);
                containers.find_mut(&id)?.stop(base, signal, grace)?;
                Ok(Answer::Done)
            }
            KeeperRequest::Delete { id } => {
                self.delete(reply, &id)?;
                Ok(Answer::ByHandler)
            }
            KeeperRequest::Pause { id } => {
                containers.find_mut(&id)?.pause(base, reply, None);
                Ok(Answer::ByHandler)
            }
            KeeperRequest::Unpause { id } => {
                containers.find_mut(&id)?.unpause(base)?;
                Ok(Answer::Done)
            }
            KeeperRequest::Freeze { id, limit_ms } => {
                let limit = Duration::from_millis(limit_ms);
                containers.find_mut(&id)?.pause(base, reply, Some(limit));
                Ok(Answer::ByHandler)
            }
            KeeperRequest::Thaw { id } => {
                containers.find_mut(&id)?.end_freeze(base)?;
                Ok(Answer::Done)
            }
            KeeperRequest::Update { id, resources } => {
                containers.find_mut(&id)?.update(base, &self.oom, &resources)?;
                Ok(Answer::Done)
            }
            KeeperRequest::Stats { id } => {
                let stats = containers.find(&id)?.stats(base)?;
                Ok(Answer::With(Response::Stats(Box::new(stats))))
            }
            KeeperRequest::Attach { id, stdin } => {
                let (streams, descriptors) = containers.find_mut(&id)?.attach(base, &mut self.attachments, stdin)?;
                Ok(Answer::WithDescriptors(Response::Attached { streams }, descriptors))
            }
            KeeperRequest::CloseStdin { id } => {
                containers.find_mut(&id)?.streams.set_stdin(None);
                Ok(Answer::Done)
            }
            KeeperRequest::Resize { id, rows, columns } => {
                containers.find(&id)?.resize(rows, columns)?;
                Ok(Answer::Done)
            }
            KeeperRequest::Restore { id } => {
                containers.find_mut(&id)?.restore_terminal(base, descriptor)?;
                Ok(Answer::Done)
            }
            KeeperRequest::Hold { id, name } => {
                containers.find_live(&id)?.streams.held().hold(&id, name, descriptor)?;
                Ok(Answer::Done)
            }
            KeeperRequest::Held { id } => {
                let held = containers.find_live(&id)?.streams.held();
                let names = held.names();
                Ok(Answer::WithDescriptors(Response::Held { names }, held.duplicates()?))
            }
            KeeperRequest::Exec { id, spec } => {
                let container = containers.find(&id)?;
                self.execs
                    .start(base, self.launcher.seccomp_cache(), reply, container, &spec)?;
                Ok(Answer::ByHandler)
            }
            KeeperRequest::ExecResize { exec, rows, columns } => {
                self.execs.resize(&exec, rows, columns)?;
                Ok(Answer::Done)
            }
            KeeperRequest::ExecSignal { exec, signal } => {
                self.execs.signal(&exec, signal)?;
                Ok(Answer::Done)
            }
            KeeperRequest::HoldLease { until_ms } => {
                self.lease.hold_until(Duration::from_millis(until_ms));
                Ok(Answer::Done)
            }
            KeeperRequest::CreateNetworkNamespace { user } => {
                let namespace = network_namespace_in(base, &user)?;
                Ok(Answer::WithDescriptors(Response::Done, vec![namespace]))
            }
            KeeperRequest::HandOver { arguments } => Err(self.hand_over_to(descriptor.as_ref(), arguments)),
            KeeperRequest::Shutdown => {
                self.begin_shutdown()?;
                Ok(Answer::Done)
            }
        }
    }

    /// Answers a new client, and then sends it the descriptors that it keeps open for each container.
    fn welcome(&mut self, reply: ReplyTo) {
        let welcome = Welcome {
            pid: std::process::id(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            format_version: format::VERSION,
        };
        self.base.send_response(reply, &Response::Welcome(welcome), Vec::new());
        for container in self.containers.iter() {
            container.send_backup_fds(&mut self.base, reply.client());
        }
    }

    /// Makes the event loop end, unless the keeper still has containers.
    fn begin_shutdown(&mut self) -> Result<(), Failure> {
        let held = self.containers.len();
        if held > 0 {
            return Err(Failure::InUse { held });
        }
        self.shutting_down = true;
        Ok(())
    }
}
