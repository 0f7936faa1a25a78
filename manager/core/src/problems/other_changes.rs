//! Finds a change other than a release shortly before a service began to fail: a restore of its data, or a scaling, a
//! restart or a move of its tasks, or a job's run on its files. No rollback undoes these.

use std::collections::BTreeSet;

use shoal_proto::model::{Activity, Node, Service, Task, TaskState, Timestamp, short_container_id};
use shoal_syntax::label::{COMPOSE_CONTAINER, STOPPED};

use super::check::{Check, sentence};
use super::task_fixes::logs_command;
use crate::constraint::first_unmet;
use crate::explain::remedies::in_compose_file;
use crate::limits::{RESTORE_ERRORS_LEAD, ROUTE_DOWN_DELAY, ROUTE_RELEASE_PROVEN, SLOW_START};
use crate::names::{display_name, node_name, task_name, utc};
use crate::predicates::{accepts_tasks, has_failed, is_live};
use crate::store::mounts::{data_paths, local_mounts, writes_local_data, written_volumes};
use crate::store::{Slot, Tables};
use crate::volumes::records;

/// The exit code of a process that got SIGKILL.
const KILLED: i32 = 137;

/// Returns the cause and the fix for such a change shortly before `since`.
pub(super) fn change_before(check: &Check<'_>, service: &Service, since: Timestamp) -> Option<(String, String)> {
    change_besides_restart(check, service, since).or_else(|| describe_restart(service, since))
}

pub(super) fn change_besides_restart(
    check: &Check<'_>,
    service: &Service,
    since: Timestamp,
) -> Option<(String, String)> {
    let tables = check.tables;
    let mut tasks = tasks_in_doubt(check, service).into_iter();
    describe_restore(tables, service, Timestamp::default(), since)
        .or_else(|| describe_scaling(service, since))
        .or_else(|| tasks.find_map(|task| describe_move(tables, service, task, since)))
}

/// Returns the tasks that have failed a probe, or else all live ones. One task's move does not explain another's failure.
fn tasks_in_doubt<'a>(check: &Check<'a>, service: &Service) -> Vec<&'a Task> {
    let findings = check.observed.reports.values().flat_map(|report| &report.route_probes);
    let failing: BTreeSet<&str> = findings.map(|finding| finding.task.as_str()).collect();
    let has_failed_probe = |task: &&Task| failing.contains(task_name(task).as_str());
    let mut tasks: Vec<&Task> = check.tables.service_tasks(service.id).map(AsRef::as_ref).collect();
    tasks.retain(|task| is_live(task));
    if tasks.iter().any(has_failed_probe) {
        tasks.retain(has_failed_probe);
    }
    tasks
}

pub(super) fn is_shortly_before(change: Timestamp, since: Timestamp) -> bool {
    change <= since && since.since(change) < ROUTE_RELEASE_PROVEN
}

/// Ignores a restore that ended before `earliest`.
pub(super) fn describe_restore(
    tables: &Tables,
    service: &Service,
    earliest: Timestamp,
    since: Timestamp,
) -> Option<(String, String)> {
    for record in tables.service_backup_records(&service.spec.name) {
        let Some(outcome) = record.outcomes.get(&Activity::Restore) else {
            continue;
        };
        // The task is stopped during the restore, so the errors may begin just before it ends.
        if outcome.failures > 0 || outcome.at < earliest || !is_shortly_before(outcome.at, since + RESTORE_ERRORS_LEAD)
        {
            continue;
        }
        let subject = record.subject();
        let cause = format!("This began when {subject} {}.", outcome.message);
        let fix = format!(
            "If the program needs a later schema or later data, run its migration again, or choose another time from \
             `shoal backup ls {subject}` for shoal backup restore {subject} --at TIME."
        );
        return Some((cause, fix));
    }
    None
}

pub(super) fn describe_scaling(service: &Service, since: Timestamp) -> Option<(String, String)> {
    let spec = &service.spec;
    let before = service.previous_spec.as_deref()?.mode.replicas()?;
    let after = spec.mode.replicas()?;
    let at = service.meta.updated_at;
    if before == 0 || before == after || !is_shortly_before(at, since) {
        return None;
    }
    // More replicas on the same data could corrupt it.
    if after < before && writes_local_data(&spec.task) {
        return None;
    }
    let name = &spec.name;
    let mut cause = format!("This began after {name} was scaled from {before} to {after} replicas.");
    if after > before
        && !spec.has_home()
        && let Some(volume) = local_mounts(&spec.task).next()
    {
        cause += &format!(
            " Each node has its own volume {}, so a replica on another node starts with an empty one.",
            volume.source
        );
    }
    let keep = in_compose_file(spec, "deploy.replicas", &before.to_string());
    Some((
        cause,
        sentence(&format!("run `shoal service scale {name}={before}`{keep}")),
    ))
}

/// Returns the cause and the fix if the site has got a new container shortly before `since`, although its
/// image is the same.
pub(super) fn replaced_container(tables: &Tables, service: &Service, since: Timestamp) -> Option<(String, String)> {
    let mut live = tables.service_tasks(service.id).filter(|task| is_live(task));
    let (task, earlier) = live.find_map(|task| Some((task, predecessor_with_files(tables, task)?)))?;
    let at = task.meta.created_at;
    // A probe would have noticed the effect of an earlier replacement.
    if at > since || since.since(at) >= ROUTE_DOWN_DELAY {
        return None;
    }
    let name = task_name(task);
    let cause = format!(
        "This began when {name} got a new container at {}. That lacks any file that was changed inside the earlier one.",
        utc(at)
    );
    let container = short_container_id(earlier.id);
    let fix = format!(
        "If {} names such a file, fetch it with shoal cp {container}:PATH . and add it to the image or a volume. Do \
         that before a restart, which may remove the earlier container.",
        logs_command(&service.spec.name)
    );
    Some((cause, fix))
}

/// Returns the cause and the fix if one of the site's tasks was killed just before `since`.
pub(super) fn killed_task(tables: &Tables, site: &Service, since: Timestamp) -> Option<(String, String)> {
    let was_killed = |task: &Task| {
        let at = task.status.timestamp;
        let is_just_before = at <= since && since.since(at) < ROUTE_DOWN_DELAY;
        is_just_before && has_failed(task) && task.status.exit.is_some_and(|exit| exit.code == KILLED)
    };
    let task = tables.service_tasks(site.id).find(|task| was_killed(task))?;
    let cause = format!(
        "Task {} was killed shortly before, at {}.",
        task_name(task),
        utc(task.status.timestamp)
    );
    let fix = "If the log names a lock or an unfinished record, the killed task may have left it in a file, a cache or a \
               database. Remove it there, because a restart does not.";
    Some((cause, fix.to_owned()))
}

/// Returns the slot's previous task if it had the same image, and ran long enough for someone to change its files.
fn predecessor_with_files<'a>(tables: &'a Tables, task: &Task) -> Option<&'a Task> {
    let container = &task.spec.container;
    // A Compose container keeps its files when it is restarted.
    if container.read_only || container.labels.contains_key(COMPOSE_CONTAINER) {
        return None;
    }
    let history = tables.slot_tasks((task.service, Slot::of(task)));
    let earlier = history.into_iter().take_while(|other| other.id != task.id).last()?;
    let has_run = earlier.status.container_id.is_some() && earlier.meta.created_at + SLOW_START < task.meta.created_at;
    (has_run && earlier.spec.container.image == container.image).then_some(earlier)
}

/// Returns the cause and the fix if a job of the stack that writes to one of the site's volumes or host paths has run
/// shortly before `since`.
pub(super) fn job_on_same_files(tables: &Tables, site: &Service, since: Timestamp) -> Option<(String, String)> {
    for (job, shared) in jobs_on_same_files(tables, site) {
        let starts = tables.service_tasks(job.id).map(|task| task.meta.created_at);
        let Some(at) = starts.filter(|at| is_shortly_before(*at, since)).max() else {
            continue;
        };
        let name = &job.spec.name;
        let cause = format!(
            "This began after job {name}, which also writes to {shared}, ran at {}.",
            utc(at)
        );
        let fix = format!(
            "If {name} has removed or changed the site's files, correct it, or its next run does the same. Until then, \
             stop it with `shoal service update --label-add {STOPPED}=true {name}`."
        );
        return Some((cause, fix));
    }
    None
}

/// Returns the cause and the fix if a job is running on the files of a site that finds its database locked.
pub(super) fn job_with_lock(tables: &Tables, site: &Service) -> Option<(String, String)> {
    let is_running = |job: &Service| {
        let mut tasks = tables.service_tasks(job.id);
        tasks.any(|task| task.status.state == TaskState::Running)
    };
    let (job, shared) = jobs_on_same_files(tables, site)
        .into_iter()
        .find(|(job, _)| is_running(job))?;
    let name = &job.spec.name;
    let cause = format!("Job {name} is running, and also writes to {shared}.");
    let fix = format!(
        "If it holds the lock and cannot be left to finish, end it with `shoal service update --label-add \
         {STOPPED}=true {name}`. It runs again once you remove that label."
    );
    Some((cause, fix))
}

/// Returns the jobs of the site's stack that write to one of its volumes or host paths, each with the first of those.
fn jobs_on_same_files<'a>(tables: &'a Tables, site: &'a Service) -> Vec<(&'a Service, &'a str)> {
    let sources = |service: &'a Service| written_volumes(&service.spec.task).chain(data_paths(&service.spec.task));
    let mut jobs = Vec::new();
    for job in site
        .spec
        .stack()
        .into_iter()
        .flat_map(|stack| tables.stack_services(stack))
    {
        if job.spec.mode.is_job()
            && !job.spec.is_one_off()
            && let Some(shared) = sources(job).find(|source| sources(site).any(|own| own == *source))
        {
            jobs.push((&**job, shared));
        }
    }
    jobs
}

/// A restart gives a service whose image is not pinned whatever its tag names by then.
fn describe_restart(service: &Service, since: Timestamp) -> Option<(String, String)> {
    let spec = &service.spec;
    let image = &spec.task.container.image;
    let was_restarted = service.previous_spec.as_deref()?.task.force_update != spec.task.force_update;
    let is_pinned = image.contains("sha256:");
    if !was_restarted || is_pinned || !is_shortly_before(service.meta.updated_at, since) {
        return None;
    }
    let cause = format!(
        "This began after {} was restarted, and its tag {image} may name another image than before.",
        spec.name
    );
    let fix = "If `shoal image ls` on its node shows that the image is new, give the earlier one that tag again, and \
               restart the service. It may be listed without a name.";
    Some((cause, fix.to_owned()))
}

fn describe_move(tables: &Tables, service: &Service, task: &Task, since: Timestamp) -> Option<(String, String)> {
    let new_node = task.node?;
    let mut history = tables.slot_tasks((task.service, Slot::of(task)));
    history.retain(|other| other.node.is_some());
    let last_elsewhere = history.iter().rposition(|other| other.node != task.node)?;
    let departed = history.get(last_elsewhere)?;
    let moved_at = history.get(last_elsewhere + 1)?.meta.created_at;
    // A task that failed there too shows that the node makes no difference.
    let worked_there = departed.status.state >= TaskState::Running && !has_failed(departed);
    let arrived = history.get(last_elsewhere + 1..)?;
    let works_here = arrived
        .iter()
        .any(|task| has_worked_before(tables, service, task, since));
    if !worked_there || works_here || !is_shortly_before(moved_at, since) {
        return None;
    }
    let old_node = departed.node?;
    let name = task_name(task);
    let from = node_name(tables, old_node);
    let to = node_name(tables, new_node);
    // A host that has joined again is a new node.
    if from == to {
        return None;
    }
    let cause = format!(
        "This began after {name} moved from {from} to {to} at {}.",
        utc(moved_at)
    );
    let mut fix = format!(
        "Check whether {to} lacks something that {from} has, such as a file, a route or a place on an outside service's \
         allow list."
    );
    if let Some(node) = tables.node(old_node) {
        fix = format!("{fix} {}", way_back(tables, service, task, node));
    }
    Some((cause, fix))
}

/// Returns whether a job's task has completed, or a site's has passed its probes, before `since`.
fn has_worked_before(tables: &Tables, service: &Service, task: &Task, since: Timestamp) -> bool {
    if service.spec.mode.is_job() {
        return task.status.state == TaskState::Complete;
    }
    let is_probed = tables
        .route_spec(service.id)
        .is_some_and(|routes| routes.probes().next().is_some());
    // The probes ask the tasks in turn.
    let tasks = tables.service_tasks(service.id).filter(|task| is_live(task)).count();
    let round = ROUTE_DOWN_DELAY.saturating_mul(u32::try_from(tasks).unwrap_or(u32::MAX));
    is_probed && task.status.running_since().is_some_and(|at| since.since(at) > round)
}

/// Returns the advice for moving a task back to its earlier node.
fn way_back(tables: &Tables, service: &Service, task: &Task, node: &Node) -> String {
    let host = display_name(node);
    let spec = &service.spec;
    if let Some(constraint) = first_unmet(&spec.task.placement.constraints, node) {
        return format!(
            "It cannot return, because {host} does not meet its constraint {constraint:?}. If that is a mistake, correct \
             it, and run `shoal service update --force {}`.",
            spec.name
        );
    }
    if !accepts_tasks(node) {
        return format!("It can return only once {host} is ready and active; `shoal node ls` shows that.");
    }
    if spec.has_home() || !records::slot_data(tables, task).is_empty() {
        return format!("`shoal service move {} {host}` moves it back.", task_name(task));
    }
    let keep = in_compose_file(spec, "deploy.placement.constraints", "include that constraint");
    format!(
        "If that is the cause, run the service only on {host} with `shoal service update --constraint-add node.id=={} {}`{keep}.",
        node.id, spec.name
    )
}
