//! Replaces the keeper's binary while its containers keep running. The old program saves its descriptors, children and
//! deadlines in a [`Handover`], and executes the new program in the same process. The new program restores them.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use super::Keeper;
use crate::failure::Failure;
use crate::keeper::error::system_failure;
use crate::keeper::handover::{ChildHandover, Handover};
use crate::sys;

impl Keeper {
    /// Executes `program` in this process. Returns only if that fails, and the keeper then continues unchanged.
    pub(super) fn hand_over_to(&mut self, program: Option<&OwnedFd>, arguments: Vec<String>) -> Failure {
        let Err(error) = self.execute(program, arguments);
        system_failure("execute the new program")(error)
    }

    fn execute(&mut self, program: Option<&OwnedFd>, arguments: Vec<String>) -> io::Result<Infallible> {
        let program = program.ok_or_else(|| io::Error::other("the request carries no descriptor"))?;
        let path = CString::new(format!("/proc/self/fd/{}", program.as_raw_fd()))?;
        let arguments = arguments.into_iter().map(CString::new).collect::<Result<Vec<_>, _>>()?;
        let arguments: Vec<&CStr> = arguments.iter().map(CString::as_c_str).collect();
        let handover = self.collect_handover()?;
        handover.save_and(self.base.records.directory(), || {
            // The close-on-exec flags need not be restored after a failure, because the keeper's children close all of
            // its descriptors explicitly.
            for descriptor in handover.descriptors() {
                sys::keep_on_exec(descriptor)?;
            }
            Err(sys::execute(&path, &arguments, &[]))
        })
    }

    fn collect_handover(&mut self) -> io::Result<Handover> {
        let listener = self
            .base
            .clients
            .listener_descriptor()
            .ok_or(io::ErrorKind::NotConnected)?;
        let without_terminal = |pid| ChildHandover { pid, terminal: None };
        let mut containers = HashMap::new();
        let mut children = Vec::new();
        for container in self.containers.iter().filter(|container| container.is_live()) {
            let is_fully_created = container.record.start_ticks.is_some();
            if is_fully_created {
                containers.insert(container.record.id.clone(), container.handover(&self.base));
            }
            children.push(without_terminal(container.record.pid));
        }
        children.extend(self.launcher.pool().pids().map(without_terminal));
        children.extend(self.execs.handover());
        children.extend(self.background.handover());
        Ok(Handover {
            lock: self.base.lock.as_raw_fd(),
            listener,
            lease: self.lease.deadline(),
            containers,
            children,
        })
    }

    /// Continues where the previous program stopped. Call it after the containers have been recovered.
    pub(in crate::keeper) fn resume(&mut self, handover: Handover) {
        let live_containers = self.containers.iter().filter(|container| container.is_live());
        let init_pids: HashSet<u32> = live_containers.map(|container| container.record.pid).collect();
        for child in &handover.children {
            if init_pids.contains(&child.pid) {
                continue;
            }
            if let Err(error) = self.background.inherit(&mut self.base.poller, child) {
                eprintln!("watch child process {}: {error}", child.pid);
            }
        }
        self.lease.hold_until(handover.lease);
    }
}
