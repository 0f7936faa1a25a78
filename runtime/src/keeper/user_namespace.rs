//! The keeper's part in user namespaces: it creates their network namespaces, which takes a single-threaded process, and
//! follows a container's child through the fork that enters its PID namespace.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::process::{WaitId, WaitIdOptions, waitid};

use crate::failure::Failure;
use crate::init_process::create_network_namespace;
use crate::keeper::container::{Container, Phase, WatchedFd};
use crate::keeper::poll::{Serial, Source};
use crate::keeper::run::Keeper;
use crate::keeper::start::system_failure;
use crate::plan::UserPlan;
use crate::spec::UserNamespace;

impl Keeper {
    pub(super) fn network_namespace_in(&self, user: &UserNamespace) -> Result<OwnedFd, Failure> {
        UserPlan::of(user)?;
        let operation = format!(
            "create a network namespace in the user namespace {}",
            user.path.display()
        );
        create_network_namespace(&self.single, user).map_err(system_failure(&operation))
    }

    /// Makes the process `pid` the container's init process, in place of the child that forked it and is exiting.
    pub(super) fn follow_fork(
        &mut self,
        serial: Serial,
        container: &mut Container,
        pid: u32,
        pidfd: Option<OwnedFd>,
    ) -> io::Result<()> {
        let descriptor = pidfd.ok_or(io::ErrorKind::InvalidData)?;
        let token = self.poller.watch(&descriptor, Source::Exit(serial))?;
        if let Some(first) = container.process.replace(WatchedFd { descriptor, token }) {
            let _reaped = waitid(WaitId::PidFd(first.descriptor.as_fd()), WaitIdOptions::EXITED);
            first.close(&mut self.poller);
        }
        container.record.pid = pid;
        // A kill that was meant for the container has hit only the first process.
        if !matches!(container.phase, Phase::Building { .. }) || !container.deleting.is_empty() {
            return self.kill(container).map_err(io::Error::other);
        }
        self.records
            .begin(&container.record, &self.records.read_spec(&container.record.id)?)
    }
}
