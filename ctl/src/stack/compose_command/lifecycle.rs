//! `shoal compose stop`, `start` and `restart`, in the order of the dependencies.
//!
//! `stop` sets the label `shoal.stopped` on a service, and `start` removes it. A container that has exited by itself
//! has no such label, so `start` raises its service's `ForceUpdate` counter, which makes the managers create new tasks.

use std::collections::BTreeSet;

use clap::Args;
use futures_util::{StreamExt, stream};
use shoal_api::types::{Service, ServiceSpec, TaskState};
use shoal_client::Client;
use shoal_client::services::is_stopped;
use shoal_console::error::{EXIT_SUCCESS, Error, Operation};
use shoal_console::follow::Follow;
use shoal_console::screen::Screen;
use shoal_console::streams::note;
use shoal_plan::Names;
use shoal_syntax::label::STOPPED;

use super::deployed::{Deployed, not_deployed};
use super::readiness::{self, Goal};
use crate::limits::CONCURRENT_CONTAINERS_MAX;
use crate::stack::containers::{Container, Snapshot, State, has_ended, has_started, is_cron_job};
use crate::stack::members::stack_services;
use crate::stack::order::{conditions, stages};
use crate::stack::outline::Outline;
use crate::stack::project::ProjectFlags;
use crate::stack::stop::{Ending, change, end_services};
use crate::stack::{edits, select, wait};

#[derive(Args, Debug)]
pub(super) struct StopArgs {
    /// Kill the containers that still run after this many seconds (default: each service's stop_grace_period)
    #[arg(short, long, value_name = "int")]
    timeout: Option<u32>,
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct StartArgs {
    /// Wait until the services are running and healthy
    #[arg(long)]
    wait: bool,
    /// Stop waiting and fail after this many seconds
    #[arg(long, value_name = "int")]
    wait_timeout: Option<u32>,
    /// Only these services and their dependencies
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct RestartArgs {
    /// Do not restart the services that depend on these with `restart: true`
    #[arg(long)]
    no_deps: bool,
    #[command(flatten)]
    stop: StopArgs,
}

/// `awaits(dependent, dependency)` returns whether the service `dependent` waits for its `depends_on` condition on
/// `dependency`. Both are full service names.
type Awaits<'a> = &'a dyn Fn(&str, &str) -> bool;

pub(super) async fn stop(args: StopArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let deployed = Deployed::fetch(client, project, &args.services).await?;
    deployed.warn_if_empty();
    end_services(client, &deployed.stack, deployed.selected(), Ending::Stop, args.timeout).await?;
    Ok(EXIT_SUCCESS)
}

pub(super) async fn start(args: StartArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let mut deployed = Deployed::fetch(client, project, &args.services).await?;
    if deployed.all.is_empty() {
        return Err(not_deployed(&format!("project {}", deployed.stack)));
    }
    // Add the dependencies: from the files if there are any, or else from the deployed services' specs.
    if let Some(outline) = &deployed.outline {
        deployed.names = outline.selected(&deployed.names);
    } else {
        select::extend(&mut deployed.names, &|name| {
            let found = deployed.all.iter().find(|service| service.spec.name == name);
            found
                .map(|service| select::dependencies(&deployed.stack, &service.spec))
                .unwrap_or_default()
        });
    }
    report_missing(&deployed);
    let Deployed { stack, names, .. } = &deployed;
    let start = async {
        edits::send(client, project, names).await?;
        let awaits_selected = |_dependent: &str, dependency: &str| names.contains(dependency);
        let existing = names.iter().filter(|name| has_service(&deployed.all, name));
        start_in_order(client, stack, &existing.cloned().collect(), &awaits_selected).await?;
        if args.wait {
            // A program that exits right after its start must not count as running.
            Follow::new(Operation::Project, Screen::Quiet)?.pause().await?;
            readiness::until_ready(client, stack, names, Goal::Healthy).await
        } else {
            Ok(())
        }
    };
    wait::within(args.wait_timeout, stack, start).await?;
    Ok(EXIT_SUCCESS)
}

pub(super) async fn restart(args: RestartArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let StopArgs {
        timeout,
        services: keys,
    } = args.stop;
    let mut deployed = Deployed::fetch(client, project, &keys).await?;
    deployed.warn_if_empty();
    if !args.no_deps
        && let Some(outline) = &deployed.outline
    {
        add_restarted_dependents(outline, &mut deployed.names);
    }
    report_missing(&deployed);
    let mut services = deployed.selected();
    // A cron job has nothing to restart. Naming it runs it outside its schedule.
    let mut cron_jobs: Vec<Service> = services.extract_if(.., |service| is_cron_job(service)).collect();
    if keys.is_empty() {
        cron_jobs.clear();
    }
    let names = services
        .iter()
        .chain(&cron_jobs)
        .map(|service| service.spec.name.clone())
        .collect();
    // The local edits of mounted files are checked first, so that a conflict leaves the services running. They are sent
    // while the services are stopped.
    edits::check(client, project, &names).await?;
    let awaits = |dependent: &str, dependency: &str| match &deployed.outline {
        Some(outline) => restarts_with(outline, dependent, dependency),
        None => false,
    };
    let stop_and_start = async {
        end_services(client, &deployed.stack, services, Ending::Stop, timeout).await?;
        edits::send(client, project, &names).await?;
        start_in_order(client, &deployed.stack, &names, &awaits).await
    };
    if let Err(error) = stop_and_start.await {
        note(
            "WARNING: the restart has not finished; if it has left services stopped, `shoal compose start` starts them",
        );
        return Err(error);
    }
    // The jobs run last, so that they have their edits and find the restarted services running.
    for job in &cron_jobs {
        change(client, job, &start_with_new_tasks).await?;
    }
    Ok(EXIT_SUCCESS)
}

/// Adds the active services that restart with one of `names`, directly or not.
fn add_restarted_dependents(outline: &Outline, names: &mut Names) {
    let active = outline.active();
    let dependents_of = |name: &str| -> Vec<String> {
        let dependents = active
            .iter()
            .filter(|dependent| restarts_with(outline, dependent, name));
        dependents.cloned().collect()
    };
    select::extend(names, &dependents_of);
}

/// Returns whether a restart of `dependency` also restarts `dependent`, as with `restart: true` in `depends_on`.
fn restarts_with(outline: &Outline, dependent: &str, dependency: &str) -> bool {
    let needs = outline.needs(dependent);
    needs.iter().any(|need| need.name == dependency && need.passes_restart)
}

/// Names the selected services that are not deployed. As in Compose, they are no failure.
fn report_missing(deployed: &Deployed) {
    for name in deployed.missing() {
        let key = select::key(&deployed.stack, name);
        note(&format!(
            "Skipping service {key}, which is not deployed; `shoal compose up --detach` creates it"
        ));
    }
}

/// Starts those of the named services that are stopped or have exited, each once its dependencies' conditions hold.
async fn start_in_order(client: &Client, stack: &str, names: &Names, awaits: Awaits<'_>) -> Result<(), Error> {
    let deployed = stack_services(client, stack).await?;
    // Someone else may have removed a service since the command began.
    if let Some(name) = names.iter().find(|name| !has_service(&deployed, name)) {
        return Err(not_deployed(&format!("service {}", select::key(stack, name))));
    }
    let selected = deployed
        .iter()
        .filter(|service| names.contains(&service.spec.name))
        .cloned()
        .collect();
    for stage in stages(stack, selected) {
        await_dependencies(client, stack, &deployed, &stage, awaits).await?;
        start_stage(client, stack, &deployed, stage).await?;
    }
    Ok(())
}

/// Waits until the `depends_on` conditions of the `dependents` hold, as far as `awaits` asks for them.
async fn await_dependencies(
    client: &Client,
    stack: &str,
    deployed: &[Service],
    dependents: &[Service],
    awaits: Awaits<'_>,
) -> Result<(), Error> {
    let mut goals = BTreeSet::new();
    for service in dependents {
        for (name, condition) in conditions(stack, service) {
            if awaits(&service.spec.name, &name) {
                require_dependency(stack, deployed, service, &name)?;
                goals.insert((name, Goal::from(condition)));
            }
        }
    }
    readiness::until_reached(client, stack, goals).await
}

/// Waits for every dependency of a service that is about to get a forced update.
///
/// The managers hold such an update until all dependencies are ready, which may never happen. Waiting for them here
/// first turns a failed dependency into an error instead of an endless wait.
async fn await_all_dependencies(
    client: &Client,
    stack: &str,
    deployed: &[Service],
    service: &Service,
) -> Result<(), Error> {
    for name in select::dependencies(stack, &service.spec) {
        require_dependency(stack, deployed, service, &name)?;
    }
    let awaits_all = |_dependent: &str, _dependency: &str| true;
    await_dependencies(client, stack, deployed, std::slice::from_ref(service), &awaits_all).await
}

/// Starts a *stage*, whose services do not depend on each other, and waits until their containers have started.
async fn start_stage(client: &Client, stack: &str, deployed: &[Service], stage: Vec<Service>) -> Result<(), Error> {
    let snapshot = Snapshot::fetch(client, stack).await?;
    let mut started = Vec::new();
    let mut stopped = Vec::new();
    // The tasks that the start replaces, which do not count as started.
    let mut replaced_tasks = BTreeSet::new();
    for mut service in stage {
        let containers = snapshot.containers(std::slice::from_ref(&service));
        let is_down =
            |container: &Container<'_>| has_exited_by_itself(container) || fails_to_start(container, &snapshot);
        let has_exited = !is_cron_job(&service) && containers.iter().any(is_down);
        // A service that should have tasks but has none was left waiting for its dependencies by a failed release.
        let lacks_tasks = readiness::expected_containers(&service) > 0 && snapshot.tasks_of(&service).next().is_none();
        let needs_forced_update = has_exited || lacks_tasks;
        if !needs_forced_update && !is_stopped(&service.spec) {
            continue;
        }
        if needs_forced_update {
            await_all_dependencies(client, stack, deployed, &service).await?;
            announce_start(&service)?;
        }
        let is_up = |container: &Container<'_>| container.state == State::Running && has_started(&container.task);
        if has_exited && containers.iter().any(is_up) {
            note(&format!(
                "WARNING: the running replicas of {} restart too, because an exited replica cannot be started alone",
                service.spec.name
            ));
        }
        if needs_forced_update {
            change(client, &service, &start_with_new_tasks).await?;
            start_with_new_tasks(&mut service.spec);
        } else {
            stopped.push(service.clone());
        }
        let replaced = snapshot
            .tasks_of(&service)
            .filter(|task| has_exited || has_ended(task) || task.desired_state >= TaskState::Shutdown);
        replaced_tasks.extend(replaced.map(|task| task.id.clone()));
        started.push(service);
    }
    let starts = stopped.iter().map(|service| start_stopped(client, service));
    let outcomes: Vec<_> = stream::iter(starts).buffered(CONCURRENT_CONTAINERS_MAX).collect().await;
    Error::all(outcomes.into_iter().filter_map(Result::err).collect())?;
    let after = readiness::until_started(client, stack, &started, &replaced_tasks).await?;
    warn_of_other_nodes(&snapshot, &after, &started);
    Ok(())
}

async fn start_stopped(client: &Client, service: &Service) -> Result<(), Error> {
    announce_start(service)?;
    change(client, service, &unmark_stopped).await
}

fn announce_start(service: &Service) -> Result<(), Error> {
    Screen::on_stderr(false).print_line(&format!("Starting service {}", service.spec.name))
}

/// Warns of each container that has started on another node than before, and so lacks its files. The managers move a
/// container when its previous node cannot run it.
fn warn_of_other_nodes(before: &Snapshot, after: &Snapshot, started: &[Service]) {
    let earlier = before.containers(started);
    for container in after.containers(started) {
        let Some(old) = earlier.iter().find(|old| old.name == container.name) else {
            continue;
        };
        if has_started(&old.task) && old.task.node_id != container.task.node_id {
            note(&format!(
                "WARNING: {} started on {}, without the files outside its volumes that it had on {}",
                container.name,
                after.hostname(&container.task),
                before.hostname(&old.task)
            ));
        }
    }
}

fn has_exited_by_itself(container: &Container<'_>) -> bool {
    container.state == State::Exited && container.task.status.state != TaskState::Shutdown
}

/// Returns whether the container waits for another attempt, because its program could not be started at the last one.
fn fails_to_start(container: &Container<'_>, snapshot: &Snapshot) -> bool {
    let attempts = snapshot
        .tasks_of(container.service)
        .filter(|task| task.slot == container.task.slot && has_ended(task));
    let Some(last) = attempts.max_by_key(|task| task.created_at) else {
        return false;
    };
    let is_waiting = match container.state {
        State::Created | State::Restarting => true,
        // The node is making the next attempt right now.
        State::Running => !has_started(&container.task),
        State::Exited | State::Unreachable => false,
    };
    let has_failed = matches!(last.status.state, TaskState::Failed | TaskState::Rejected);
    is_waiting && has_failed && !has_started(last)
}

fn unmark_stopped(spec: &mut ServiceSpec) {
    spec.labels.remove(STOPPED);
}

fn start_with_new_tasks(spec: &mut ServiceSpec) {
    unmark_stopped(spec);
    spec.task_template.force_update += 1;
}

fn has_service(deployed: &[Service], name: &str) -> bool {
    deployed.iter().any(|service| service.spec.name == name)
}

/// Fails if the service `name`, on which `dependent` depends, is not deployed.
fn require_dependency(stack: &str, deployed: &[Service], dependent: &Service, name: &str) -> Result<(), Error> {
    if has_service(deployed, name) {
        return Ok(());
    }
    let dependent = select::key(stack, &dependent.spec.name);
    Err(not_deployed(&format!(
        "service {}, on which {dependent} depends,",
        select::key(stack, name)
    )))
}
