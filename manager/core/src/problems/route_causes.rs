//! Finds why a route fails. Each fix begins with the command that is most likely to end the failure.
//!
//! A recent change is only a suspect. Its advice is added to the advice for the symptom, and never replaces it.

use shoal_proto::model::{
    Condition, LoggedError, MountFaultKind, ProbeFault, Problem, Rule, Service, ServiceId, Severity, TaskState,
    Timestamp, Workload,
};
use shoal_syntax::label::ROUTE_TIMEOUT;

use super::check::{AVAILABILITY, Check, Observations, Suspect, family, sentence};
use super::dependencies::{
    Dependencies, declares, names_host, needed_in_stack, removed_dependency, removed_external, servers_in_stack,
    without_tasks,
};
use super::disks;
use super::error_rates::equivalent_fault;
use super::expired_secrets::expired_certificate;
use super::other_changes::{
    change_before, change_besides_restart, describe_restore, job_on_same_files, job_with_lock, killed_task,
    replaced_container,
};
use super::probes::FailingProbe;
use super::reverts::incomplete_revert;
use super::rollbacks::{
    Suspicion, change_elsewhere, is_users_rollback, last_release_at, last_rollback_at, release_before_errors,
    release_of_stack, rollback_before_errors, was_repair,
};
use super::route_labels::set_option;
use super::route_start::{Start, first_reported};
use super::route_symptoms::{
    files_in_volume, for_busy_site, for_slowness, for_symptom, label_advice, live_nodes, mounted_files,
};
use super::server_changes::{
    ambiguous_server, competing_client, failed_job, readdressed_server, recreated_server, restarted_server,
};
use super::shared_causes::first_command;
use super::sign_in::{sign_in_release, sign_in_suspicion};
use super::site_logs::{logged_by_backend, logged_cause, own_error};
use super::site_mounts::{is_effect_of, mount_cause, outdated_file};
use super::slots::Slots;
use super::task_fixes::{for_slow_stop, restart_command};
use super::user_commands::{command_before, command_between};
use super::wait_advice::{Activity, activity};
use super::workloads::has_raised_limit;
use crate::alerts::causes;
use crate::explain::remedies;
use crate::limits::{
    ERROR_RATE_LINGERS, EXIT_RECENT, INCIDENT_WINDOW, RELEASE_SEEMS_GOOD, ROUTE_DOWN_DELAY, ROUTE_RELEASE_SUSPECTED,
    SLOW_START,
};
use crate::predicates::is_live;
use crate::store::Tables;

const AFTER_CORRECTION: &str = "A newer release may have ended the failure: this report can include earlier requests.";
const NOTHING_NEEDED: &str = "If the site works, nothing more is needed.";

/// Returns what to add to the cause, and the fix, for a route whose service should have tasks.
pub(super) fn likely_cause(
    check: &Check<'_>,
    service: &Service,
    url: &str,
    dependencies: &Dependencies<'_>,
    probe: Option<&FailingProbe>,
    most_requests_fail: bool,
) -> (String, String) {
    let tables = check.tables;
    let fault = probe.map(|probe| probe.fault);
    // The stack's viewers must not learn the names of other stacks' services, unless its own spec has them.
    let is_in_stack = |other: &&Service| other.spec.stack() == service.spec.stack();
    let mut declared = dependencies.declared.iter().copied().filter(is_in_stack);
    let label_advice = fault.and_then(|fault| label_advice(tables, service, url, fault));
    if label_advice.is_none()
        && let Some(found) = removed_server(tables, service).or_else(|| declared.find_map(without_tasks))
    {
        return found;
    }
    // A rollback would wait for the same task.
    if let Some(found) = awaited_stop(check, service) {
        return found;
    }
    let activity = activity(check, service, url, dependencies, probe);
    if let Activity::Stuck(cause, fix) = activity {
        return (cause, fix);
    }
    let Start {
        since,
        onset,
        is_renewed,
    } = Start::of(check, service, url, fault, most_requests_fail);
    let mut leads = Vec::new();
    if label_advice.is_none() {
        leads.extend(absent_external(tables, service, dependencies, since));
        leads.extend(just_stopped(tables, service, dependencies, since));
    }
    let lacks_server = !leads.is_empty();
    let awaits_correction = !is_renewed && was_just_corrected(check, service, url, dependencies, fault);
    if awaits_correction {
        leads.push((AFTER_CORRECTION.to_owned(), NOTHING_NEEDED.to_owned()));
    }
    let may_blame_change = !awaits_correction && !rules_out_changes(check, url);
    let mut release = None;
    if may_blame_change {
        release = incomplete_revert(tables, service, since)
            .or_else(|| release_before_errors(tables, service, since))
            .or_else(|| rollback_before_errors(tables, service, first_reported(check, fault)));
    }
    let has_rollback = release
        .as_ref()
        .is_some_and(|release| release.has_command && release.explains(onset));
    // A rollback precedes every update of the service, even a restart, which would overwrite the spec that it restores.
    if has_rollback && let Some(release) = release.take() {
        leads.extend(release_and_later_changes(check, service, release, onset));
    }
    if label_advice.is_none() || fault == Some(ProbeFault::Slow) {
        leads.extend(reached_limit(check, service, fault));
    }
    if let Some(advice) = label_advice {
        if fault == Some(ProbeFault::NoSignInService) && !has_rollback {
            leads.extend(sign_in_release(tables, service, url, since));
        } else if fault == Some(ProbeFault::Slow) {
            if may_blame_change && !has_rollback {
                let change = change_nearby(tables, service, dependencies, since, onset)
                    .or_else(|| other_change_nearby(check, service, dependencies, onset));
                leads.extend(change);
            }
            leads.push(for_slowness(tables, service, url, dependencies, activity));
        } else if let Some(ProbeFault::Status(status @ (403 | 404))) = fault
            && !has_rollback
        {
            leads.extend(missing_files(check, service, status, onset));
        }
        leads.push((String::new(), advice));
    } else {
        if !lacks_server {
            leads.extend(unreachable_servers(check, service, dependencies, onset));
        }
        let follows_rollback = fault.is_none() && !has_rollback && was_just_rolled_back(check, service, since);
        // The site's own release often is that of its neighbours too.
        if follows_rollback {
            leads.push(after_rollback());
        } else if may_blame_change && !lacks_server && !has_rollback {
            leads.extend(change_nearby(tables, service, dependencies, since, onset));
        }
        let mut evidence = Evidence::default();
        // The waits and the errors of a site whose server is absent add nothing.
        if !lacks_server {
            // A restore would set good data aside if the errors are outdated, or come from the wrong server.
            let has_namesake = ambiguous_server(tables, service, dependencies, onset).is_some();
            let may_restore = !(has_rollback || follows_rollback || awaits_correction || has_namesake);
            evidence = Evidence::of(check, service, url, activity, fault, may_restore.then_some(onset));
        }
        // A release often moves its tasks too.
        if leads.is_empty() {
            leads.extend(change_or_command(check, service, dependencies, fault, onset, &evidence));
        }
        if evidence.leads.is_empty() {
            add_guesses(&mut leads, check, service, url, dependencies, fault);
        }
        leads.extend(evidence.leads);
        leads.extend(evidence.doubtful);
    }
    leads.extend(outdated_file(check, service, &servers_in_stack(tables, service)));
    leads.extend(release.and_then(|release| release_lead(release, onset)));
    join(leads)
}

/// Returns the causes and the fixes for a release, and for a restore or a user's command that has followed it. A command
/// comes first only if the release seemed to work, because people often run one to check a release.
fn release_and_later_changes(
    check: &Check<'_>,
    site: &Service,
    release: Suspicion,
    onset: Timestamp,
) -> Vec<(String, String)> {
    let tables = check.tables;
    let rolled_out_at = release.rolled_out_at;
    let mut leads = Vec::from_iter(release_lead(release, onset));
    let Some(rolled_out_at) = rolled_out_at else {
        return leads;
    };
    let mut services = std::iter::once(site).chain(servers_in_stack(tables, site));
    let mut better_suspect = services.find_map(|service| describe_restore(tables, service, rolled_out_at, onset));
    if better_suspect.is_none() && own_error(check, site).is_none_or(may_follow_command) {
        let command = command_between(check, site, rolled_out_at, onset);
        if onset.since(rolled_out_at) >= RELEASE_SEEMS_GOOD {
            better_suspect = command;
        } else {
            leads.extend(command);
        }
    }
    if let Some((cause, fix)) = better_suspect {
        let cause = format!("{cause} The last release is a lesser suspect, because no errors were reported at first.");
        leads.insert(0, (cause, format!("{fix} Only otherwise suspect the release.")));
    }
    leads
}

fn removed_server(tables: &Tables, site: &Service) -> Option<(String, String)> {
    let (cause, fix) = removed_dependency(tables, site)?;
    let restart = restart_command(&site.spec.name);
    let fix = format!("{fix} It gets a new address, so then restart the site with {restart}.");
    Some((cause, fix))
}

fn after_rollback() -> (String, String) {
    let cause = "A release has just been rolled back, and the error rate may still include earlier requests.";
    let fix = format!("{NOTHING_NEEDED} Otherwise check what the undone release did to the data, as in a migration.");
    (cause.to_owned(), fix)
}

/// Joins the causes, and the fixes.
fn join(leads: Vec<(String, String)>) -> (String, String) {
    let (mut causes, fixes): (Vec<String>, Vec<String>) = leads.into_iter().unzip();
    causes.retain(|cause| !cause.is_empty());
    let mut kept: Vec<String> = Vec::new();
    for fix in fixes {
        kept.pop_if(|previous| is_bare_command(previous) && first_command(previous) == first_command(&fix));
        kept.push(fix);
    }
    (causes.join(" "), kept.join(" "))
}

/// Returns whether a fix is one sentence that ends with its only command.
fn is_bare_command(fix: &str) -> bool {
    fix.ends_with("`.") && fix.matches('`').count() == 2 && !fix.contains(". ")
}

/// What the nodes see of the site's tasks and those of its servers.
#[derive(Default)]
struct Evidence {
    /// The causes and their fixes.
    leads: Vec<(String, String)>,
    /// The causes that may be unrelated, and their fixes. They follow all other advice.
    doubtful: Vec<(String, String)>,
    rules_out_restart: bool,
    /// Nothing points to a host or to a server outside the stack.
    may_follow_command: bool,
    /// The known error in the logs.
    error: Option<LoggedError>,
    /// The server at which that error arises.
    faulty_server: Option<ServiceId>,
}

impl Evidence {
    /// `onset` is as for [`logged_cause`].
    fn of(
        check: &Check<'_>,
        service: &Service,
        url: &str,
        activity: Activity,
        fault: Option<ProbeFault>,
        onset: Option<Timestamp>,
    ) -> Self {
        let servers = servers_in_stack(check.tables, service);
        let mut leads = Vec::new();
        let mut mount = mount_cause(check, service, &servers);
        // The holder of a lock may itself wait for a server.
        let lock = mount.take_if(|found| found.kind == MountFaultKind::Locked);
        let mount_fault = mount.as_ref().map(|found| found.kind);
        leads.extend(mount.map(|found| (found.cause, found.fix)));
        // If the errors cleared and then returned, date the restore from their return.
        let onset = onset.map(|onset| onset.max(first_reported(check, fault)));
        let mut logged =
            logged_cause(check, service, &servers, onset).or_else(|| logged_by_backend(check, service, onset));
        // A wait names the server that does not answer.
        let is_waiting = matches!(activity, Activity::Waiting(..));
        let hangs = symptom(check, url, fault) == Some(ProbeFault::Timeout);
        let vague = logged.take_if(|logged| hangs && logged.error.is_vague());
        let mut doubtful = Vec::new();
        if !is_waiting {
            doubtful.extend(vague.map(|logged| logged.beside_hang()));
        }
        logged.take_if(|logged| {
            let adds_nothing_to_wait = matches!(
                logged.error,
                LoggedError::ReadTimeout
                    | LoggedError::Unreachable
                    | LoggedError::WorkerTimeout
                    | LoggedError::Exception
            );
            is_waiting && adds_nothing_to_wait
        });
        let error = logged.as_ref().map(|logged| logged.error);
        let faulty_server = logged.as_ref().and_then(|logged| logged.faulty_server);
        let rules_out_restart = logged.as_ref().is_some_and(|logged| logged.rules_out_restart);
        match activity {
            // Long polls look like a server that hangs.
            Activity::Waiting(..) if error == Some(LoggedError::WebServerLimit) => {}
            // A backend is slow while it fills its memory, and more workers would only use more of it.
            Activity::Waiting(..) if error == Some(LoggedError::HeapFull) => {}
            // A database ends these queries by itself, so its sessions would show nothing.
            Activity::Waiting(..) if matches!(error, Some(LoggedError::Deadlock | LoggedError::DatabaseLimit)) => {}
            Activity::Waiting(cause, fix) => leads.push((cause, fix)),
            Activity::Busy if hangs => leads.push(for_busy_site(service, url)),
            Activity::Stuck(..) | Activity::Busy | Activity::Unknown => {}
        }
        let has_faulty_mount = lock.is_some() || mount_fault.is_some();
        leads.extend(lock.map(|found| (found.cause, found.fix)));
        let repeats_mount_fault = mount_fault.is_some_and(|fault| is_effect_of(fault, error));
        if let Some(logged) = logged
            && !repeats_mount_fault
        {
            leads.push((logged.cause, logged.fix));
        }
        // Without a failing probe, a killed task's successor serves the other pages.
        if fault.is_none() && error.is_none_or(LoggedError::is_vague) {
            doubtful.extend(onset.and_then(|onset| killed_task(check.tables, service, onset)));
        }
        Self {
            leads,
            doubtful,
            may_follow_command: !has_faulty_mount && error.is_none_or(may_follow_command),
            rules_out_restart: has_faulty_mount || rules_out_restart,
            error,
            faulty_server,
        }
    }
}

/// Returns the probe's fault. Without one, it returns the fault that matches the visitors' failed requests.
fn symptom(check: &Check<'_>, url: &str, fault: Option<ProbeFault>) -> Option<ProbeFault> {
    fault.or_else(|| equivalent_fault(check, url))
}

/// Returns whether a command in the site's task, or in that of one of its servers, commonly causes the error.
fn may_follow_command(error: LoggedError) -> bool {
    error.is_of_database()
        || matches!(
            error,
            LoggedError::Exception
                | LoggedError::ParseError
                | LoggedError::Encoding
                | LoggedError::MissingCode
                | LoggedError::InvalidCode
                | LoggedError::MissingFile
                | LoggedError::FilePermission
                | LoggedError::ConnectionRefused
                | LoggedError::ClosedConnection
        )
}

/// Shoal does not know what a command has done, so any change that it has stored is the better suspect.
fn change_or_command(
    check: &Check<'_>,
    service: &Service,
    dependencies: &Dependencies<'_>,
    fault: Option<ProbeFault>,
    onset: Timestamp,
    evidence: &Evidence,
) -> Option<(String, String)> {
    let change = lesser_suspect(check, service, dependencies, fault, onset, evidence);
    if change.is_none() && evidence.may_follow_command {
        return command_before(check, service, onset);
    }
    change
}

/// Returns a recent change that is blamed only if no release is.
fn lesser_suspect(
    check: &Check<'_>,
    service: &Service,
    dependencies: &Dependencies<'_>,
    fault: Option<ProbeFault>,
    onset: Timestamp,
    evidence: &Evidence,
) -> Option<(String, String)> {
    let tables = check.tables;
    if matches!(
        evidence.error,
        Some(LoggedError::MissingFile | LoggedError::FilePermission)
    ) && let Some(job) = job_on_same_files(tables, service, onset)
    {
        return Some(job);
    }
    if evidence.error == Some(LoggedError::Lock)
        && let Some(job) = job_with_lock(tables, service)
    {
        return Some(job);
    }
    // No move or scaling of the site gives one of its servers an error of its own.
    if let Some(server) = evidence.faulty_server {
        let change = change_besides_restart(check, tables.service(server)?, onset);
        if change.is_some() || evidence.rules_out_restart {
            return change;
        }
        return restarted_server(tables, service, dependencies, onset);
    }
    if evidence.rules_out_restart {
        let mut services = std::iter::once(service).chain(dependencies.servers_of(service));
        return services.find_map(|service| change_besides_restart(check, service, onset));
    }
    let mut change = change_or_restart(check, service, dependencies, onset);
    // A known fault of the server has probably made the job fail too.
    let is_unexplained = evidence.leads.is_empty() || evidence.error.is_some_and(LoggedError::is_vague);
    if change.is_none() && is_unexplained {
        change = failed_job(tables, service, dependencies, onset);
    }
    if change.is_none() && matches!(fault, Some(ProbeFault::Status(_))) {
        return replaced_container(tables, service, onset);
    }
    change
}

/// Returns the cause and the fix for a probe that gets status 403 or 404.
fn missing_files(check: &Check<'_>, service: &Service, status: u16, onset: Timestamp) -> Option<(String, String)> {
    let in_volume = files_in_volume(check.tables, service);
    let guess = match mounted_files(check.tables, service, status) {
        Some(on_host) => Some(join(in_volume.into_iter().chain([on_host]).collect())),
        None => replaced_container(check.tables, service, onset).or(in_volume),
    };
    let after_command = || {
        let command = command_before(check, service, onset)?;
        Some(join(std::iter::once(command).chain(guess.clone()).collect()))
    };
    // An exception gives status 500.
    let logged = logged_cause(check, service, &[], Some(onset)).filter(|logged| !logged.error.is_vague());
    mount_cause(check, service, &[])
        .map(|found| (found.cause, found.fix))
        .or(logged.map(|logged| (logged.cause, logged.fix)))
        .or_else(after_command)
        .or(guess)
}

/// Adds the general advice for the kind of failure, and names a sign-in service that may be at fault.
fn add_guesses(
    leads: &mut Vec<(String, String)>,
    check: &Check<'_>,
    service: &Service,
    url: &str,
    dependencies: &Dependencies<'_>,
    fault: Option<ProbeFault>,
) {
    let tables = check.tables;
    let (cause, fix) = for_symptom(tables, service, dependencies, symptom(check, url, fault));
    // Its cause is only a guess, which would distract from the others.
    let cause = if leads.is_empty() { cause } else { String::new() };
    // Without a probe, the leader does not know whether the site or its sign-in service has failed.
    if fault.is_none() {
        leads.extend(sign_in_suspicion(tables, service, url));
    }
    leads.push((cause, fix));
}

/// Returns the causes and the fixes for servers that are down, have a new address or share their name, and for an
/// expired certificate at either end.
fn unreachable_servers(
    check: &Check<'_>,
    service: &Service,
    dependencies: &Dependencies<'_>,
    onset: Timestamp,
) -> Vec<(String, String)> {
    let tables = check.tables;
    let mut leads = Vec::new();
    leads.extend(absent_nearby(check, service, dependencies));
    let new_address = recreated_server(tables, service, dependencies, onset)
        .or_else(|| readdressed_server(tables, service, dependencies, onset));
    leads.extend(new_address);
    leads.extend(ambiguous_server(tables, service, dependencies, onset));
    let mut services = std::iter::once(service).chain(dependencies.servers_of(service));
    leads.extend(services.find_map(|service| expired_certificate(check, service, onset)));
    leads
}

/// Returns the cause and the fix if the site's only running tasks are stopping, and their replacements wait for that.
fn awaited_stop(check: &Check<'_>, service: &Service) -> Option<(String, String)> {
    let tables = check.tables;
    let mut live = tables.service_tasks(service.id).filter(|task| is_live(task));
    if live.any(|task| task.status.state == TaskState::Running) {
        return None;
    }
    tables
        .service_tasks(service.id)
        .find_map(|task| for_slow_stop(tables, &service.spec, task, check.now))
}

/// Returns whether the site, or a service that it may need, got a release after its errors were recorded, so recently
/// that the nodes' reports do not show the result yet. A rollback would undo what may have been the repair.
fn was_just_corrected(
    check: &Check<'_>,
    service: &Service,
    url: &str,
    dependencies: &Dependencies<'_>,
    fault: Option<ProbeFault>,
) -> bool {
    if check.route_failed_anew_at.is_some() {
        return false;
    }
    let tables = check.tables;
    let record = tables.newest_problem_record(&format!("{}:{url}", Rule::RouteErrors));
    let Some(record) = record.filter(|record| record.end.is_none() && record.problem.caused_by.is_none()) else {
        return false;
    };
    let report_lag = if fault.is_some() {
        ROUTE_DOWN_DELAY
    } else {
        ERROR_RATE_LINGERS
    };
    let mut services = needed_in_stack(tables, service, dependencies);
    services.push(service);
    services
        .into_iter()
        .filter_map(|service| last_release_at(tables, service, check.now))
        .any(|at| at > record.meta.created_at && check.now.since(at) < report_lag)
}

/// Returns whether a user has rolled the service or its stack back after its errors began, so recently that the nodes
/// still count them.
fn was_just_rolled_back(check: &Check<'_>, service: &Service, since: Timestamp) -> bool {
    let tables = check.tables;
    let mut revisions = tables.stack_revisions(service.spec.stack().unwrap_or_default());
    revisions.retain(|revision| is_users_rollback(revision));
    let of_stack = revisions.last().map(|revision| revision.meta.created_at);
    let latest = last_rollback_at(tables, service).max(of_stack);
    latest.is_some_and(|at| at > since && check.now.since(at) < ERROR_RATE_LINGERS)
}

/// Returns whether no release is to blame. If the route fails anew, it has worked since the last one, because a later
/// release would have ended the earlier record.
fn rules_out_changes(check: &Check<'_>, url: &str) -> bool {
    check.route_failed_anew_at.is_some() || follows_node_loss(check.tables, url)
}

/// Returns whether the route's errors began with the loss of a node, and are still recorded as its effect. The error rate
/// outlasts the node's return.
fn follows_node_loss(tables: &Tables, url: &str) -> bool {
    let Some(record) = tables.newest_problem_record(&format!("{}:{url}", Rule::RouteErrors)) else {
        return false;
    };
    // A node is found to be down only after its heartbeats have timed out, so the errors may come first.
    let began_with = |cause: &Problem| cause.since < record.problem.since + SLOW_START;
    record.end.is_none()
        && causes(tables, &record.problem)
            .any(|cause| cause.problem.rule == Rule::NodeDown && began_with(&cause.problem))
}

/// Returns the cause and the fix for the site's own release. One that minutes without errors have followed is no cause.
/// Its rollback remains the last resort, because the leader cannot tell whether the site had visitors in that time.
fn release_lead(release: Suspicion, onset: Timestamp) -> Option<(String, String)> {
    if release.explains(onset) && release.has_command {
        let fix = format!(
            "{} Read on only if that does not help, or you need the change.",
            release.fix
        );
        return Some((release.cause, fix));
    }
    if release.explains(onset) {
        return Some((release.cause, release.fix));
    }
    if !release.has_command {
        return None;
    }
    let fix = format!(
        "Suspect the last release only if the site has not worked since. {}",
        release.fix
    );
    Some((String::new(), fix))
}

/// Returns the cause and the fix if the route's timeout ends every request that its probe would call slow.
pub(super) fn short_timeout(check: &Check<'_>, service: &Service, url: &str) -> Option<(String, String)> {
    let routes = check.tables.route_spec(service.id)?;
    let (_, options) = routes.with_options().find(|(route, _)| route.to_string() == url)?;
    let (_, probe) = routes.probes().find(|(route, _)| route.to_string() == url)?;
    let timeout = options.middleware.as_ref()?.timeout?;
    if timeout.is_zero() || timeout > probe.slow {
        return None;
    }
    let cause = format!("The site takes longer than the {timeout:?} that the label {ROUTE_TIMEOUT} allows.");
    let how = set_option(service, url, ROUTE_TIMEOUT, &format!("{}s", probe.timeout().as_secs()));
    let fix = format!("If the site needs that long, raise the label {how}.");
    // The site may have been slow before the release, so the problem's start does not date the errors.
    Some(match release_before_errors(check.tables, service, check.now) {
        Some(release) if release.has_command && release.explains(first_reported(check, None)) => {
            (format!("{cause} {}", release.cause), format!("{} {fix}", release.fix))
        }
        Some(_) | None => (cause, fix),
    })
}

/// Returns the cause and the fix if a service of another stack that the spec names has no running task.
pub(super) fn absent_external(
    tables: &Tables,
    service: &Service,
    dependencies: &Dependencies<'_>,
    since: Timestamp,
) -> Option<(String, String)> {
    for other in &dependencies.external {
        if let Some(found) = without_tasks(other) {
            return Some(found);
        }
        let mut tasks = tables.service_tasks(other.id);
        if !other.is_asleep() && !tasks.any(|task| is_live(task) && task.status.state == TaskState::Running) {
            let name = &other.spec.name;
            return Some((
                format!("Its settings name service {name}, which has no running task."),
                format!("Start with `shoal explain {name}`."),
            ));
        }
    }
    removed_external(tables, &service.spec, since)
}

/// Names a server of the site that was stopped or has exited after the site's last change, and shortly before `since`.
fn just_stopped(
    tables: &Tables,
    service: &Service,
    dependencies: &Dependencies<'_>,
    since: Timestamp,
) -> Option<(String, String)> {
    let is_recent = |at: Timestamp| at > service.meta.updated_at && since < at + INCIDENT_WINDOW;
    let declared = service.spec.dependencies().unwrap_or_default();
    for other in dependencies.servers_of(service) {
        if is_recent(other.meta.updated_at)
            && let Some(found) = without_tasks(other)
        {
            return Some(found);
        }
        let name = &other.spec.name;
        // A migration exits on purpose.
        let should_exit = declared
            .iter()
            .any(|(known, condition)| known == name && *condition == Condition::Completed);
        let has_changed = tables
            .service_tasks(other.id)
            .any(|task| is_recent(task.status.timestamp));
        if !should_exit && has_changed && has_exited(tables, other, since) {
            return Some((
                format!("Service {name} has exited with code 0 and is not restarted."),
                format!(
                    "If it should keep running, run `shoal service update --restart-condition any --force {name}`{}.",
                    remedies::in_compose_file(&other.spec, "deploy.restart_policy.condition", "any")
                ),
            ));
        }
    }
    None
}

/// Names another service of the stack that is down or has no tasks.
fn absent_nearby(check: &Check<'_>, service: &Service, dependencies: &Dependencies<'_>) -> Option<(String, String)> {
    if let Some(problem) = down_in_stack(check.tables, service, check.now) {
        let other = &problem.subject.service;
        let mut restores = check
            .tables
            .service_backup_records(other)
            .filter_map(|record| record.rejected);
        // The stored fix may precede the restore, and would then repeat it.
        if restores.any(|restore| restore.until > problem.since) {
            return Some((
                format!("Service {other} of the same stack was down, and has been restored from a backup."),
                format!("`shoal explain {other}` shows whether it works now."),
            ));
        }
        return Some((
            format!("Service {other} of the same stack is down."),
            format!("If the site needs {other}, repair that first. {}", problem.fix),
        ));
    }
    let mut in_stack = dependencies
        .all()
        .filter(|other| other.spec.stack() == service.spec.stack());
    let (cause, fix) = in_stack.find_map(without_tasks)?;
    Some((cause, format!("The site may need that service. {fix}")))
}

/// Names a recent change of a service that the site may need, of its stack or of the swarm.
pub(super) fn change_nearby(
    tables: &Tables,
    service: &Service,
    dependencies: &Dependencies<'_>,
    since: Timestamp,
    onset: Timestamp,
) -> Option<(String, String)> {
    for other in needed_in_stack(tables, service, dependencies) {
        if let Some(release) = release_before_errors(tables, other, since)
            && release.explains(onset)
            && !last_release_at(tables, other, since).is_some_and(|at| was_repair(tables, service, at))
        {
            let cause = format!(
                "The site may need {}, which has changed. {}",
                other.spec.name, release.cause
            );
            return Some((cause, release.fix));
        }
    }
    release_of_stack(tables, service, since)
        .filter(|release| release.explains(onset))
        .or_else(|| change_elsewhere(tables, service, &dependencies.external, since))
        .filter(|release| release.explains(onset))
        .map(|release| (release.cause, release.fix))
        .or_else(|| swarm_setting(tables, service, since))
}

/// Names a recent restore, scaling, restart or move of the site or of one of its servers, or else a competing client.
fn other_change_nearby(
    check: &Check<'_>,
    service: &Service,
    dependencies: &Dependencies<'_>,
    onset: Timestamp,
) -> Option<(String, String)> {
    let mut services = std::iter::once(service).chain(dependencies.servers_of(service));
    services
        .find_map(|service| change_before(check, service, onset))
        .or_else(|| competing_client(check.tables, service, dependencies, onset))
}

/// Like [`other_change_nearby`], but also advises restarting a site whose server has a new task.
fn change_or_restart(
    check: &Check<'_>,
    service: &Service,
    dependencies: &Dependencies<'_>,
    onset: Timestamp,
) -> Option<(String, String)> {
    let change = other_change_nearby(check, service, dependencies, onset);
    let restart = restarted_server(check.tables, service, dependencies, onset);
    match (change, restart) {
        // The change explains the restart, which is then no cause of its own.
        (Some((cause, fix)), Some((_, restart_site))) => Some((cause, format!("{fix} {restart_site}"))),
        (change, restart) => change.or(restart),
    }
}

/// Returns whether all of the service's tasks have exited with 0, and are not replaced.
fn has_exited(tables: &Tables, service: &Service, at: Timestamp) -> bool {
    let slots = Slots::of(tables, service, at);
    slots.completed > 0 && slots.running == 0 && slots.starting.is_empty() && slots.blocked.is_empty()
}

/// Names a default timeout of routes if the swarm was updated shortly before `since`. Earlier settings are not stored,
/// so the update may have changed something else. It never advises removing a default that restricts access.
fn swarm_setting(tables: &Tables, service: &Service, since: Timestamp) -> Option<(String, String)> {
    let cluster = tables.cluster()?;
    let at = cluster.meta.updated_at;
    if at <= service.meta.updated_at || at > since || since.since(at) >= ROUTE_RELEASE_SUSPECTED {
        return None;
    }
    let mut keys = cluster.routes.defaults.keys();
    let key = keys.find(|key| key.ends_with("timeout") && !service.spec.labels.contains_key(*key))?;
    Some((
        format!("The swarm's settings were updated just before, and its label {key} applies to this route."),
        format!("If that time is too short, run `shoal swarm update --label-rm {key}`."),
    ))
}

/// Returns the cause and the fix if the nodes have seen the service reach its memory or CPU limit.
fn reached_limit(check: &Check<'_>, service: &Service, fault: Option<ProbeFault>) -> Option<(String, String)> {
    let spec = &service.spec;
    let workload = Workload::Service(service.id);
    let is_late = matches!(fault, Some(ProbeFault::Slow | ProbeFault::Timeout));
    let updated_at = service
        .update_status
        .as_ref()
        .map(|status| status.started_at)
        .unwrap_or_default();
    for report in check.observed.reports.values() {
        let mut kills = report
            .out_of_memory
            .iter()
            .filter(|kills| kills.workload == workload && !has_raised_limit(spec, kills.limit));
        if kills.any(|kills| kills.last_at >= updated_at && check.now.since(kills.last_at) < EXIT_RECENT) {
            let cause = format!("A process of {} was killed for lack of memory.", spec.name);
            return Some((cause, sentence(&remedies::more_memory(spec))));
        }
        if is_late && report.throttled.iter().any(|(throttled, _)| *throttled == workload) {
            let cause = format!("Service {} reaches its CPU limit.", spec.name);
            return Some((cause, sentence(&remedies::more_cpu(spec))));
        }
    }
    None
}

/// Returns the problems of the nodes that run the service and have a full or failed disk.
pub(super) fn disk_suspects(tables: &Tables, observed: &Observations, service: &Service) -> Vec<Suspect> {
    let nodes = live_nodes(tables, service);
    let suspect = |node| disks::suspect(tables, observed, node, &service.spec.task);
    nodes.into_iter().filter_map(suspect).collect()
}

/// Returns the problem of another service of the stack that is down, such as the site's database.
fn down_in_stack<'a>(tables: &'a Tables, service: &Service, now: Timestamp) -> Option<&'a Problem> {
    let stack = service.spec.stack()?;
    for record in tables.problem_records().filter(|record| record.end.is_none()) {
        let subject = &record.problem.subject;
        let is_down = family(record.problem.rule) == AVAILABILITY && record.problem.severity == Severity::Critical;
        if is_down && subject.stack.as_deref() == Some(stack) && subject.service != service.spec.name {
            // A record stays open for some minutes after the recovery.
            let other = tables.service_named(&subject.service);
            // A worker that depends on the site is no server of it, unless the site's settings name it.
            let is_only_client = |other: &Service| declares(other, service) && !names_host(&service.spec, &other.spec);
            if other.is_some_and(|other| !is_only_client(other) && !Slots::of(tables, other, now).has_steady_task) {
                return Some(&record.problem);
            }
        }
    }
    None
}
