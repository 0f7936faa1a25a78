//! Signals, stops and kills a container.

use std::time::Duration;

use super::Container;
use crate::cgroup;
use crate::failure::Failure;
use crate::keeper::base::Base;
use crate::keeper::error::system_failure;
use crate::keeper::timers::TimerKind;
use crate::signal::Signal;
use crate::sys::{self, SignalError};

impl Container {
    /// Sends a signal to the init process. SIGKILL also thaws the container.
    pub(in crate::keeper) fn signal(&mut self, base: &mut Base, signal: Signal) -> Result<(), Failure> {
        let process = self.running_process().ok_or_else(|| self.wrong_status("signalled"))?;
        match sys::send_signal(&process.descriptor, signal) {
            Ok(()) if signal == Signal::KILL => self.thaw(base),
            Ok(()) => Ok(()),
            Err(SignalError::Exited) => Err(self.wrong_status("signalled")),
            Err(SignalError::Other(error)) => Err(system_failure("send the signal")(error)),
        }
    }

    /// Sends `signal` or the container's own stop signal, and thaws the container. With a `grace` period, the container
    /// is killed when that expires.
    pub(in crate::keeper) fn stop(
        &mut self,
        base: &mut Base,
        signal: Option<Signal>,
        grace: Option<Duration>,
    ) -> Result<(), Failure> {
        let Some(process) = self.running_process() else {
            // Only SIGKILL affects an init process that has not executed the command yet.
            return self.kill(base);
        };
        match sys::send_signal(&process.descriptor, signal.unwrap_or(self.record.stop_signal)) {
            Ok(()) | Err(SignalError::Exited) => {}
            Err(SignalError::Other(error)) => return Err(system_failure("send the signal")(error)),
        }
        self.stops += 1;
        if let Some(grace) = grace {
            base.timers.add(grace, TimerKind::Kill(self.serial, self.stops));
        }
        self.thaw(base)
    }

    /// Kills the container, unless a later stop has replaced the one with the number `stop`.
    pub(in crate::keeper) fn grace_period_expired(&mut self, base: &mut Base, stop: u64) {
        if self.stops != stop {
            return;
        }
        if let Err(failure) = self.kill(base) {
            eprintln!("failed to kill {}: {failure}", self.record.id);
        }
    }

    /// Kills all of the container's processes. Does nothing if its init process has been reaped.
    pub(in crate::keeper) fn kill(&mut self, base: &mut Base) -> Result<(), Failure> {
        let Some(process) = &self.process else {
            return Ok(());
        };
        let outcome = sys::send_signal(&process.descriptor, Signal::KILL);
        self.kill_members_in_shared_pid_namespace(base);
        match outcome {
            Ok(()) | Err(SignalError::Exited) => self.thaw(base),
            Err(SignalError::Other(error)) => Err(system_failure("kill the init process")(error)),
        }
    }

    /// Kills all processes in the cgroup if the container has no PID namespace of its own, because they then do not exit
    /// with the init process.
    pub(in crate::keeper) fn kill_members_in_shared_pid_namespace(&self, base: &Base) {
        if !self.record.host_pids {
            return;
        }
        if let Err(error) = cgroup::kill(&self.cgroup(base)) {
            eprintln!("failed to kill the processes of {}: {error}", self.record.id);
        }
    }
}
