//! `shoal compose stop`, `start` and `restart`, in the order of the dependencies.
//!
//! A stopped service has the label `shoal.stopped`, so that its state is in the swarm and the rest of its spec stays.

use clap::Args;
use shoal_api::types::{Service, ServiceSpec, Task, TaskState};
use shoal_syntax::label::{SCHEDULE, STOPPED};

use super::deployed::{Deployed, task_filters};
use crate::error::{EXIT_SUCCESS, Error};
use crate::output::console::note;
use crate::service::{UpdateOptions, fetch, is_stopped, send, watch_start};
use crate::stack::managers::managers_are_current;
use crate::stack::project::ProjectFlags;
use crate::stack::{select, wait};
use crate::transport::Client;

#[derive(Args, Debug)]
pub(super) struct StopArgs {
    /// Kill the tasks that still run after this many seconds (default: each service's stop_grace_period)
    #[arg(short, long, value_name = "int")]
    timeout: Option<u32>,
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct StartArgs {
    /// Wait until the services are running and healthy; this is the default
    #[arg(long = "wait")]
    _wait: bool,
    /// Stop waiting and fail after this many seconds
    #[arg(long, value_name = "int")]
    wait_timeout: Option<u32>,
    /// Only these services and their dependencies
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct RestartArgs {
    /// Do not restart the services that depend on these; this is the default
    #[arg(long = "no-deps")]
    _no_deps: bool,
    #[command(flatten)]
    stop: StopArgs,
}

pub(super) async fn stop(args: StopArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let deployed = Deployed::fetch(client, project, &args.services).await?;
    stop_all(client, &deployed.stack, deployed.selected(), args.timeout).await?;
    Ok(EXIT_SUCCESS)
}

pub(super) async fn start(args: StartArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let Deployed { stack, mut all, mut names } = Deployed::fetch(client, project, &args.services).await?.require()?;
    select::extend(&mut names, &|name| {
        let found = all.iter().find(|service| service.spec.name == name);
        found.map(|service| select::dependencies(&stack, &service.spec)).unwrap_or_default()
    });
    all.retain(|service| names.contains(&service.spec.name));
    wait::within(args.wait_timeout, &stack, start_all(client, &stack, all)).await?;
    Ok(EXIT_SUCCESS)
}

pub(super) async fn restart(args: RestartArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let StopArgs { timeout, services: keys } = args.stop;
    let deployed = Deployed::fetch(client, project, &keys).await?.require()?;
    let mut services = deployed.selected();
    // A forced update would run a cron job outside its schedule.
    services.retain(|service| !keys.is_empty() || !service.spec.labels.contains_key(SCHEDULE));
    if timeout.is_some() {
        stop_all(client, &deployed.stack, services.clone(), timeout).await?;
    }
    let has_files = |service: &Service| {
        let container = service.spec.task_template.container_spec.as_ref();
        container.is_some_and(|it| !it.configs.is_empty() || it.mounts.iter().any(|it| it.image_options.is_some()))
    };
    if services.iter().any(has_files) {
        note("A restart keeps the read-only files of the last release; `shoal compose up --detach` sends your edits.");
    }
    replace_tasks(client, &deployed.stack, services, "Restarting").await?;
    Ok(EXIT_SUCCESS)
}

async fn stop_all(client: &Client, stack: &str, services: Vec<Service>, timeout: Option<u32>) -> Result<(), Error> {
    wait::check_timeout(timeout, &services)?;
    if !managers_are_current(client).await? {
        return Err(Error::Unsupported { action: "stop the services" });
    }
    for stage in stages(stack, services).iter().rev() {
        for service in stage.iter().filter(|service| !is_stopped(&service.spec)) {
            note(&format!("Stopping service {}", service.spec.name));
            change(client, service, |spec| drop(spec.labels.insert(STOPPED.to_owned(), "true".to_owned()))).await?;
        }
        wait::until_stopped(client, &task_filters(stage), timeout).await?;
    }
    Ok(())
}

/// Starts the services that are stopped, or whose tasks have all ended, and waits for all.
async fn start_all(client: &Client, stack: &str, mut services: Vec<Service>) -> Result<(), Error> {
    let names = services.iter().map(|service| service.spec.name.clone()).collect();
    let mut live: Vec<Task> = client.get("/tasks", "list the tasks").filters(&task_filters(&services)).fetch().await?;
    live.retain(|task| task.desired_state < TaskState::Shutdown);
    services.retain(|service| {
        let wants_tasks = service.job_status.is_none() && service.service_status.is_some_and(|it| it.desired_tasks > 0);
        is_stopped(&service.spec) || (wants_tasks && live.iter().all(|task| task.service_id != service.id))
    });
    replace_tasks(client, stack, services, "Starting").await?;
    wait::until_running(client, stack, &names).await
}

/// Gives each service new tasks, and waits until they run.
pub(super) async fn replace_tasks(
    client: &Client,
    stack: &str,
    services: Vec<Service>,
    verb: &str,
) -> Result<(), Error> {
    for stage in stages(stack, services) {
        for service in &stage {
            note(&format!("{verb} service {}", service.spec.name));
            let edit = |spec: &mut ServiceSpec| {
                if is_stopped(spec) {
                    spec.labels.remove(STOPPED);
                } else {
                    spec.task_template.force_update += 1;
                }
            };
            change(client, service, edit).await?;
        }
        for service in &stage {
            watch_start(client, &service.spec.name).await?;
        }
    }
    Ok(())
}

async fn change(client: &Client, service: &Service, edit: fn(&mut ServiceSpec)) -> Result<(), Error> {
    let current = fetch(client, &service.id).await?;
    let mut spec = current.spec.clone();
    edit(&mut spec);
    send(client, &current, &spec, UpdateOptions::default()).await
}

/// Groups the services so that each comes after those that it depends on.
fn stages(stack: &str, mut rest: Vec<Service>) -> Vec<Vec<Service>> {
    let mut stages = Vec::new();
    while !rest.is_empty() {
        let names: select::Names = rest.iter().map(|service| service.spec.name.clone()).collect();
        let is_due = |it: &mut Service| select::dependencies(stack, &it.spec).iter().all(|name| !names.contains(name));
        let due: Vec<Service> = rest.extract_if(.., is_due).collect();
        stages.push(if due.is_empty() { std::mem::take(&mut rest) } else { due });
    }
    stages
}
