//! `shoal compose up`, `create` and `scale`: release a project with Compose's life cycle.
//!
//! The release ends when the containers have started. `up` then returns, waits for their health, or stays attached.

use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use shoal_client::Client;
use shoal_compose::service_name;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{is_terminal, note};
use shoal_plan::{Builds, ImageUpdates, Meaning, Names, Recreate};

use super::attach::{AttachFlags, Session};
use super::options::Options;
use super::readiness::{self, Goal};
use crate::flags::duration::PositiveNanoseconds;
use crate::managers::managers_are_current;
use crate::stack::containers::{Snapshot, is_running};
use crate::stack::deploy::DeployFlags;
use crate::stack::images::ImageFlags;
use crate::stack::members::stack_services;
use crate::stack::project::ProjectFlags;
use crate::stack::release::ReleaseKind;
use crate::stack::up::{Selection, SelectionFlags};
use crate::stack::{select, wait};

// `DeployFlags` has a `--timeout` too. It is renamed and hidden here, so that `any_timeout` can have that name and
// accept both meanings.
#[derive(Args, Debug)]
#[command(mut_arg("timeout", |timeout| timeout.long("release-timeout").hide(true)))]
#[command(mut_arg("detach", |detach| detach.help("Return once the containers have started, and follow no logs")))]
pub(super) struct ComposeUpArgs {
    #[command(flatten)]
    selection: SelectionFlags,
    #[command(flatten)]
    containers: ContainerFlags,
    #[command(flatten)]
    attach: AttachFlags,
    /// Also give the dependencies of the named services new containers
    #[arg(long)]
    always_recreate_deps: bool,
    #[arg(long, hide = true)]
    menu: bool,
    /// Do not release the dependencies of the named services
    #[arg(long)]
    no_deps: bool,
    /// Leave the new and changed services stopped
    #[arg(long)]
    no_start: bool,
    /// Suppress the output of builds, with the rest of the progress
    #[arg(long)]
    quiet_build: bool,
    /// Give the named services, or all, new containers with new anonymous volumes
    #[arg(short = 'V', long)]
    renew_anon_volumes: bool,
    /// A number of seconds after which a container that must stop is killed. Or a duration such as 5m: fail unless all
    /// services are ready in that time
    #[arg(short = 't', long = "timeout", value_name = "int|duration")]
    any_timeout: Option<Timeout>,
    /// Return once every service is running and healthy, and fail if one is unhealthy or exits
    #[arg(long)]
    wait: bool,
    /// Stop waiting and fail after this many seconds; the release continues
    #[arg(long, value_name = "int")]
    wait_timeout: Option<u32>,
    #[arg(short, long, hide = true)]
    watch: bool,
    #[command(flatten)]
    deploy: DeployFlags,
}

/// The flags that `up` shares with `create`.
#[derive(Args, Debug, Default)]
struct ContainerFlags {
    /// Keep the containers that exist, even if their definitions have changed
    #[arg(long)]
    no_recreate: bool,
    /// Run this many replicas of a service (format: "SERVICE=NUMBER")
    #[arg(long, value_name = "list")]
    scale: Vec<Replicas>,
    /// Ask no questions; this is the default
    #[arg(short = 'y', long = "yes")]
    _yes: bool,
}

#[derive(Args, Debug)]
pub(super) struct CreateArgs {
    #[command(flatten)]
    selection: SelectionFlags,
    #[command(flatten)]
    containers: ContainerFlags,
    #[command(flatten)]
    images: ImageFlags,
    /// Remove the stack's services that are not in the files
    #[arg(long)]
    remove_orphans: bool,
}

#[derive(Args, Debug)]
pub(super) struct ScaleArgs {
    /// Do not release the dependencies of the services
    #[arg(long)]
    no_deps: bool,
    /// The services, each with its number of replicas
    #[arg(required = true, value_name = "SERVICE=REPLICAS")]
    replicas: Vec<Replicas>,
}

#[derive(Clone, Debug)]
struct Replicas {
    key: String,
    count: u64,
}

impl FromStr for Replicas {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORMAT: &str = "write SERVICE=NUMBER, such as web=3";
        let (key, count) = text.split_once('=').ok_or(FORMAT)?;
        Ok(Self {
            key: key.to_owned(),
            count: count.parse().map_err(|_| FORMAT)?,
        })
    }
}

/// The value of `--timeout`, whose meaning depends on whether it has a unit.
#[derive(Clone, Copy, Debug)]
enum Timeout {
    /// A plain number, as in Compose: the seconds after which a stopping container is killed.
    Stop(u32),
    /// A duration such as `5m`: the time in which all services must be ready.
    Release(PositiveNanoseconds),
}

impl FromStr for Timeout {
    type Err = <PositiveNanoseconds as FromStr>::Err;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse()
            .map(Self::Stop)
            .or_else(|_| text.parse().map(Self::Release))
    }
}

/// What `up` does once the containers have started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AfterStart {
    Return,
    Wait(Goal),
    Attach,
}

/// Whether a command also releases the dependencies of the services that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dependencies {
    Included,
    Skipped,
}

impl Dependencies {
    fn from_no_deps(no_deps: bool) -> Self {
        if no_deps { Self::Skipped } else { Self::Included }
    }
}

pub(super) async fn up(
    args: ComposeUpArgs,
    options: &Options,
    project: &ProjectFlags,
    client: &Client,
) -> Result<u8, Error> {
    args.check()?;
    let after_start = args.after_start(options);
    let stop_seconds = args.stop_seconds();
    let health_seconds = args.health_seconds();
    let mut deploy = args.deploy;
    if let Some(Timeout::Release(limit)) = args.any_timeout {
        deploy.release.timeout = Some(limit);
    }
    deploy.release.wait.quiet |= args.quiet_build;
    deploy.wait_timeout = args.wait_timeout;
    deploy.intent.leaves_stopped = args.no_start;
    deploy.prune |= project.removes_orphans(None)?;
    let dependencies = Dependencies::from_no_deps(args.no_deps);
    let selection = prepare(
        &args.selection,
        &args.containers,
        dependencies,
        options,
        project,
        &mut deploy,
    )?;
    project.check_link_target(client, &selection.stack).await?;
    // The services that get new containers even if their definitions have not changed.
    let mut forced = Names::new();
    if args.selection.force_recreate || args.renew_anon_volumes {
        forced.extend(selection.named.iter().cloned());
    }
    if args.always_recreate_deps {
        forced.extend(selection.selected.difference(&selection.named).cloned());
    }
    if args.renew_anon_volumes {
        deploy.intent.renewed = forced.clone();
    }
    if !forced.is_empty() {
        deploy.intent.recreate = Recreate::Forced(forced);
    }
    let stack = &selection.stack.name;
    match after_start {
        AfterStart::Return => {
            let starts_containers = !deploy.intent.leaves_stopped && !deploy.release.dry_run;
            release(client, deploy, &selection, stop_seconds).await?;
            if starts_containers {
                let conditions = readiness::await_conditions(client, &selection.stack, &selection.selected);
                wait::within(health_seconds, stack, conditions).await?;
            }
        }
        AfterStart::Wait(goal) => {
            release(client, deploy, &selection, stop_seconds).await?;
            let ready = async {
                readiness::until_ready(client, stack, &selection.selected, goal).await?;
                readiness::await_conditions(client, &selection.stack, &selection.selected).await
            };
            wait::within(health_seconds, stack, ready).await?;
            if !args.wait {
                warn_of_running(client, &selection).await?;
            }
        }
        AfterStart::Attach => {
            let has_names = !args.selection.services.is_empty();
            let services = args.attach.services(&selection, has_names, project)?;
            let session = Session::new(client, stack, services, &args.attach, options, stop_seconds).await?;
            let start = async {
                release(client, deploy, &selection, stop_seconds).await?;
                readiness::await_conditions(client, &selection.stack, &selection.selected).await
            };
            return session.run(start).await;
        }
    }
    Ok(EXIT_SUCCESS)
}

/// Warns if `up` returns while one of its services runs, for whose exit Compose would wait.
async fn warn_of_running(client: &Client, selection: &Selection) -> Result<(), Error> {
    let stack = &selection.stack.name;
    let mut services = stack_services(client, stack).await?;
    services.retain(|service| selection.named.contains(&service.spec.name));
    let snapshot = Snapshot::fetch(client, stack).await?;
    if services
        .iter()
        .any(|service| snapshot.tasks_of(service).any(is_running))
    {
        note(
            "WARNING: without a terminal, `up` returns while the services still run; add --exit-code-from SERVICE to \
             wait until one exits, or --detach or --wait to leave them running without this warning",
        );
    }
    Ok(())
}

impl ComposeUpArgs {
    fn check(&self) -> Result<(), Error> {
        if self.watch || self.menu {
            return Err(Error::usage(
                "--watch and --menu are not supported, because `up` neither watches files nor reads keys",
                "omit the flag, and run `shoal compose up` again after an edit",
            ));
        }
        let recreates = self.selection.force_recreate || self.always_recreate_deps || self.renew_anon_volumes;
        if self.containers.no_recreate && recreates {
            return Err(recreate_conflict());
        }
        let detaches = self.deploy.release.wait.detach || self.wait;
        if detaches && self.attach.needs_attachment() {
            return Err(Error::usage(
                "--detach and --wait cannot be combined with --abort-on-container-exit, --abort-on-container-failure, \
                 --exit-code-from, --attach or --attach-dependencies",
                "omit one of them",
            ));
        }
        self.attach.check()
    }

    /// Returns how long a container may take to stop before it is killed.
    fn stop_seconds(&self) -> Option<u32> {
        match self.any_timeout? {
            Timeout::Stop(seconds) => Some(seconds),
            Timeout::Release(_) => None,
        }
    }

    /// Returns how long to wait for the started services: `--wait-timeout`, or else a `--timeout` with a unit.
    fn health_seconds(&self) -> Option<u32> {
        if self.wait_timeout.is_some() {
            return self.wait_timeout;
        }
        match self.any_timeout? {
            Timeout::Stop(_) => None,
            Timeout::Release(PositiveNanoseconds(limit)) => {
                let seconds = Duration::from_nanos(limit.unsigned_abs()).as_secs_f64();
                Some(seconds.ceil() as u32)
            }
        }
    }

    fn after_start(&self, options: &Options) -> AfterStart {
        let release = &self.deploy.release;
        if self.no_start || release.dry_run || options.dry_run {
            AfterStart::Return
        } else if self.wait {
            AfterStart::Wait(Goal::Healthy)
        } else if release.wait.detach {
            AfterStart::Return
        } else if is_terminal() || self.attach.is_requested() {
            AfterStart::Attach
        } else {
            // A script that runs `up` without --detach would otherwise never go on.
            AfterStart::Wait(Goal::HealthyOrCompleted)
        }
    }
}

fn recreate_conflict() -> Error {
    Error::usage(
        "--no-recreate cannot be combined with --force-recreate, --always-recreate-deps or --renew-anon-volumes",
        "omit one of them",
    )
}

pub(super) async fn create(
    args: CreateArgs,
    options: &Options,
    project: &ProjectFlags,
    client: &Client,
) -> Result<u8, Error> {
    if args.containers.no_recreate && args.selection.force_recreate {
        return Err(recreate_conflict());
    }
    let mut deploy = DeployFlags {
        images: args.images,
        prune: args.remove_orphans,
        ..DeployFlags::default()
    };
    deploy.intent.leaves_stopped = true;
    deploy.intent.builds = Builds::Missing;
    deploy.intent.image_updates = ImageUpdates::AfterBuildOrPull;
    let selection = prepare(
        &args.selection,
        &args.containers,
        Dependencies::Included,
        options,
        project,
        &mut deploy,
    )?;
    project.check_link_target(client, &selection.stack).await?;
    release(client, deploy, &selection, None).await?;
    Ok(EXIT_SUCCESS)
}

pub(super) async fn scale(
    args: ScaleArgs,
    options: &Options,
    project: &ProjectFlags,
    client: &Client,
) -> Result<u8, Error> {
    let named = SelectionFlags::of_services(args.replicas.iter().map(|replicas| replicas.key.clone()).collect());
    let containers = ContainerFlags {
        scale: args.replicas,
        ..ContainerFlags::default()
    };
    let mut deploy = DeployFlags::default();
    deploy.intent.builds = Builds::Missing;
    deploy.intent.image_updates = ImageUpdates::None;
    let selection = prepare(
        &named,
        &containers,
        Dependencies::from_no_deps(args.no_deps),
        options,
        project,
        &mut deploy,
    )?;
    project.check_link_target(client, &selection.stack).await?;
    release(client, deploy, &selection, None).await?;
    Ok(EXIT_SUCCESS)
}

/// Loads the project, and records in `deploy` the flags that `up`, `create` and `scale` share.
fn prepare(
    named: &SelectionFlags,
    containers: &ContainerFlags,
    dependencies: Dependencies,
    options: &Options,
    project: &ProjectFlags,
    deploy: &mut DeployFlags,
) -> Result<Selection, Error> {
    deploy.intent.meaning = Meaning::Compose;
    deploy.release.dry_run |= options.dry_run;
    let selection = named.load(project, dependencies == Dependencies::Skipped, deploy)?;
    if containers.no_recreate {
        deploy.intent.recreate = Recreate::Never;
        // Build only the missing images. The kept containers would not use a rebuilt image, but later commands would
        // treat it as the user's latest build.
        if deploy.intent.builds == Builds::Usual {
            deploy.intent.builds = Builds::Missing;
        }
    }
    for Replicas { key, count } in &containers.scale {
        // This fails unless the service is among the selected ones.
        select::resolve(&selection.stack.name, std::slice::from_ref(key), &selection.selected)?;
        let name = service_name(&selection.stack.name, key);
        deploy.intent.scale.insert(name, *count);
    }
    Ok(selection)
}

/// Releases the selection, and returns once the containers have started. A failed first release is not removed. With
/// `stop_seconds`, a container that takes longer to stop is killed.
async fn release(
    client: &Client,
    mut deploy: DeployFlags,
    selection: &Selection,
    stop_seconds: Option<u32>,
) -> Result<(), Error> {
    let stack = &selection.stack;
    // Compose's `--detach` only skips the logs. It still waits for the containers to start.
    deploy.release.wait.detach = false;
    deploy.release.until_ready = true;
    deploy.release.keeps_failed = managers_are_current(client).await?;
    let seconds = match stop_seconds {
        Some(seconds) if !deploy.release.dry_run => seconds,
        _ => return deploy.run(client, stack, ReleaseKind::Atomic).await.map(drop),
    };
    let mut running = stack_services(client, &stack.name).await?;
    running.retain(|service| {
        let has_running_tasks = service.service_status.is_some_and(|status| status.running_tasks > 0);
        has_running_tasks && selection.selected.contains(&service.spec.name)
    });
    wait::check_timeout(Some(seconds), &running)?;
    tokio::select! {
        outcome = deploy.run(client, stack, ReleaseKind::Atomic) => outcome.map(drop),
        error = wait::kill_slow_tasks(client, &stack.name, Duration::from_secs(seconds.into())) => Err(error),
    }
}
