//! The optional minimal init (`--init`). It runs the command as its child, forwards signals, reaps orphans and exits
//! with the command's status.

use rustix::process::{Pid, getpid, setpgid};

use crate::failure::{Stage, StartFailure};
use crate::init_process::failure::AtStage;
use crate::signal::Signal;
use crate::sys::{self, Cloned, SingleThread, WaitStatus};

/// Shows this process under docker-init's name and command line instead of the keeper's, which contains host paths.
/// Failures are ignored.
pub(super) fn set_process_title(command: &[String]) {
    let words = ["/sbin/docker-init", "--"]
        .into_iter()
        .chain(command.iter().map(String::as_str));
    let line: Vec<u8> = words.flat_map(|word| word.bytes().chain([0])).collect();
    let _unnamed = rustix::thread::set_name(c"docker-init");
    let _unshown = sys::set_command_line(line.leak());
}

/// Makes this process the init. Returns only in the forked child, which then execs the command.
pub(super) fn supervise(single: &SingleThread, terminal: bool) -> Result<(), StartFailure> {
    sys::block_signals().at(Stage::Execute, || "blocking signals".to_owned())?;
    match sys::clone_process(single, 0, None).at(Stage::Clone, || "forking the command from the init".to_owned())? {
        Cloned::Child => {
            // Use a new foreground process group so that keyboard signals go to the command.
            setpgid(None, None).at(Stage::Execute, || "creating a process group".to_owned())?;
            if terminal {
                rustix::termios::tcsetpgrp(std::io::stdin(), getpid())
                    .at(Stage::Terminal, || "setting the foreground process group".to_owned())?;
            }
            sys::reset_signals().at(Stage::Execute, || "unblocking signals".to_owned())
        }
        Cloned::Parent { pid, pidfd } => {
            // `reap_until` closes this descriptor by number with all the others, so it must not be closed again.
            std::mem::forget(pidfd);
            sys::exit_now(match reap_until(pid) {
                Some(WaitStatus::Exited(code)) => code,
                Some(WaitStatus::Killed(signal)) => 128 + signal,
                None => EXIT_BROKEN,
            })
        }
    }
}

/// Reaps children and forwards signals until the process `command` exits. Returns `None` if a system call fails.
fn reap_until(command: u32) -> Option<WaitStatus> {
    // This also closes the control socket, whose EOF tells the keeper that exec succeeded.
    sys::close_descriptors_from(3).ok()?;
    let child = Pid::from_raw(i32::try_from(command).ok()?)?;
    loop {
        let number = sys::wait_for_signal().ok()?;
        if number == libc::SIGCHLD {
            while let Some((pid, status)) = sys::reap_any() {
                if pid == command {
                    return Some(status);
                }
            }
        } else {
            forward(child, number);
        }
    }
}

fn forward(child: Pid, number: i32) {
    if let Ok(signal) = Signal::from_number(number) {
        // If the child just exited, its SIGCHLD is pending.
        let _gone = sys::send_signal_to(child.as_raw_nonzero().get(), signal);
    }
}

/// Exit code if the init itself fails (EX_OSERR).
const EXIT_BROKEN: i32 = 71;
