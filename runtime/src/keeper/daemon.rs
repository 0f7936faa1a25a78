//! Starts the keeper, the process that supervises all containers of a host. It re-executes from a read-only mount of
//! the binary (with `--sealed`), takes the lock, moves to its own session and cgroup, and opens the socket.

use std::collections::HashMap;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::Path;

use rustix::fs::{CWD, FlockOperation, flock};
use rustix::mount::{OpenTreeFlags, open_tree};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Resource, Rlimit, chdir, getrlimit, setrlimit, setsid};
use rustix::stdio::{dup2_stderr, dup2_stdin, dup2_stdout};

use crate::cgroup::{self, Step};
use crate::keeper::event_loop::Keeper;
use crate::keeper::handover::Handover;
use crate::keeper::host::HostInfo;
use crate::keeper::{KeepError, KeepOptions, format};
use crate::sys::{self, Cloned, MountAttributes, SingleThread};

/// Runs a keeper until it is asked to shut down. With `--detach`, returns once the background keeper is serving.
///
/// # Errors
/// Fails if the keeper cannot start.
pub fn keep(options: &KeepOptions) -> Result<(), KeepError> {
    let single = SingleThread::prove().map_err(KeepError::host("count the threads"))?;
    if !options.sealed {
        return Err(KeepError::Host {
            what: "execute a read-only copy of this program".to_owned(),
            source: reexec_read_only(),
        });
    }
    if options.resume {
        return resume(single, options);
    }
    if !options.detach {
        return serve(single, options, &mut None);
    }
    serve_in_background(single, options)
}

/// Forks the keeper. In the parent, called the *launcher*, this returns once the child has reported through a pipe that
/// it is serving, or why it has failed. In the child, it returns when the keeper ends.
fn serve_in_background(single: SingleThread, options: &KeepOptions) -> Result<(), KeepError> {
    let (reader, writer) = pipe().map_err(KeepError::host("create a pipe"))?;
    match sys::clone_process(&single, 0, None).map_err(KeepError::host("fork the background process"))? {
        Cloned::Child => {
            drop(reader);
            let mut report = Some(File::from(writer));
            let outcome = serve(single, options, &mut report);
            if let (Err(error), Some(mut report)) = (&outcome, report) {
                // The keeper failed before serving, so the launcher is still listening unless it was killed.
                let _launcher_gone = writeln!(report, "{}", shoal_fs::chain(error));
            }
            outcome
        }
        Cloned::Parent { .. } => {
            drop(writer);
            let mut line = String::new();
            // Read one line rather than to EOF, because the background process keeps its end open.
            BufReader::new(reader)
                .read_line(&mut line)
                .map_err(KeepError::host("read the status of the background process"))?;
            if line == SERVING {
                Ok(())
            } else {
                Err(launch_error(&line))
            }
        }
    }
}

fn launch_error(line: &str) -> KeepError {
    match line.trim() {
        "" => KeepError::Background("the background process exited without a message".to_owned()),
        message => KeepError::Background(message.to_owned()),
    }
}

/// Re-executes this program from a detached read-only mount, so that a container that opens `/proc/PID/exe` of a
/// process joining it cannot overwrite the binary (CVE-2019-5736). Returns only if that fails.
fn reexec_read_only() -> io::Error {
    let try_reexec = || -> io::Result<io::Error> {
        // Drop the launcher's descriptors along with its environment. An activation socket from systemd would otherwise
        // stay open after the daemon has exited.
        sys::close_on_exec_from(3)?;
        let mount = read_only_program()?;
        let path = std::ffi::CString::new(format!("/proc/self/fd/{}", mount.as_fd().as_raw_fd()))?;
        let mut arguments: Vec<std::ffi::CString> = Vec::new();
        for argument in std::env::args_os() {
            arguments.push(std::ffi::CString::new(argument.as_bytes())?);
        }
        arguments.push(c"--sealed".to_owned());
        let arguments: Vec<&std::ffi::CStr> = arguments.iter().map(|argument| argument.as_c_str()).collect();
        Ok(sys::execute(&path, &arguments, &[]))
    };
    try_reexec().unwrap_or_else(|error| error)
}

/// A detached read-only mount of this program's file.
pub(super) fn read_only_program() -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let mount = open_tree(CWD, std::env::current_exe()?, flags)?;
    sys::set_attributes(
        &mount,
        MountAttributes {
            set: sys::ATTR_RDONLY,
            ..MountAttributes::default()
        },
    )?;
    Ok(mount)
}

fn pipe() -> io::Result<(File, OwnedFd)> {
    let (reader, writer) = pipe_with(PipeFlags::CLOEXEC)?;
    Ok((File::from(reader), writer))
}

/// Starts a new keeper in this process and runs it. `ready` is the pipe to a waiting launcher. It is taken once the
/// keeper serves, so after an earlier failure the caller can still report the error through it.
fn serve(single: SingleThread, options: &KeepOptions, ready: &mut Option<File>) -> Result<(), KeepError> {
    let state = &options.state_directory;
    let bad_state = |source| KeepError::StateDirectory {
        path: state.clone(),
        source,
    };
    create_private_directory(state).map_err(bad_state)?;
    let lock = lock(state)?;
    format::check(state)
        .and_then(|()| format::mark(state))
        .map_err(bad_state)?;
    reset_signals_and_name()?;
    if options.detach {
        detach(state).map_err(bad_state)?;
    }
    raise_open_files()?;
    // This fails if root lacks CAP_SYS_RESOURCE. The keeper can then be OOM-killed like any process, and is restarted.
    let _allowed = std::fs::write("/proc/self/oom_score_adj", "-999");
    let host = HostInfo::detect(&options.socket, &options.cgroup_parent)?;
    enter_own_cgroup(&host)?;
    let mut keeper = Keeper::new(single, options, host, lock.into())?;
    keeper.recover(&HashMap::new()).map_err(bad_state)?;
    let listener = listen(&options.socket)?;
    let keeper = keeper.listen(listener)?;
    if let Some(mut ready) = ready.take() {
        ready
            .write_all(SERVING.as_bytes())
            .map_err(KeepError::host("notify the launcher"))?;
    }
    keeper.run()
}

/// Continues after a takeover, in which a running keeper has executed this binary. The session, cgroup, lock and socket
/// are those of the previous program, and `shoal-runtime take-over` has checked the format version.
fn resume(single: SingleThread, options: &KeepOptions) -> Result<(), KeepError> {
    let state = &options.state_directory;
    let bad_state = |source| KeepError::StateDirectory {
        path: state.clone(),
        source,
    };
    let handover = Handover::take(state).map_err(bad_state)?;
    let lock = sys::inherit_descriptor(handover.lock).map_err(KeepError::host("inherit the lock"))?;
    let listener = sys::inherit_descriptor(handover.listener).map_err(KeepError::host("inherit the socket"))?;
    if let Err(error) = format::mark(state) {
        // Only log this, because exiting would kill the leased containers.
        eprintln!("write the format version in {}: {error}", state.display());
    }
    reset_signals_and_name()?;
    raise_open_files()?;
    let mut keeper = Keeper::new(
        single,
        options,
        HostInfo::detect(&options.socket, &options.cgroup_parent)?,
        lock,
    )?;
    keeper.recover(&handover.containers).map_err(bad_state)?;
    keeper.resume(handover);
    keeper.listen(listener.into())?.run()
}

fn reset_signals_and_name() -> Result<(), KeepError> {
    sys::default_signals();
    // The executable's name is now a descriptor number, so set a meaningful one.
    rustix::thread::set_name(c"shoal-keeper").map_err(|e| KeepError::host("set the process name")(e.into()))
}

fn create_private_directory(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    std::fs::set_permissions(directory, PermissionsExt::from_mode(0o700))
}

/// Takes the lock that allows only one keeper per state directory. It is held until the keeper exits.
fn lock(state: &Path) -> Result<File, KeepError> {
    let open = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(state.join("lock"));
    let file = open.map_err(|source| KeepError::StateDirectory {
        path: state.to_owned(),
        source,
    })?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(KeepError::Running { path: state.to_owned() }),
        Err(error) => Err(KeepError::StateDirectory {
            path: state.to_owned(),
            source: error.into(),
        }),
    }
}

/// Detaches from the launcher: starts a new session and redirects stderr to a log file.
fn detach(state: &Path) -> io::Result<()> {
    setsid()?;
    chdir("/")?;
    let null = File::options().read(true).write(true).open("/dev/null")?;
    let log = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(state.join("keeper.log"))?;
    dup2_stdin(&null)?;
    dup2_stdout(&null)?;
    dup2_stderr(&log)?;
    Ok(())
}

/// Raises the soft `RLIMIT_NOFILE` to the hard limit, because each container needs several descriptors.
fn raise_open_files() -> Result<(), KeepError> {
    let hard = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: hard,
            maximum: hard,
        },
    )
    .map_err(|error| KeepError::host("raise the open file limit")(error.into()))
}

/// Leaves the launcher's cgroup, so that stopping the launcher (`systemctl stop`) does not kill the keeper.
fn enter_own_cgroup(host: &HostInfo) -> Result<(), KeepError> {
    let plan = host.own_cgroup().map_err(|failure| KeepError::Host {
        what: format!("create a cgroup for the keeper: {failure}"),
        source: io::ErrorKind::InvalidInput.into(),
    })?;
    // Skip the device rules, which apply only to containers.
    let create_steps = plan
        .own
        .iter()
        .filter(|step| matches!(step, Step::MakeDirectory(_) | Step::InheritCpuset(_)));
    cgroup::apply(plan.ancestors.iter().chain(create_steps))
        .and_then(|()| cgroup::enter(&plan.location))
        .map_err(|error| KeepError::Host {
            what: error.what,
            source: error.source,
        })?;
    // On a hybrid host, systemd finds a unit's processes in the v2 hierarchy, which the keeper does not otherwise use.
    // Leave the unit there too, by moving to the root. The PID 0 stands for the writer.
    let unified = Path::new("/sys/fs/cgroup/unified/cgroup.procs");
    if Path::new("/run/systemd/system").exists() && unified.exists() {
        std::fs::write(unified, "0").map_err(KeepError::host(format!("write {}", unified.display())))?;
    }
    Ok(())
}

fn listen(socket: &Path) -> Result<UnixListener, KeepError> {
    bind_private(socket).map_err(|source| KeepError::Listen {
        path: socket.to_owned(),
        source,
    })
}

/// Binds a non-blocking socket that only this user can connect to, replacing any file at its path.
fn bind_private(socket: &Path) -> io::Result<UnixListener> {
    if let Some(directory) = socket.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    match std::fs::remove_file(socket) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    // Set the umask before bind so that the socket is never accessible to other users.
    let previous_umask = rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o177));
    let listener = UnixListener::bind(socket);
    rustix::process::umask(previous_umask);
    let listener = listener?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// The line that signals readiness to the launcher.
const SERVING: &str = "serving\n";
