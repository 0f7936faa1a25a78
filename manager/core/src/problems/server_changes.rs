//! Finds the causes of a site's errors in the services around it: a backend with a new address or a new task, a second
//! service with a backend's name, and another client that competes for the site's database or has failed in it.

use std::sync::Arc;

use shoal_proto::model::{EndpointMode, Service, Task, TaskState, Timestamp};
use shoal_syntax::label::STOPPED;

use super::dependencies::{Dependencies, names_host, needed_in_stack};
use super::other_changes::{describe_scaling, is_shortly_before};
use super::rollbacks::was_removed;
use super::task_fixes::{logs_command, restart_command};
use crate::limits::{ROUTE_DOWN_DELAY, ROUTE_RELEASE_PROVEN, SLOW_START};
use crate::named_hosts::{hosts, resolves_to};
use crate::names::utc;
use crate::predicates::{has_failed, is_live};
use crate::store::Tables;

/// Returns the cause and the fix if a service that the site may need was created again while the site kept running. The
/// errors, first reported at `onset`, may have begun with its removal.
pub(super) fn recreated_server(
    tables: &Tables,
    service: &Service,
    dependencies: &Dependencies<'_>,
    onset: Timestamp,
) -> Option<(String, String)> {
    let started_at = oldest_running_task(tables, service)?;
    let is_recreated = |other: &&Service| {
        let spec = &other.spec;
        let created_at = other.meta.created_at;
        let is_recent = started_at < created_at && onset < created_at + ROUTE_RELEASE_PROVEN;
        let is_in_stack = spec.stack() == service.spec.stack();
        is_recent && is_in_stack && spec.stack().is_some_and(|stack| was_removed(tables, stack, &spec.name))
    };
    let server = dependencies.all().find(is_recreated)?;
    let change = format!(
        "Service {} was created again at {}, with a new address.",
        server.spec.name,
        utc(server.meta.created_at)
    );
    Some(stale_address(service, &change))
}

/// Returns the cause and the fix if a backend without a virtual IP got a new task shortly before `onset`, while the site
/// kept running.
pub(super) fn readdressed_server(
    tables: &Tables,
    service: &Service,
    dependencies: &Dependencies<'_>,
    onset: Timestamp,
) -> Option<(String, String)> {
    let started_at = oldest_running_task(tables, service)?;
    for server in dependencies.all() {
        let spec = &server.spec;
        if spec.endpoint.mode != EndpointMode::DnsRoundRobin || spec.stack() != service.spec.stack() {
            continue;
        }
        let mut tasks = running_tasks(tables, server).map(|task| task.meta.created_at);
        if tasks.any(|at| started_at < at && is_shortly_before(at, onset)) {
            let name = &spec.name;
            let change = format!("Service {name} has endpoint mode dnsrr, so its new task has a new address.");
            let (cause, fix) = stale_address(service, &change);
            return Some((
                cause,
                format!("{fix} With endpoint mode vip, {name} would keep its address."),
            ));
        }
    }
    None
}

/// Returns the cause and the fix if one of the site's servers got a new task shortly before `onset`, and runs again,
/// while the site kept running.
pub(super) fn restarted_server(
    tables: &Tables,
    service: &Service,
    dependencies: &Dependencies<'_>,
    onset: Timestamp,
) -> Option<(String, String)> {
    let started_at = oldest_running_task(tables, service)?;
    // A probe would have noticed the effect of an earlier restart.
    let is_probed = tables.route_spec(service.id).is_some_and(|routes| routes.has_probes());
    let window = if is_probed {
        ROUTE_DOWN_DELAY
    } else {
        ROUTE_RELEASE_PROVEN
    };
    // Services that are deployed together start at about the same time, in any order.
    let is_restart = |at: &Timestamp| started_at + SLOW_START < *at && *at <= onset && onset < *at + window;
    for server in needed_in_stack(tables, service, dependencies) {
        let mut created = running_tasks(tables, server).map(|task| task.meta.created_at);
        let Some(at) = created.find(is_restart) else { continue };
        let name = &server.spec.name;
        let mut cause = format!(
            "This began after {name} was restarted at {}. It runs again, but the site may not have reconnected.",
            utc(at)
        );
        let mut fix = format!("Restart the site with {}.", restart_command(&service.spec.name));
        if let Some(job) = filling_job(tables, server) {
            cause += &format!(" Or {name} has lost its contents, because it has no volume.");
            fix += &format!(
                " If job {job} fills {name}, run it again with {}.",
                restart_command(job)
            );
        } else if has_crashed_before(tables, server, at) {
            cause += " Or its crash has lost data that it does not save at once, such as the rows of PostgreSQL's \
                      unlogged tables or the latest keys of Redis.";
            fix += " If such data is missing, fill it in again.";
        }
        return Some((cause, fix));
    }
    None
}

/// Returns whether one of the server's tasks failed at about the time at which its successor was created.
fn has_crashed_before(tables: &Tables, server: &Service, restarted_at: Timestamp) -> bool {
    let mut tasks = tables.service_tasks(server.id);
    tasks.any(|task| has_failed(task) && restarted_at < task.status.timestamp + SLOW_START)
}

/// Returns the name of a job of the stack that uses the server, if the server keeps nothing across a restart.
fn filling_job<'a>(tables: &'a Tables, server: &'a Service) -> Option<&'a str> {
    if server.spec.task.container.mounts.iter().any(|mount| !mount.read_only) {
        return None;
    }
    let mut services = tables.stack_services(server.spec.stack()?);
    let job =
        services.find(|other| other.spec.mode.is_job() && !other.spec.is_one_off() && is_client_of(other, server))?;
    Some(&job.spec.name)
}

/// Returns the cause and the fix for a site whose backend has a new address.
fn stale_address(site: &Service, change: &str) -> (String, String) {
    let cause =
        format!("{change} A program that looks names up only when it starts, as nginx does, still uses the old one.");
    (
        cause,
        format!("Restart the site with {}.", restart_command(&site.spec.name)),
    )
}

/// Returns the cause and the fix if a host name in the site's settings belongs to two services of other stacks, one of
/// which has changed shortly before `onset`.
pub(super) fn ambiguous_server(
    tables: &Tables,
    service: &Service,
    dependencies: &Dependencies<'_>,
    onset: Timestamp,
) -> Option<(String, String)> {
    for host in hosts(&service.spec) {
        let mut namesakes = needed_in_stack(tables, service, dependencies);
        namesakes.extend(&dependencies.external);
        namesakes.retain(|other| resolves_to(tables, &service.spec, host, &other.spec));
        namesakes.sort_by_key(|other| other.meta.created_at);
        let has_changed = |other: &&Service| is_shortly_before(other.meta.updated_at, onset);
        if let [first, .., last] = namesakes.as_slice()
            && namesakes.iter().any(has_changed)
        {
            let older = &first.spec.name;
            let newer = &last.spec.name;
            let cause = format!(
                "A host name in its settings belongs to both {older} and the newer {newer}, so its requests may reach \
                 the wrong one."
            );
            let fix = format!(
                "Use the full name of the right one, such as {older}, in the settings of {}. Or give {newer} another name \
                 or alias in its Compose file, or take it off the shared network.",
                service.spec.name
            );
            return Some((cause, fix));
        }
    }
    None
}

/// Returns the cause and the fix if another client of the site's servers began to use more of them shortly before
/// `onset`. It may have taken all of a database's connections, or hold a lock there.
pub(super) fn competing_client(
    tables: &Tables,
    service: &Service,
    dependencies: &Dependencies<'_>,
    onset: Timestamp,
) -> Option<(String, String)> {
    let servers = dependencies.servers_of(service);
    let others = tables
        .services()
        .filter(|other| other.id != service.id && other.spec.stack() == service.spec.stack());
    for other in others {
        let Some(server) = servers.iter().find(|server| is_client_of(other, server)) else {
            continue;
        };
        let found = if other.spec.mode.is_job() {
            describe_run(tables, other, onset)
        } else if was_scaled_up(other) {
            describe_scaling(other, onset)
        } else {
            None
        };
        if let Some((cause, fix)) = found {
            let name = &server.spec.name;
            let effect = format!("Both use {name}, so that may have run out of connections, or wait for a lock.");
            return Some((format!("{cause} {effect}"), fix));
        }
    }
    None
}

pub(super) fn is_client_of(client: &Service, server: &Service) -> bool {
    let declared = client.spec.dependencies().unwrap_or_default();
    let is_declared = declared.iter().any(|(name, _)| *name == server.spec.name);
    client.id != server.id && (is_declared || names_host(&client.spec, &server.spec))
}

fn was_scaled_up(service: &Service) -> bool {
    let previous = service.previous_spec.as_deref();
    previous.is_some_and(|previous| previous.mode.replicas() < service.spec.mode.replicas())
}

/// Describes a run of the job that began shortly before `onset`, and has not ended.
fn describe_run(tables: &Tables, job: &Service, onset: Timestamp) -> Option<(String, String)> {
    let began_at = oldest_running_task(tables, job)?;
    if !is_shortly_before(began_at, onset) {
        return None;
    }
    let name = &job.spec.name;
    let cause = format!(
        "This began after job {name} started at {}, and it still runs.",
        utc(began_at)
    );
    let consequence = if job.spec.is_one_off() {
        "If the job is a pre_start step, its release then fails, and the next deploy runs it again."
    } else {
        "Correct the job before you remove that label or deploy the stack again, because it may then run at once."
    };
    let fix = format!(
        "{} shows what the job is doing. To stop it, run `shoal service update --label-add {STOPPED}=true {name}`. If \
         the site still fails then, the job's last query goes on: restart the database. {consequence}",
        logs_command(name)
    );
    Some((cause, fix))
}

/// Returns the cause and the fix if a job that uses one of the site's servers has failed shortly before `onset`.
pub(super) fn failed_job(
    tables: &Tables,
    service: &Service,
    dependencies: &Dependencies<'_>,
    onset: Timestamp,
) -> Option<(String, String)> {
    let servers = dependencies.servers_of(service);
    tables.stack_services(service.spec.stack()?).find_map(|job| {
        let server = servers.iter().find(|server| is_client_of(job, server))?;
        describe_failed_run(tables, job, server, onset)
    })
}

fn describe_failed_run(tables: &Tables, job: &Service, server: &Service, onset: Timestamp) -> Option<(String, String)> {
    // A failed pre_start step is reported with its release.
    if !job.spec.mode.is_job() || job.spec.is_one_off() {
        return None;
    }
    let tasks = tables
        .service_tasks(job.id)
        .filter(|task| is_shortly_before(task.meta.created_at, onset));
    let last = tasks.max_by_key(|task| task.meta.created_at)?;
    if !has_failed(last) || last.status.exit.is_none() {
        return None;
    }
    let name = &job.spec.name;
    let cause = format!(
        "This began at about the time of a run of job {name} that failed. It may have left its changes in {} \
         unfinished.",
        server.spec.name
    );
    let fix = format!(
        "{} shows how far it got. Undo its changes, or repair the job and run it again.",
        logs_command(name)
    );
    Some((cause, fix))
}

/// Returns when the service's oldest running task was created.
fn oldest_running_task(tables: &Tables, service: &Service) -> Option<Timestamp> {
    running_tasks(tables, service).map(|task| task.meta.created_at).min()
}

fn running_tasks<'a>(tables: &'a Tables, service: &Service) -> impl Iterator<Item = &'a Arc<Task>> {
    tables
        .service_tasks(service.id)
        .filter(|task| is_live(task) && task.status.state == TaskState::Running)
}
