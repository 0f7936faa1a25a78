//! The commands that change a container's status: `start`, `kill`, `pause`, `resume` and `delete`.

use std::time::{Duration, Instant};

use crate::cgroup;
use crate::init_process::start_created;
use crate::limits::FREEZE_TIMEOUT;
use crate::oci::arguments::Global;
use crate::oci::container::{Container, Status};
use crate::oci::create::NO_PROCESS;
use crate::oci::error::{Context, Error, Result};
use crate::oci::store::StateDirectory;
use crate::signal::Signal;
use crate::spec::ContainerId;

pub(super) fn start(global: &Global, id: ContainerId) -> Result<()> {
    let container = Container::lock(&global.root, id)?;
    match container.status() {
        Status::Created => {}
        Status::Stopped => return Err(Error::refused("cannot start a container that has stopped")),
        Status::Running => return Err(Error::refused("cannot start an already running container")),
        status => {
            return Err(Error::refused(format!(
                "cannot start a container in the {status} state"
            )));
        }
    }
    if container.config()?.process().is_none() {
        return Err(Error::refused(NO_PROCESS));
    }
    start_created(container.directory.connect_for_start()?)?;
    container.directory.unlock();
    container.run_poststart_hooks(global);
    Ok(())
}

/// Sends a signal to the init process or, with `all`, to every process. SIGKILL always ends every process.
///
/// Fails with `NotRunning` if the init process has exited, unless `all` is set or the signal is SIGKILL for a container
/// that shares its PID namespace.
pub(super) fn kill(container: &Container, signal: &str, all: bool) -> Result<()> {
    let is_alive = container.init.is_some();
    // Signal 0 only asks whether the process exists.
    let signal = match signal {
        "0" => None,
        name => Some(Signal::parse(name).map_err(|error| Error::refused(format!("unknown signal: {error}")))?),
    };
    // In a shared PID namespace, other processes can outlive the init process.
    let shares_pid_namespace = !container.record.own_pid_namespace;
    let may_have_processes = is_alive || shares_pid_namespace;
    match signal {
        Some(Signal::KILL) => container.kill()?,
        Some(signal) if all && may_have_processes => {
            cgroup::signal_all(&container.record.cgroup, signal);
        }
        Some(signal) if is_alive => container.signal(signal)?,
        _ => {}
    }
    let succeeds_without_init = all || (shares_pid_namespace && signal == Some(Signal::KILL));
    if is_alive || succeeds_without_init {
        Ok(())
    } else {
        Err(Error::NotRunning)
    }
}

pub(super) fn pause(global: &Global, id: ContainerId) -> Result<()> {
    let container = Container::lock(&global.root, id)?;
    if !matches!(container.status(), Status::Created | Status::Running) {
        return Err(Error::NotRunning);
    }
    let location = &container.record.cgroup;
    let deadline = Instant::now() + FREEZE_TIMEOUT;
    while !cgroup::freeze(location).context("freeze the cgroup")? {
        if Instant::now() > deadline {
            cgroup::thaw(location).context("thaw the cgroup")?;
            return Err(Error::refused(
                "unable to freeze: a process is blocked in the kernel; try again later",
            ));
        }
        // Poll, because cgroup v1 does not notify when a cgroup has become frozen.
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

pub(super) fn resume(global: &Global, id: ContainerId) -> Result<()> {
    let container = Container::lock(&global.root, id)?;
    if container.status() != Status::Paused {
        return Err(Error::NotPaused);
    }
    cgroup::thaw(&container.record.cgroup).context("thaw the cgroup")
}

pub(super) fn delete(global: &Global, id: ContainerId, force: bool) -> Result<()> {
    match delete_existing(global, id, force) {
        Err(Error::NotFound) if force => Ok(()),
        outcome => outcome,
    }
}

/// Like [`delete`], but fails with `NotFound` for a missing container even with `force`.
fn delete_existing(global: &Global, id: ContainerId, force: bool) -> Result<()> {
    if force && let Ok(container) = Container::open(&global.root, id.clone()) {
        // Kill before locking, because the command that holds the lock may be waiting for the container.
        container.kill()?;
    }
    let directory = StateDirectory::open(&global.root, &id)?;
    directory.lock()?;
    let container = match directory.read_record() {
        // `create` was killed before it wrote the record, so only the directory exists.
        Err(Error::NotFound) => return directory.remove(),
        record => Container::new(id, directory, record?)?,
    };
    match container.status() {
        status @ (Status::Running | Status::Paused) if !force => Err(Error::refused(format!(
            "cannot delete container {} that is not stopped: {status}",
            container.id
        ))),
        _ => container.destroy(global),
    }
}
