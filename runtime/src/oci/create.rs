//! `create` and `run`. The record is written before anything else exists, so `delete` can clean up after a command that
//! was killed at any point. A command that fails cleans up by itself.

use std::fs;
use std::os::fd::OwnedFd;

use oci_spec::runtime::{LinuxNamespaceType, Spec};

use crate::cgroup::CgroupPlan;
use crate::init_process::{Launched, launch, own_capabilities};
use crate::oci::arguments::{Create, Global, Run};
use crate::oci::cgroups::NewCgroup;
use crate::oci::container::Container;
use crate::oci::error::{Context, Error, Result};
use crate::oci::foreground::Foreground;
use crate::oci::record::{ProcessIdentity, Record};
use crate::oci::store::StateDirectory;
use crate::oci::{bundle, log};
use crate::plan::StartPlan;
use crate::plan::oci::{Options, start_plan};
use crate::spec::ContainerId;
use crate::sys::SingleThread;

/// What happens once the container exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// `create`: the init process waits for a later `start` command.
    WaitForStart,
    /// `run --detach`: the container starts, and this program exits.
    Detach,
    /// `run`: the container starts, and this program waits for it to exit.
    Foreground,
}

pub(super) fn create(single: &SingleThread, global: &Global, options: &Create) -> Result<()> {
    Creation::load(global, options, Mode::WaitForStart)?
        .perform(single)
        .map(drop)
}

/// Returns the container's exit code, or 0 if it is detached.
pub(super) fn run(single: &SingleThread, global: &Global, options: &Run) -> Result<u8> {
    let mode = if options.detach { Mode::Detach } else { Mode::Foreground };
    if mode == Mode::Foreground && !options.no_subreaper {
        rustix::process::set_child_subreaper(Some(rustix::process::getpid())).context("become a subreaper")?;
    }
    let (container, process, foreground) = Creation::load(global, &options.create, mode)?.perform(single)?;
    container.run_poststart_hooks(global);
    let Some(foreground) = foreground else { return Ok(0) };
    let code = foreground.wait(&process);
    if !options.keep {
        clean_up(global, &container);
    }
    code
}

/// Deletes the container. A failure is only logged, so that it does not replace the command's outcome.
fn clean_up(global: &Global, container: &Container) {
    match container.directory.lock().and_then(|()| container.destroy(global)) {
        // Another command may have deleted it.
        Ok(()) | Err(Error::NotFound) => {}
        Err(error) => global.warn(format_args!("failed to delete the container: {error}")),
    }
}

/// A validated request to create a container.
struct Creation<'a> {
    global: &'a Global,
    options: &'a Create,
    mode: Mode,
    /// The content of `config.json`.
    config: Vec<u8>,
    record: Record,
    cgroup: NewCgroup,
    plan: StartPlan,
}

impl<'a> Creation<'a> {
    /// Reads the bundle and plans the container, without changing anything on the host.
    fn load(global: &'a Global, options: &'a Create, mode: Mode) -> Result<Self> {
        let activated = activated_sockets();
        let preserved_descriptors = options.handoff.inherited_descriptors(activated)?;
        let bundle = fs::canonicalize(&options.bundle).context(format_args!("bundle {}", options.bundle.display()))?;
        let path = bundle.join("config.json");
        let mut warnings = Vec::new();
        let config = bundle::read(&path)?;
        let mut spec: Spec = bundle::parse(&path, &config, &mut warnings)?;
        if spec.process().is_none() && mode != Mode::WaitForStart {
            return Err(Error::refused(NO_PROCESS));
        }
        add_socket_activation_variables(&mut spec, activated);
        let id = &options.target.id;
        let cgroup = NewCgroup::plan(global, id, &spec)?;
        let location = cgroup.location().clone();
        // `NewCgroup` sets the cgroup up, so the start plan gets its location and no steps.
        let existing_cgroup = CgroupPlan {
            ancestors: Vec::new(),
            own: Vec::new(),
            limits: Vec::new(),
            location,
        };
        let capabilities = own_capabilities();
        let planning = Options {
            id: id.as_str(),
            bundle: &bundle,
            no_pivot: options.no_pivot,
            no_new_keyring: options.no_new_keyring,
            preserved_descriptors,
            capabilities,
        };
        let plan = start_plan(&spec, &planning, existing_cgroup, &mut warnings)?;
        options
            .handoff
            .check_terminal(plan.process.terminal, mode != Mode::Foreground)?;
        for warning in &warnings {
            global.warn_in_log(warning);
        }

        let record = Record {
            oci_version: spec.version().clone(),
            bundle,
            rootfs: plan.rootfs.mountpoint.clone(),
            created: log::now(),
            annotations: spec.annotations().clone().into_iter().flatten().collect(),
            cgroup: cgroup.location().clone(),
            scope: cgroup.scope.clone(),
            own_pid_namespace: creates_pid_namespace(&spec),
            has_late_hooks: has_late_hooks(&spec),
            init: None,
        };
        Ok(Self {
            global,
            options,
            mode,
            config,
            record,
            cgroup,
            plan,
        })
    }

    /// Creates the container and, unless it must wait for `start`, starts it. Returns the unlocked container, its init
    /// process and, in foreground mode, the means to wait for that process.
    fn perform(self, single: &SingleThread) -> Result<(Container, Launched, Option<Foreground>)> {
        let Self {
            global,
            options,
            mode,
            config,
            record,
            cgroup,
            plan,
        } = self;
        let directory = create_state_directory(global, &options.target.id, &cgroup, config, &record)?;
        let mut container = Container::new(options.target.id.clone(), directory, record)?;
        let spawn = || -> Result<Launched> {
            let start_socket = match mode {
                Mode::WaitForStart => Some(container.directory.listen_for_start()?),
                Mode::Detach | Mode::Foreground => None,
            };
            Ok(launch(single, plan, cgroup.create()?, start_socket)?)
        };
        let mut process = spawn().inspect_err(|_| clean_up(global, &container))?;
        let prepared = wait_for_setup(&mut container, &cgroup, &mut process, options);
        match prepared.and_then(|master| start_or_detach(&container, &mut process, master, mode)) {
            Ok(foreground) => {
                global.debug(format_args!(
                    "created process {} in the cgroup {}",
                    process.pid,
                    cgroup.location().path
                ));
                Ok((container, process, foreground))
            }
            Err(error) => {
                process.abort();
                options.handoff.withdraw();
                clean_up(global, &container);
                Err(error)
            }
        }
    }
}

/// Claims the ID, and stores the configuration and the record. Returns the locked directory. After a failure it removes
/// only that directory, because the cgroup may be another container's.
fn create_state_directory(
    global: &Global,
    id: &ContainerId,
    cgroup: &NewCgroup,
    config: Vec<u8>,
    record: &Record,
) -> Result<StateDirectory> {
    let directory = StateDirectory::create(&global.root, id)?;
    let recorded = cgroup.check_unused().and_then(|()| {
        fs::write(directory.config(), config).context("copy config.json to the state directory")?;
        directory.write_record(record)
    });
    if let Err(error) = recorded {
        let _removed = directory.remove();
        return Err(error);
    }
    Ok(directory)
}

/// Tells the container's process how many sockets it inherits from systemd, if any; see sd_listen_fds(3).
fn add_socket_activation_variables(spec: &mut Spec, sockets: u16) {
    if sockets > 0
        && let Some(process) = spec.process_mut()
    {
        let variables = [format!("LISTEN_FDS={sockets}"), "LISTEN_PID=1".to_owned()];
        process.env_mut().get_or_insert_default().extend(variables);
    }
}

fn creates_pid_namespace(spec: &Spec) -> bool {
    let Some(linux) = spec.linux() else { return false };
    linux.namespaces().iter().flatten().any(|namespace| {
        let is_new = namespace.path().as_ref().is_none_or(|path| path.is_empty());
        namespace.typ() == LinuxNamespaceType::Pid && is_new
    })
}

/// Returns whether there are `poststart` or `poststop` hooks, which a later command may have to run.
fn has_late_hooks(spec: &Spec) -> bool {
    let Some(hooks) = spec.hooks() else { return false };
    let stages = [hooks.poststart(), hooks.poststop()];
    stages.into_iter().flatten().any(|hooks| !hooks.is_empty())
}

/// Waits until the init process has set up the container, and records it. Then delivers the PID file and the
/// descriptors that the command line asks for. Returns the terminal's master if this process must relay it.
fn wait_for_setup(
    container: &mut Container,
    cgroup: &NewCgroup,
    process: &mut Launched,
    options: &Create,
) -> Result<Option<OwnedFd>> {
    cgroup.start_scope(process.pid)?;
    let master = process.prepare()?;
    container.record.init = Some(ProcessIdentity::of(process.pid).context("examine the init process")?);
    container.init = Some(process.pidfd.try_clone().context("duplicate a pidfd")?);
    container.directory.write_record(&container.record)?;
    options.handoff.deliver(process, master)
}

/// Lets the prepared init process go on, either to wait for `start` or to execute its command, and unlocks the
/// container. Returns a `Foreground` only in foreground mode.
fn start_or_detach(
    container: &Container,
    process: &mut Launched,
    master: Option<OwnedFd>,
    mode: Mode,
) -> Result<Option<Foreground>> {
    let foreground = match mode {
        Mode::Foreground => Some(Foreground::new(master)?),
        Mode::WaitForStart | Mode::Detach => {
            drop(master);
            None
        }
    };
    match mode {
        Mode::WaitForStart => process.detach()?,
        Mode::Detach | Mode::Foreground => process.start()?,
    }
    container.directory.unlock();
    Ok(foreground)
}

/// Returns how many sockets systemd has passed to this process; see sd_listen_fds(3).
fn activated_sockets() -> u16 {
    let is_ours = std::env::var("LISTEN_PID").is_ok_and(|pid| pid == std::process::id().to_string());
    if !is_ours {
        return 0;
    }
    let count = std::env::var("LISTEN_FDS").unwrap_or_default();
    count.parse().unwrap_or(0)
}

pub(super) const NO_PROCESS: &str = "config.json has no process to start";
