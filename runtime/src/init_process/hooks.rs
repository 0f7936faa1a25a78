//! Runs OCI hooks.
//!
//! The container's init process runs those that belong in its namespaces. The others run in a *hook runner*, which stays
//! on the host: a separate child of the keeper, or the OCI command itself. While the container is being created, the two
//! are connected by a socket: the init process sends its PID when its mounts exist, and the runner answers with the
//! outcome.
//!
//! | Stages | Process | Function | After a failure |
//! |---|---|---|---|
//! | `prestart`, `createRuntime` | Hook runner | [`run_on_host`] | The creation fails |
//! | `createContainer` | Init process | [`create`] | The creation fails |
//! | `startContainer` | Init process | [`run`] | The start fails |
//! | `poststart`, `poststop` | Hook runner | [`run_hooks`] | The other hooks still run |

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{MemfdFlags, Mode, memfd_create};
use rustix::io::dup;
use rustix::process::{Pid, PidfdFlags, pidfd_open, umask};

use crate::failure::{Stage, StartFailure};
use crate::init_process::channel::{HookRun, host_pid};
use crate::init_process::detached::new_mount;
use crate::init_process::failure::{AtStage, stage_failure};
use crate::limits::{GRACE_MAX, HOOK_OUTPUT_BYTES_MAX, HOOK_TIMEOUT};
use crate::plan::HookPlan;
use crate::spec::{Hook, HookStage};
use crate::sys;

/// Writes the bundle's `config.json` for the hooks to read. Does nothing for an OCI bundle, which already has one.
pub(super) fn write_config(plan: &HookPlan) -> Result<(), StartFailure> {
    let Some(config) = &plan.config else { return Ok(()) };
    let path = plan.config_path();
    // The configuration includes the environment, which may hold credentials.
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&path);
    file.and_then(|mut file| file.write_all(config.as_bytes()))
        .at(Stage::Hook, || path.display().to_string())
}

/// Runs the hooks that precede pivot_root, in the init process. `runner` is its socket to the hook runner.
pub(super) fn create(plan: &HookPlan, runner: OwnedFd, has_user_namespace: bool) -> Result<(), StartFailure> {
    wait_for_hooks_on_host(runner.into())?;
    let stages = [HookStage::CreateContainer];
    let has_generated_bundle = plan.config.is_some();
    if !has_user_namespace || !has_generated_bundle {
        return run(plan, &stages, std::process::id());
    }
    // A generated bundle is in the daemon's directories, which the namespace's root user cannot search. So it is
    // recreated in a tmpfs, and the hooks reach it and the root file system through descriptors that they inherit.
    let (plan, _inherited) = relocate(plan).at(Stage::Hook, || "creating the bundle".to_owned())?;
    write_config(&plan)?;
    run(&plan, &stages, std::process::id())
}

/// Returns a plan whose bundle is a new tmpfs and whose root is the working directory, both as `/proc/self/fd` paths.
/// The two descriptors that are returned with it must stay open while the hooks run.
fn relocate(plan: &HookPlan) -> io::Result<(HookPlan, [OwnedFd; 2])> {
    // A duplicate lacks the close-on-exec flag, so the hooks inherit it.
    let bundle = new_mount("tmpfs", &[], 0)?;
    let inherited_bundle = dup(bundle)?;
    let root = File::open(".")?;
    let inherited_root = dup(root)?;
    let bundle_path = format!("/proc/self/fd/{}", inherited_bundle.as_raw_fd());
    let root_path = format!("/proc/self/fd/{}", inherited_root.as_raw_fd());
    let relocated = plan.with_paths(&bundle_path, &root_path)?;
    Ok((relocated, [inherited_bundle, inherited_root]))
}

/// Sends this process's host PID to the hook runner, which then runs its hooks, and returns their outcome.
fn wait_for_hooks_on_host(mut runner: File) -> Result<(), StartFailure> {
    let pid = host_pid()?;
    let detail = || "waiting for the hooks on the host".to_owned();
    runner.write_all(&pid.to_ne_bytes()).at(Stage::Hook, detail)?;
    let answer = io::read_to_string(runner).at(Stage::Hook, detail)?;
    let outcome: Result<(), StartFailure> = serde_json::from_str(&answer)
        .map_err(io::Error::from)
        .at(Stage::Hook, detail)?;
    outcome
}

/// Does the work of a hook runner. With a socket to the init process, it waits for that process's PID, runs the hooks
/// and sends the outcome back. Without a socket, it runs all hooks and prints their failures.
pub(super) fn run_on_host(work: &HookRun, init: Option<OwnedFd>) {
    let Some(mut init) = init.map(File::from) else {
        let failures = work
            .stages
            .iter()
            .flat_map(|stage| run_hooks(&work.plan, *stage, work.pid));
        for failure in failures {
            eprintln!("{failure}");
        }
        return;
    };
    // If the socket fails, the init process has exited, and its parent reports why.
    let mut pid = [0; 4];
    if init.read_exact(&mut pid).is_ok() {
        let outcome = run(&work.plan, &work.stages, u32::from_ne_bytes(pid));
        let _gone = serde_json::to_writer(init, &outcome);
    }
}

/// Runs all hooks of a stage whose failures do not stop the container, and returns those failures.
pub(crate) fn run_hooks(plan: &HookPlan, stage: HookStage, pid: u32) -> Vec<StartFailure> {
    plan.of(&[stage])
        .filter_map(|hook| run_and_check(plan, hook, pid).err())
        .collect()
}

/// Runs the hooks of `stages` in this process's namespaces, and stops at the first failure.
pub(super) fn run(plan: &HookPlan, stages: &[HookStage], pid: u32) -> Result<(), StartFailure> {
    plan.of(stages).try_for_each(|hook| run_and_check(plan, hook, pid))
}

/// Runs one hook. Fails with its output unless it succeeds in time.
fn run_and_check(plan: &HookPlan, hook: &Hook, pid: u32) -> Result<(), StartFailure> {
    let name = || format!("{:?} hook {}", hook.stage, hook.path.display());
    let (status, output) = spawn_and_wait(hook, &plan.state(hook.stage, pid)).at(Stage::Hook, name)?;
    let problem = match status {
        Some(status) if status.success() => return Ok(()),
        Some(status) => format!("failed ({status})"),
        None => "timed out".to_owned(),
    };
    Err(stage_failure(
        Stage::Hook,
        format!("the {} {problem}; its output: {:?}", name(), output.trim()),
    ))
}

/// Returns the hook's exit status, or `None` if it timed out, and the beginning of its output.
fn spawn_and_wait(hook: &Hook, state: &str) -> io::Result<(Option<ExitStatus>, String)> {
    // Unlike pipes, files never block the hook, and need not be closed by the processes that it leaves behind.
    let memory_file = || memfd_create("hook", MemfdFlags::CLOEXEC).map(File::from);
    let mut input = memory_file()?;
    let mut output = memory_file()?;
    input.write_all(state.as_bytes())?;
    input.rewind()?;

    let mut command = Command::new(&hook.path);
    if let Some((name, arguments)) = hook.args.split_first() {
        command.arg0(name).args(arguments);
    }
    command
        .env_clear()
        .envs(hook.env.iter().filter_map(|pair| pair.split_once('=')));
    command
        .stdin(input)
        .stdout(output.try_clone()?)
        .stderr(output.try_clone()?);
    sys::unblock_signals_of(&mut command);
    // The init process has no umask while it sets up a container, so set the usual one for the hook to inherit.
    let own_umask = umask(Mode::from_raw_mode(0o022));
    let spawned = command.spawn();
    umask(own_umask);
    let mut child = spawned?;

    let pidfd = pidfd_open(Pid::from_child(&child), PidfdFlags::empty())?;
    let seconds = hook
        .timeout_s
        .unwrap_or(HOOK_TIMEOUT.as_secs())
        .min(GRACE_MAX.as_secs());
    let timeout = Timespec {
        tv_sec: seconds.cast_signed(),
        tv_nsec: 0,
    };
    let has_exited = poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&timeout))? > 0;
    if !has_exited {
        child.kill()?;
    }
    let status = child.wait()?;

    let mut text = Vec::new();
    output.rewind()?;
    output.take(HOOK_OUTPUT_BYTES_MAX).read_to_end(&mut text)?;
    Ok((
        has_exited.then_some(status),
        String::from_utf8_lossy(&text).into_owned(),
    ))
}
