//! Launches the init process of a new container: creates its pipes, finds or forks a child, writes the first record and
//! sends the child its plan. The event loop then follows the child's reports.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use crate::cgroup;
use crate::failure::{Failure, Stage, StartFailure};
use crate::init_process::{CgroupEntry, ChildTask, ToChild, Work, create_blank_namespace, create_network_namespace};
use crate::keeper::background::BackgroundChildren;
use crate::keeper::base::Base;
use crate::keeper::container::Container;
use crate::keeper::error::{clone_failure, system_failure};
use crate::keeper::fifo::{self, Fifo};
use crate::keeper::log::Log;
use crate::keeper::poll::{Source, Stream, Watched, WatchedFd};
use crate::keeper::prefork::PreforkPool;
use crate::keeper::record::{Record, Records};
use crate::keeper::spawn::{Child, SpawnOptions, kill_and_reap, spawn};
use crate::keeper::table::ContainerTable;
use crate::plan::{JoinSource, SeccompCache, StartPlan, UserPlan};
use crate::spec::{ContainerSpec, Namespace, UserNamespace};
use crate::state::Timestamp;

/// Launches init processes. It owns the pool, the namespace and the cache that launches share to save time.
#[derive(Debug)]
pub(super) struct Launcher {
    pool: PreforkPool,
    /// A mount namespace without the host's mounts. It is created for the first container that can use it.
    blank_namespace: Option<OwnedFd>,
    seccomp_cache: SeccompCache,
}

/// A child that waits for its task, with everything that it is to be sent.
#[derive(Debug)]
pub(super) struct Launch {
    child: Child,
    plan: StartPlan,
    entry: CgroupEntry,
    pipes: Pipes,
    /// A pidfd for each container that the plan joins.
    joined: Vec<OwnedFd>,
    log: Option<Log>,
}

impl Launcher {
    pub(super) fn new(pool: PreforkPool) -> Self {
        Self {
            pool,
            blank_namespace: None,
            seccomp_cache: SeccompCache::default(),
        }
    }

    pub(super) fn pool(&mut self) -> &mut PreforkPool {
        &mut self.pool
    }

    pub(super) fn seccomp_cache(&mut self) -> &mut SeccompCache {
        &mut self.seccomp_cache
    }

    /// Plans a container, obtains a child for it and writes its record. After a failure, the container has no files in
    /// the state directory.
    pub(super) fn prepare(
        &mut self,
        base: &mut Base,
        containers: &ContainerTable,
        spec: &ContainerSpec,
    ) -> Result<(Record, Launch), Failure> {
        let plan = self.plan(base, spec)?;
        let mut joined = Vec::new();
        for (namespace, source) in &plan.namespaces.joins {
            if let Some(pidfd) = pidfd_of(containers, *namespace, source)? {
                joined.push(pidfd);
            }
        }
        let log = spec.log.as_ref().map(Log::open).transpose();
        let log = log.map_err(system_failure("open the log"))?;

        // These steps create files in the state directory. They are a closure, so that one place removes the files
        // after any failure.
        let prepare_files = || -> Result<(Record, Launch), Failure> {
            let pipes = Pipes::create(&base.records, spec).map_err(system_failure("create a pipe"))?;
            let (child, entry) = self.child_for(base, containers, &plan)?;
            let record = initial_record(base, spec, &plan, child.pid);
            if let Err(error) = base.records.begin(&record, spec) {
                kill_and_reap(child);
                return Err(system_failure("write the container record")(error));
            }
            let launch = Launch {
                child,
                plan,
                entry,
                pipes,
                joined,
                log,
            };
            Ok((record, launch))
        };
        let prepared = prepare_files();
        if prepared.is_err() {
            base.records.remove(&spec.id);
        }
        prepared
    }

    fn plan(&mut self, base: &Base, spec: &ContainerSpec) -> Result<StartPlan, Failure> {
        let facts = &base.host.facts;
        let filter = self
            .seccomp_cache
            .compile(spec, spec.process.capabilities.bounding, facts)?;
        let mut plan = StartPlan::new(spec, facts, filter)?;
        let cgroup_parent = spec.cgroup_parent.as_ref().unwrap_or(&facts.cgroup_parent);
        if *cgroup_parent == facts.cgroup_parent {
            // The keeper's own cgroup is in this parent, so the ancestors already exist.
            plan.cgroup.ancestors.clear();
        }
        Ok(plan)
    }

    /// Takes a pre-forked child if a suitable one is available, and otherwise spawns one. Also returns how the child
    /// gets into the container's cgroup.
    fn child_for(
        &mut self,
        base: &mut Base,
        containers: &ContainerTable,
        plan: &StartPlan,
    ) -> Result<(Child, CgroupEntry), Failure> {
        if let Some((child, location)) = self.pool.take(base, plan) {
            return Ok((child, CgroupEntry::Rename(location)));
        }
        let pid_namespace = match plan.namespaces.clone_in() {
            Some(source) => pidfd_of(containers, libc::CLONE_NEWPID, source)?,
            None => None,
        };
        let options = SpawnOptions {
            flags: plan.namespaces.clone_flags(),
            pid_namespace: pid_namespace.as_ref().map(AsFd::as_fd),
            ..SpawnOptions::default()
        };
        if !plan.cgroup.location.v2 {
            let child = spawn(&base.single, &options).map_err(clone_failure("clone3"))?;
            return Ok((child, CgroupEntry::Move));
        }
        match spawn_in_new_cgroup(base, plan, options) {
            Ok(child) => Ok((child, CgroupEntry::Inside)),
            Err(failure) => {
                cgroup::remove_empty(&plan.cgroup.location);
                Err(failure)
            }
        }
    }

    /// Makes the child the container's init process, and sends it its task.
    pub(super) fn send_task(
        &mut self,
        base: &mut Base,
        background: &mut BackgroundChildren,
        container: &mut Container,
        launch: Launch,
    ) -> io::Result<()> {
        let Launch {
            child,
            plan,
            entry,
            pipes,
            joined,
            log,
        } = launch;
        container.streams.set_log(log);
        let token = base.poller.watch(&child.pidfd, Source::Exit(container.serial))?;
        container.process = Some(WatchedFd {
            descriptor: child.pidfd,
            token,
        });
        let token = base.poller.watch(&child.control, Source::Control(container.serial))?;
        let control = container.control.insert(Watched {
            descriptor: child.control,
            token,
        });
        let hook_socket = match &plan.hooks {
            Some(hooks) => Some(background.start_creation_hooks(base, hooks.clone(), child.pid)?),
            None => None,
        };
        let blank_namespace = if plan.needs_host_mounts() {
            None
        } else {
            self.blank_namespace(base)
        };

        let stdio = [&pipes.stdin, &pipes.stdout, &pipes.stderr];
        let task = ChildTask {
            work: Work::Start {
                plan: Box::new(plan),
                entry,
            },
            stdio: stdio.map(Option::is_some),
        };
        // The child takes the descriptors in this order.
        let container_ends = stdio.into_iter().flatten().map(|pipe| &pipe.container);
        let mut descriptors: Vec<BorrowedFd<'_>> = container_ends.chain(&joined).map(AsFd::as_fd).collect();
        if let Some(socket) = &hook_socket {
            descriptors.push(socket.as_fd());
        }
        if let Some(namespace) = blank_namespace {
            descriptors.push(namespace.as_fd());
        }
        control.descriptor.send(&ToChild::Task(Box::new(task)), &descriptors)?;

        container.streams.set_stdin(pipes.stdin.map(|pipe| pipe.keeper));
        for (pipe, stream) in [(pipes.stdout, Stream::Stdout), (pipes.stderr, Stream::Stderr)] {
            if let Some(pipe) = pipe {
                container.streams.watch_output(&mut base.poller, stream, pipe.keeper)?;
            }
        }
        Ok(())
    }

    /// Returns `None` if the namespace cannot be created. The child then copies the host's mounts, which is only slower.
    fn blank_namespace(&mut self, base: &Base) -> Option<&OwnedFd> {
        if self.blank_namespace.is_none() {
            self.blank_namespace = create_blank_namespace(&base.single).ok();
        }
        self.blank_namespace.as_ref()
    }
}

/// The stdio pipes of a container. One with a terminal has none.
#[derive(Debug, Default)]
struct Pipes {
    stdin: Option<Fifo>,
    stdout: Option<Fifo>,
    stderr: Option<Fifo>,
}

impl Pipes {
    fn create(records: &Records, spec: &ContainerSpec) -> io::Result<Self> {
        let mut pipes = Self::default();
        if spec.process.terminal {
            return Ok(pipes);
        }
        if spec.process.open_stdin {
            pipes.stdin = Some(fifo::create_input(&records.path(&spec.id, "stdin"))?);
        }
        pipes.stdout = Some(fifo::create_output(&records.path(&spec.id, "stdout"))?);
        pipes.stderr = Some(fifo::create_output(&records.path(&spec.id, "stderr"))?);
        Ok(pipes)
    }
}

/// Returns a pidfd of the container whose namespace is joined, or `None` if the source is not a container.
fn pidfd_of(containers: &ContainerTable, namespace: i32, source: &JoinSource) -> Result<Option<OwnedFd>, Failure> {
    let JoinSource::Container(id) = source else {
        return Ok(None);
    };
    containers.find(id)?.pidfd_to_join(namespace).map(Some)
}

/// Creates the container's v2 cgroup, and clones a child directly into it.
fn spawn_in_new_cgroup(base: &Base, plan: &StartPlan, options: SpawnOptions<'_>) -> Result<Child, Failure> {
    cgroup::apply(plan.cgroup.steps()).map_err(|error| {
        Failure::Start(StartFailure {
            stage: Stage::Cgroup,
            errno: error.source.raw_os_error().unwrap_or(0),
            detail: error.what,
        })
    })?;
    let directory = match plan.cgroup.location.directories.first() {
        Some((path, _)) => Some(File::open(path).map_err(system_failure("open the cgroup"))?),
        None => None,
    };
    let cgroup = directory.as_ref().map(AsFd::as_fd);
    spawn(&base.single, &SpawnOptions { cgroup, ..options }).map_err(clone_failure("clone3"))
}

/// Creates a network namespace that a user namespace owns. The daemon cannot do that itself, because only a
/// single-threaded process can enter a user namespace.
pub(super) fn network_namespace_in(base: &Base, user: &UserNamespace) -> Result<OwnedFd, Failure> {
    // Planning validates the mappings.
    UserPlan::of(user)?;
    let operation = format!(
        "create a network namespace in the user namespace {}",
        user.path.display()
    );
    create_network_namespace(&base.single, user).map_err(system_failure(&operation))
}

fn initial_record(base: &Base, spec: &ContainerSpec, plan: &StartPlan, pid: u32) -> Record {
    Record {
        id: spec.id.clone(),
        boot_id: base.host.boot_id.clone(),
        pid,
        start_ticks: None,
        created_at: Timestamp::now(),
        started_at: None,
        exit: None,
        terminal: spec.process.terminal,
        host_pids: spec.namespaces.pid != Namespace::New,
        memory_limited: spec.resources.memory.is_some(),
        cgroup: plan.cgroup.location.path.clone(),
        stop_signal: spec.stop_signal,
        log: spec.log.clone(),
        leased: spec.leased,
        stop_timeout_s: spec.stop_timeout_s,
        milli_cpus: cgroup::milli_cpus(&spec.resources),
        has_hooks: spec.hooks.is_some(),
    }
}
