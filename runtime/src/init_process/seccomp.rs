//! Installs the seccomp filter, and passes its notification descriptor to the listener.

use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use serde_json::Value;

use crate::failure::{Stage, StartFailure};
use crate::init_process::channel::host_pid;
use crate::init_process::failure::AtStage;
use crate::plan::ProcessPlan;
use crate::sys::{self, Instruction};
use crate::wire::send_all;

/// A connection to the program that answers the filter's notifications.
pub(super) struct Listener {
    socket: UnixStream,
    /// The OCI container process state.
    message: Value,
}

impl Listener {
    /// Returns `None` if the filter sends no notifications. Must run in the host's mount namespace.
    pub(super) fn connect(process: &ProcessPlan) -> Result<Option<Self>, StartFailure> {
        let Some(listener) = &process.options.seccomp_listener else {
            return Ok(None);
        };
        let socket = UnixStream::connect(&listener.path)
            .at(Stage::Seccomp, || format!("listener {}", listener.path.display()))?;
        Ok(Some(Self {
            socket,
            message: listener.message.clone(),
        }))
    }

    /// Puts this process's host PID into the message. If the container's state has no PID yet, which is written as 0,
    /// this is its init process, and the state gets the same PID. Needs the host's `/proc`.
    pub(super) fn set_pid(&mut self) -> Result<(), StartFailure> {
        let pid = host_pid()?;
        self.message["pid"] = pid.into();
        if self.message["state"]["pid"] == 0 {
            self.message["state"]["pid"] = pid.into();
        }
        Ok(())
    }
}

pub(super) fn install_filter(process: &ProcessPlan, listener: Option<Listener>) -> Result<(), StartFailure> {
    let Some(words) = &process.seccomp else { return Ok(()) };
    let program: Vec<Instruction> = words.iter().map(|word| Instruction::from_word(*word)).collect();
    // Serialize the message before installing the filter. Allocating may make a system call that the filter notifies,
    // which would block forever while the listener does not yet have the descriptor.
    let listener = listener.map(|listener| (listener.socket, listener.message.to_string()));
    let notifications = sys::install_filter(&program, process.options.seccomp_flags, listener.is_some())
        .at(Stage::Seccomp, || format!("{} instructions", program.len()))?;
    let (Some((socket, message)), Some(notifications)) = (listener, notifications) else {
        return Ok(());
    };
    send_all(socket, message.as_bytes(), &[notifications.as_fd()]).at(Stage::Seccomp, || "the listener".to_owned())
}
