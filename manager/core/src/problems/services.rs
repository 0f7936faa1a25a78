//! Finds the problems of a service, such as crash loops, missing tasks, failed jobs and stuck updates.
//!
//! The rules about its availability form one family, of which only the first finding counts. They therefore run from
//! the most informative to the least.
//!
//! A rule adds a *finding* to the [`Check`] if its condition holds. A rule that lacks evidence is listed in
//! `check.unknown`, so that its problem stays as it is. `check.work` counts the cost of the evaluation. A *release* is
//! a stack deployment.

use std::collections::BTreeSet;

use shoal_proto::model::{
    HealthReport, LoggedError, Node, NodeId, Problem, RestartCondition, RevisionState, Rule, Service, ServiceId,
    ServiceMode, Severity, Stage, Task, TaskReason, TaskState, Timestamp, UpdateState, Workload,
};
use shoal_syntax::human::counted;

use super::check::{AVAILABILITY, Check, Finding, Key, SharedCause, Subject, Suspect, family, service_subject};
use super::data::{for_faulty_volume, shares_with_other_stack};
use super::dependencies::{Dependencies, names_host, removed_dependency, without_tasks};
use super::error_remedies::remedy_in;
use super::last_failure::{LastFailure, is_routed};
use super::other_changes::change_before;
use super::route_causes::absent_external;
use super::slots::{Blocked, Slots, describe_failure, lacks_command, may_quote_environment, run_time};
use super::workloads::{OomKill, REPORTED, Target, is_recent};
use super::{
    disks, excuses, full_networks, jobs, lost_hosts, nodes, release_outages, releases, reverts, rollbacks, schedules,
    shared_causes, task_fixes, updates,
};
use crate::explain::{self, remedies};
use crate::limits::{
    BACKOFF_RESET_AFTER, CRASH_LOOP_EXITS, EXIT_RECENT, JOB_CAUSE_WAIT, SLOW_START, STUCK_START, UNHEALTHY_DELAY,
};
use crate::names::display_name;
use crate::predicates::{has_failed, is_lost, last_logged_error, update_state, waits_for_other_server};
use crate::reconcile::readiness::has_closed_route;
use crate::store::Tables;
use crate::volumes::backed_up::switch_of;

/// Evaluates all rules for one service.
pub(super) fn check(check: &mut Check<'_>, id: ServiceId) {
    let tables = check.tables;
    let Some(service) = tables.service(id) else { return };
    check.subject = Some(service_subject(service));
    // The client or the release that started a one-off task reports its result.
    if service.spec.is_one_off() || service.spec.is_stopped() {
        return;
    }
    // Once the swarm has taken the old one's place, a service that is still held is down like any other.
    if tables.is_paused() && tables.is_held_by_recovery(&service.spec) {
        return;
    }
    check.work += tables.service_task_count(id);
    let name = &service.spec.name;
    // A restore or a failover stops the failing tasks, which is no recovery yet.
    if tables
        .service_tasks(id)
        .any(|task| switch_of(tables, name, task.slot).is_some())
    {
        check.unknown.extend([Rule::CrashLoop, Rule::NoRunningTask]);
    }
    let reports = health_reports(check, id);
    let target = Target {
        workload: Workload::Service(id),
        name,
        spec: Some(&service.spec),
        label: format!("Service {name}"),
    };
    let slots = if service.skips_tasks() {
        Slots::default()
    } else {
        Slots::of(tables, service, check.now)
    };
    let is_unhealthy = slots.blocked.iter().any(|blocked| blocked.task.status.is_unhealthy());
    // `exits` counts only the tasks that are restarted.
    let has_failed_run = service.spec.mode.is_job() && !slots.failed.is_empty();
    let stays_failed = slots.blocked.iter().any(|blocked| has_failed(blocked.task));
    let is_failing = slots.exits > 0 || is_unhealthy || has_failed_run || stays_failed;
    // No other service explains the failure of a task that has run nothing.
    let has_run_nothing = slots
        .last_failed()
        .is_some_and(|task| task.status.state == TaskState::Rejected && !task.status.error.contains("pre_start"));
    let mut dependencies = Dependencies::default();
    if is_failing && !has_run_nothing && !slots.last_failed().is_some_and(lacks_command) {
        dependencies = dependencies_of_tasks(check, service, slots.last_failed());
    }
    let availability = AvailabilityRules {
        service,
        name,
        slots,
        dependencies,
    };
    let has_kills = availability.check_memory(check, &target, &reports);
    availability.run_rules(check);
    // An image can go missing long after its release, and a rollback would not bring it back.
    let lacks_image = availability
        .slots
        .last_failed()
        .is_some_and(|task| task.status.lacks_image());
    let suspicion = if lacks_image {
        None
    } else {
        availability.suspected_release(check, has_kills)
    };
    if is_failing && !has_kills && !lacks_image {
        availability.relate_to_surroundings(check);
    }
    let node_fix = availability
        .slots
        .last_failed()
        .and_then(|task| task_fixes::on_node(tables, task));
    // A higher limit would only delay the next kill of a release that leaks, so its rollback comes first.
    let lacks_server = is_failing && !has_kills && availability.absent_server(tables).is_some();
    // Nor can a node repair a mount that the release should not have had.
    let previous = service.previous_spec.as_deref();
    let has_new_mounts = previous.is_some_and(|spec| spec.task.container.mounts != service.spec.task.container.mounts);
    let awaits_data = availability
        .slots
        .blocked
        .iter()
        .any(|blocked| waits_for_other_server(blocked.task));
    let has_own_fix = ((node_fix.is_some() || awaits_data) && !has_new_mounts) || lacks_server;
    if is_failing && !has_kills && !lacks_image && !has_own_fix && suspicion.is_none() {
        relate_to_other_change(check, service);
    }
    relate_to_release(check, service, suspicion, has_own_fix);
    release_outages::relate_to_blaming_site(check, service);
    if is_failing
        && !has_kills
        && let Some(task) = availability.slots.last_failed()
        && let Some(finding) = check.availability()
        && finding.shared.is_none()
    {
        shared_causes::relate_to_registry(finding, task);
        shared_causes::relate_to_permissions(finding, task);
        shared_causes::relate_to_database(tables, finding, service, last_logged_error(task));
    }
    // If the service has run out of memory, that also explains why it is near its memory limit.
    let oom_problem = has_kills.then_some(Key::new(Subject::Service(id), AVAILABILITY));
    target.check_limits(check, &reports, oom_problem);
    check_survival(check, service);
}

/// Returns the services that may be behind the failure of this one's tasks. Of two routed services, either may need the
/// other, so a site counts only for a job or a worker whose settings name it, and whose error may come from a call.
fn dependencies_of_tasks<'a>(check: &mut Check<'a>, service: &Service, failed: Option<&Task>) -> Dependencies<'a> {
    let tables = check.tables;
    let is_site = |service: &Service| tables.route_spec(service.id).is_some();
    let may_be_failed_call = match failed.and_then(last_logged_error) {
        Some(error) => may_come_from_call(error),
        // A job's successful runs clear the site's release, but nothing would for a worker.
        None => service.spec.mode.is_job(),
    };
    let may_need_site = may_be_failed_call && !is_site(service);
    let is_called = |other: &Service| may_need_site && names_host(&service.spec, &other.spec);
    let mut dependencies = Dependencies::of(check, service);
    dependencies
        .neighbours
        .retain(|other| !is_site(other) || is_called(other));
    dependencies
}

fn may_come_from_call(error: LoggedError) -> bool {
    matches!(
        error,
        LoggedError::ApiKey
            | LoggedError::ApiForbidden
            | LoggedError::ApiQuota
            | LoggedError::ApiFailure
            | LoggedError::ApiRefusal
            | LoggedError::UnfollowedRedirect
            | LoggedError::CallFailed
            | LoggedError::NameLookup
            | LoggedError::ConnectionRefused
            | LoggedError::ConnectionReset
            | LoggedError::Unreachable
            | LoggedError::ReadTimeout
            | LoggedError::ParseError
    )
}

/// Returns the health reports of the nodes that run or have run the service's tasks.
fn health_reports<'a>(check: &mut Check<'a>, id: ServiceId) -> Vec<&'a HealthReport> {
    let tables = check.tables;
    let nodes: BTreeSet<NodeId> = tables.service_tasks(id).filter_map(|task| task.node).collect();
    let mut reports = Vec::new();
    for node in nodes {
        // A missing report matters only if the node runs a task of the service now.
        let affected_rules: &[Rule] = if tables.active_on(id, node) > 0 { &REPORTED } else { &[] };
        if let Some(report) = check.report(node, affected_rules) {
            reports.push(report);
        }
    }
    reports
}

/// Names a recent restore, scaling, restart or move in the finding about availability.
fn relate_to_other_change(check: &mut Check<'_>, service: &Service) {
    // A change after the first failure may be an attempt at a repair.
    let tables = check.tables;
    let failures = tables.service_tasks(service.id).filter(|task| has_failed(task));
    let failure_times = failures.map(|task| task.status.timestamp);
    let recent = failure_times.filter(|at| check.now.since(*at) < EXIT_RECENT);
    let id = service.id.to_string();
    let open = tables
        .problem_records()
        .filter(|record| record.end.is_none() && record.problem.subject.id == id);
    let since = recent
        .chain(open.map(|record| record.problem.since))
        .min()
        .unwrap_or(check.now);
    if let Some((cause, fix)) = change_before(check, service, since)
        && let Some(finding) = check.availability()
    {
        finding.add_texts(&cause, &fix);
    }
}

/// Adjusts the finding about availability for a recent or running release, unless another problem explains it.
fn relate_to_release(
    check: &mut Check<'_>,
    service: &Service,
    suspicion: Option<rollbacks::Suspicion>,
    has_own_fix: bool,
) {
    let tables = check.tables;
    let Some(finding) = check.availability() else {
        return;
    };
    if finding.cause.is_some() {
        return;
    }
    if let Some(suspicion) = suspicion {
        if finding.problem.rule == Rule::UpdatePaused {
            // Its fix has the rollback already.
            finding.add_texts(&suspicion.cause, "");
        } else if has_own_fix || finding.shared.is_some() || !suspicion.has_command {
            finding.add_texts(&suspicion.cause, &suspicion.fix);
        } else {
            finding.add_likely_cause(&suspicion.cause, &suspicion.fix);
        }
    }
    if let Some(reverted_at) = releases::end_of_revert_after(tables, service, finding.problem.since) {
        // The task may only be waiting for its restart delay. Another exit ends this excuse.
        finding.expected_until = finding.expected_until.max(reverted_at + SLOW_START);
    }
    // An atomic release accepts early exits, and fails by itself if they go on. Until then they are expected.
    let Some(release) = tables.watching_release(&service.spec) else {
        return;
    };
    if release.state == RevisionState::Reverting {
        // The failure has been announced, and the earlier tasks need time to return.
        finding.expected_until = finding.expected_until.max(release.since + SLOW_START);
    } else {
        // Visitors notice if the release has taken an existing site down.
        let is_outage = finding.problem.severity == Severity::Critical
            && service.previous_spec.is_some()
            && is_routed(tables, service);
        let patience = if is_outage { SLOW_START } else { STUCK_START };
        finding.expected_until = finding.expected_until.max(release.meta.created_at + patience);
    }
}

fn is_announced_outage(problem: &Problem) -> bool {
    problem.rule == Rule::RouteErrors && problem.severity == Severity::Critical && problem.caused_by.is_none()
}

/// Returns when the service last recovered from a problem of its availability, or from an outage of its site. A record
/// that has only given way to a less severe one is no recovery.
fn last_recovery(tables: &Tables, service: &Service) -> Option<Timestamp> {
    let id = service.id.to_string();
    let mut records: Vec<_> = tables.problem_records().collect();
    records.retain(|record| family(record.problem.rule) == AVAILABILITY && record.problem.subject.id == id);
    let open = records.iter().filter(|record| record.end.is_none());
    let open_since = open.map(|record| record.problem.since).min();
    let name = &service.spec.name;
    let mut outages: Vec<_> = tables.problem_records().collect();
    outages.retain(|record| is_announced_outage(&record.problem) && record.problem.subject.service == *name);
    let ends = records.iter().chain(&outages).filter_map(|record| Some(record.end?.at));
    ends.filter(|at| open_since.is_none_or(|since| *at < since)).max()
}

/// Makes a finding the effect of a node's loss. A service that is down stands alone while that node is excused.
fn relate_to_loss(tables: &Tables, finding: &mut Finding, loss: Option<Key>) {
    let departed = loss.as_ref().and_then(|loss| nodes::departed(tables, loss));
    match departed {
        Some(node) if finding.problem.rule == Rule::NoRunningTask => {
            finding.shared = Some(SharedCause::Shutdown(node.id));
            if node.status.has_stopped_daemon() {
                describe_stopped_daemon(finding, node);
            } else {
                describe_shutdown(finding, node);
            }
            if let Some((lock, unlock)) = nodes::lock_advice(tables, node) {
                finding.add_texts(lock, "");
                finding.add_likely_cause("", &unlock);
            }
        }
        Some(_) | None => finding.cause = loss,
    }
}

fn describe_shutdown(finding: &mut Finding, node: &Node) {
    let cause = std::mem::take(&mut finding.problem.cause);
    let fix = std::mem::take(&mut finding.problem.fix);
    finding.problem.cause = nodes::shutdown_cause(node);
    finding.problem.fix = format!(
        "Turn {} on, or run `systemctl start shoald` there. If the daemon does not start, `systemctl status shoald` \
         shows why; if the unit is missing, install the package again. {}",
        display_name(node),
        nodes::MOUNT_DATA_ROOT
    );
    finding.add_texts(&cause, &fix);
}

/// The service's container has probably outlived the daemon, so this advises nothing that starts it elsewhere without
/// its latest data.
fn describe_stopped_daemon(finding: &mut Finding, node: &Node) {
    let name = display_name(node);
    let problem = &mut finding.problem;
    let service = &problem.subject.name;
    problem.title = format!("Service {service} is not supervised, because the daemon on {name} has stopped");
    problem.cause = format!(
        "{} Unless the host has gone down since, its containers still run, but nothing restarts them.",
        nodes::shutdown_cause(node)
    );
    problem.fix = format!(
        "Run `systemctl start shoald` on {name}. If the daemon does not start, `shoald --validate` shows an error in \
         its configuration, and `systemctl status shoald` any other; if the unit is missing, install the package \
         again. {} If the host is off, turn it on. Only if it is lost, follow `shoal explain {service}`.",
        nodes::MOUNT_DATA_ROOT
    );
}

/// Reports a service that would lack tasks after the loss of one node.
fn check_survival(check: &mut Check<'_>, service: &Service) {
    let Some(fragile) = &check.observed.fragile else {
        check.unknown.push(Rule::WouldNotSurviveNodeLoss);
        return;
    };
    if let Some(node) = fragile.get(&service.id) {
        let title = format!("Service {} would not survive the loss of a node", service.spec.name);
        let cause = format!("If {node} fails, some of its tasks have nowhere to run.");
        let fix = "Run `shoal survive` to see why.";
        check.add(Rule::WouldNotSurviveNodeLoss, &title, &cause, fix);
    }
}

/// The rules about whether a service's tasks run and its releases succeed.
struct AvailabilityRules<'a> {
    service: &'a Service,
    name: &'a str,
    slots: Slots<'a>,
    /// Empty unless tasks exit or are unhealthy.
    dependencies: Dependencies<'a>,
}

impl AvailabilityRules<'_> {
    fn last_failure(&self) -> LastFailure<'_> {
        LastFailure {
            service: self.service,
            slots: &self.slots,
            dependencies: &self.dependencies,
        }
    }

    fn run_rules(&self, check: &mut Check<'_>) {
        // The end of a maintenance or of a host's pause can make this an outage.
        check.depends_on_time |= self.is_down() && check.tables.route_spec(self.service.id).is_some();
        if self.service.spec.mode.is_job() {
            schedules::check_blocked(check, self.service);
            jobs::check(check, self.last_failure());
        } else if self.is_looping(check) {
            let never_started = self
                .slots
                .last_failed()
                .is_some_and(|task| task.status.state == TaskState::Rejected);
            let symptom = if never_started { "cannot start" } else { "keep exiting" };
            let unit = if never_started { "attempt" } else { "exit" };
            let title = format!("The tasks of service {} {symptom}", self.name);
            let cause = format!(
                "There were {} in a short time. {}",
                counted(self.slots.exits, unit),
                self.last_failure().describe(check.tables)
            );
            let is_calm = check.now.since(self.slots.last_exit) >= BACKOFF_RESET_AFTER;
            let finding = check.add(
                Rule::CrashLoop,
                &title,
                &cause,
                &self.last_failure().advice(check.tables),
            );
            finding.is_over = is_calm && self.slots.has_steady_task && self.slots.blocked.is_empty();
            // `last_exit` is the present while a task waits for its restart, which would look like a new exit.
            let last_failure = self.slots.last_failed().map(|task| task.status.timestamp);
            finding.problem.since = last_failure.unwrap_or(self.slots.last_exit);
            finding.problem.severity = self.loop_severity();
        }
        // A service without any running task reports that before a paused update. If only some tasks are missing, the
        // pause takes precedence.
        if self.is_down() && !self.slots.blocked.is_empty() {
            self.check_tasks(check);
        } else if self.is_site_down(check) {
            self.check_tasks(check);
            self.check_no_task(check);
        }
        updates::check_pause(check, self.last_failure());
        lost_hosts::check(check, self.service);
        releases::check_service(check, self.service);
        if check.availability().is_none() {
            self.check_tasks(check);
        }
        if check.availability().is_none() && self.slots.has_quit && !self.service.skips_tasks() {
            self.report_quit(check);
        }
        updates::check_progress(check, self.service);
    }

    /// Names the release, of this service or of one that it needs, after which its tasks fail or cannot start.
    fn suspected_release(&self, check: &Check<'_>, has_kills: bool) -> Option<rollbacks::Suspicion> {
        let tables = check.tables;
        let service = self.service;
        let is_unfinished = matches!(update_state(service), Some(UpdateState::Updating | UpdateState::Paused));
        let is_job = service.spec.mode.is_job();
        // `exits` counts only the tasks that are restarted.
        let stays_failed = if is_job {
            !self.slots.failed.is_empty()
        } else {
            !is_unfinished && self.slots.blocked.iter().any(|blocked| has_failed(blocked.task))
        };
        if !has_kills && !stays_failed && self.slots.exits == 0 {
            let is_blocked = self.slots.blocked.iter().any(|blocked| blocked.lost_node.is_none());
            // `shoal compose up` does not wait for the ports of routes.
            let has_closed_port = self
                .slots
                .blocked
                .iter()
                .any(|blocked| has_closed_route(tables, blocked.task));
            if has_closed_port && !is_unfinished && self.slots.unready == 0 {
                return rollbacks::release_before_errors(tables, service, check.now);
            }
            if !is_blocked || !is_unfinished {
                return None;
            }
            // The first also finds a route whose port has changed.
            return rollbacks::release_before_errors(tables, service, check.now)
                .or_else(|| rollbacks::suspected_release(tables, service, check.now));
        }
        let own = reverts::reverted_image(tables, service, check.now)
            .or_else(|| rollbacks::suspected_release(tables, service, check.now));
        let has_worked = if is_job {
            jobs::has_completed_task(tables, service)
                || own.as_ref().is_some_and(|own| jobs::was_cleared(tables, service, own))
        } else {
            self.last_failure().follows_edited_file(tables)
        };
        if (own.is_some() && !has_worked) || has_kills {
            return own;
        }
        let since = self.slots.failed.iter().map(|task| task.status.timestamp).min()?;
        for other in self.dependencies.servers_of(service) {
            if let Some(mut suspicion) = rollbacks::release_before_errors(tables, other, since)
                && !jobs::has_succeeded_since(tables, service, &suspicion)
            {
                suspicion.cause = format!(
                    "It may need {}, which has changed. {}",
                    other.spec.name, suspicion.cause
                );
                return Some(suspicion);
            }
        }
        let has_run = self
            .slots
            .failed
            .iter()
            .any(|task| task.status.state != TaskState::Rejected);
        // Another service's release does not change this one's configuration.
        let logged_error = self.slots.last_failed().and_then(last_logged_error);
        if !has_run
            || matches!(
                logged_error,
                Some(LoggedError::Configuration | LoggedError::PreloadedLibrary)
            )
        {
            return None;
        }
        let release = reverts::incomplete_revert(tables, service, since)
            .or_else(|| rollbacks::release_of_stack(tables, service, since));
        if release.is_some() || self.absent_server(tables).is_some() {
            return release;
        }
        rollbacks::change_elsewhere(tables, service, &self.dependencies.external, since)
    }

    /// Returns the cause and the fix if a service that this one needs was removed, stopped or scaled to 0.
    fn absent_server(&self, tables: &Tables) -> Option<(String, String)> {
        let mut servers = self.dependencies.servers_of(self.service);
        // A service that was stopped before this one last changed may simply be unused.
        servers.retain(|other| {
            let is_declared = self.dependencies.declared.iter().any(|known| known.id == other.id);
            is_declared || other.meta.updated_at > self.service.meta.updated_at
        });
        removed_dependency(tables, self.service)
            .or_else(|| servers.into_iter().find_map(without_tasks))
            .or_else(|| {
                let since = self
                    .slots
                    .last_failed()
                    .map_or(self.service.meta.updated_at, |task| task.status.timestamp);
                absent_external(tables, self.service, &self.dependencies, since)
            })
    }

    /// Relates failing tasks to what they need: other services, and space on their node's disk.
    fn relate_to_surroundings(&self, check: &mut Check<'_>) {
        let tables = check.tables;
        let observed = check.observed;
        let now = check.now;
        let failure_times = self.slots.failed.iter().map(|task| task.status.timestamp);
        let failed_at = failure_times.max().unwrap_or(check.now);
        let maintenance_until = excuses::for_tasks(check, self.dependencies.all(), failed_at).unwrap_or_default();
        let Some(finding) = check.availability() else { return };
        finding.expected_until = finding.expected_until.max(maintenance_until);
        finding.suspects.extend(self.dependencies.suspects(self.service));
        if !self.service.spec.mode.is_job() && tables.route_spec(self.service.id).is_none() {
            finding
                .suspects
                .extend(self.dependencies.failing_sites(tables, self.service, now));
        }
        if finding.problem.rule == Rule::JobFailed {
            for other in self.dependencies.all() {
                finding.delay = JOB_CAUSE_WAIT;
                // A run can begin at any time during its database's outage.
                if names_host(&self.service.spec, &other.spec) {
                    finding.suspects.push(Suspect {
                        key: Key::new(Subject::Service(other.id), AVAILABILITY),
                        is_certain: true,
                    });
                }
            }
        }
        if let Some((cause, fix)) = self.absent_server(tables) {
            finding.add_likely_cause(&cause, &fix);
        }
        shared_causes::relate_to_removal(tables, finding, self.service);
        if let Some(node) = self.slots.last_failed().and_then(|task| tables.node(task.node?))
            && let Some(suspect) = disks::suspect(tables, observed, node.id, &self.service.spec.task)
        {
            let name = display_name(node);
            if suspect.key.family == Rule::DiskFull {
                let advice = disks::space_advice(tables, node.id);
                finding.add_texts(&format!("Its node {name} has a full disk."), advice);
            } else {
                finding.add_texts(&format!("Its node {name} cannot write to its disk."), "");
            }
            finding.suspects.push(suspect);
        }
    }

    fn is_down(&self) -> bool {
        self.slots.running == 0 && !self.service.spec.mode.is_job()
    }

    /// Returns whether the service leaves its routes without a task, other than at its first start or for maintenance.
    fn is_site_down(&self, check: &Check<'_>) -> bool {
        if !self.is_down()
            || !is_routed(check.tables, self.service)
            || excuses::for_tasks(check, std::iter::once(self.service), check.now).is_some()
        {
            return false;
        }
        let mut tasks = check.tables.service_tasks(self.service.id);
        let has_no_task = check.tables.service_task_count(self.service.id) == 0;
        has_no_task || self.service.previous_spec.is_some() || tasks.any(|task| task.status.state >= TaskState::Running)
    }

    /// Reports a program that seems meant to keep running, such as a queue's worker that ends with its connection.
    fn report_quit(&self, check: &mut Check<'_>) {
        let name = self.name;
        let title = format!("A task of service {name} has exited and is not restarted");
        let cause = if self.service.spec.task.restart.condition == RestartCondition::None {
            "It exited with code 0, and the service's last update changed its restart condition from any to none."
        } else {
            "It exited with code 0 after a long run, and its restart condition is on-failure."
        };
        let fix = format!(
            "If it should keep running, run `shoal service update --restart-condition any --force {name}`, and make \
             that change in its Compose file too. If it is meant to end, make it a job."
        );
        check.add(Rule::ReplicasShort, &title, cause, &fix).delay = SLOW_START;
    }

    /// Reports a routed service for which no task is even waiting to start.
    fn check_no_task(&self, check: &mut Check<'_>) {
        let Self { service, name, .. } = *self;
        let tables = check.tables;
        if !self.slots.starting.is_empty() || service.is_held || service.skips_tasks() {
            return;
        }
        let title = format!("Service {name} has no running task");
        if self.slots.completed > 0 {
            let cause = "Its task exited with code 0, and its restart policy does not replace it.";
            let keep = remedies::in_compose_file(&service.spec, "deploy.restart_policy.condition", "any");
            let fix = format!(
                "To restart it now and after every exit, run \
                 `shoal service update --restart-condition any --force {name}`{keep}. {} shows why it exited.",
                task_fixes::logs_command(name)
            );
            check.add(Rule::NoRunningTask, &title, cause, &fix);
        } else if service.spec.mode == ServiceMode::Global && explain::status(tables, service).desired == 0 {
            let cause = "No node is active and meets its constraints.";
            let loss = tables
                .service_tasks(service.id)
                .find_map(|task| nodes::loss(tables, task.node?));
            check.work += tables.nodes().count();
            let fix = task_fixes::for_global(tables, service, check.now);
            let release = rollbacks::release_of_placement(tables, service, check.now);
            let finding = check.add(Rule::NoRunningTask, &title, cause, &fix);
            finding.lacks_node = true;
            if let Some(release) = release {
                finding.add_likely_cause(&release.cause, &release.fix);
            }
            relate_to_loss(tables, finding, loss);
        }
    }

    /// Returns whether the service is in a crash loop. At least one slot must have exited repeatedly: several tasks
    /// that each exit once, as when their database restarts, are not a loop.
    fn is_looping(&self, check: &Check<'_>) -> bool {
        let last_exit = self.slots.last_exit;
        // Exits that ended with the return of the database are no incident of their own.
        let has_recovered = self.slots.has_steady_task
            && self.slots.blocked.is_empty()
            && self.dependencies.has_returned_since(check, last_exit);
        // `last_exit` is the present while a task waits for its restart, even if a revert has removed the cause.
        let last_failure = self.slots.last_failed().map_or(last_exit, |task| task.status.timestamp);
        let has_enough_exits = |slots: &Slots<'_>| slots.exits >= CRASH_LOOP_EXITS && slots.slot_exits > 1;
        // A short `shoal.alert-delay` must not end the loop between two exits of a program that crashes slowly.
        let last_run = self.slots.last_failed().map(run_time).unwrap_or_default();
        let may_exit_again = check.now.since(last_exit) < (last_run * 3).min(EXIT_RECENT);
        let is_looping = has_enough_exits(&self.slots)
            && !has_recovered
            && !self.is_announced_hang(check.tables)
            && (is_recent(check, last_exit) || may_exit_again)
            && !releases::has_passed_atomic_release(check.tables, self.service, last_failure);
        if !is_looping {
            return false;
        }
        // The exits of an incident that has ended do not count towards the next one.
        match last_recovery(check.tables, self.service) {
            Some(at) => has_enough_exits(&Slots::counting_from(check.tables, self.service, at, check.now)),
            None => true,
        }
    }

    /// Returns whether tasks are replaced for their health during an outage that their route has announced. That message
    /// can name the server for which they wait, which a stopped task no longer shows.
    fn is_announced_hang(&self, tables: &Tables) -> bool {
        let Some(task) = self.slots.last_failed() else {
            return false;
        };
        let has_own_error = last_logged_error(task).is_some_and(|error| !error.may_be_an_effect());
        if !task.status.has_failed_health_check() || has_own_error {
            return false;
        }
        let mut open: Vec<_> = tables.problem_records().collect();
        open.retain(|record| record.end.is_none() && record.problem.subject.service == self.name);
        // Its record would end, although the tasks still exit.
        if open.iter().any(|record| record.problem.rule == Rule::CrashLoop) {
            return false;
        }
        open.iter().any(|record| {
            let has_release = releases::has_release_since(tables, self.name, record.meta.created_at);
            is_announced_outage(&record.problem) && !has_release
        })
    }

    fn loop_severity(&self) -> Severity {
        if self.slots.has_steady_task {
            Severity::Warning
        } else {
            Severity::Critical
        }
    }

    /// Reports kills for lack of memory, and returns whether it added a finding. It uses two sources: a task's status
    /// shows the kill of its main process at once, and the nodes' reports also show kills of child processes.
    fn check_memory(&self, check: &mut Check<'_>, target: &Target<'_>, reports: &[&HealthReport]) -> bool {
        let is_killed = |task: &Task| task.status.exit.is_some_and(|exit| exit.oom_killed);
        let killed = self.slots.failed.iter().filter(|task| is_killed(task));
        let stored = killed.map(|task| OomKill {
            at: task.status.timestamp,
            limit: task.spec.resources.limits.memory_bytes.unsigned_abs(),
        });
        let updated_at = self
            .service
            .update_status
            .as_ref()
            .map(|status| status.started_at)
            .unwrap_or_default();
        let reported = reports
            .iter()
            .filter_map(|report| target.last_kill(report))
            .filter(|kill| kill.at >= updated_at);
        let Some(kill) = stored.chain(reported).max() else {
            return false;
        };
        let keeps_dying = self.is_looping(check) && self.slots.last_failed().is_some_and(is_killed);
        let is_job = self.service.spec.mode.is_job();
        let stays_dead = !is_job && self.slots.blocked.iter().any(|blocked| is_killed(blocked.task));
        if !(is_recent(check, kill.at) || keeps_dying || stays_dead) {
            return false;
        }
        let is_repeated = !is_job && self.slots.slot_exits > 1;
        // The warning about a single kill must not hide that the service is down.
        if self.is_down() && !stays_dead && !is_repeated && check.now.since(kill.at) >= SLOW_START {
            return false;
        }
        let finding = target.add_kills(check, kill);
        if kill.limit == 0
            && let Some(task) = self.slots.last_failed()
            && is_killed(task)
        {
            finding.shared = task.node.map(SharedCause::HostMemory);
        }
        if is_job && self.slots.last_failed().is_some_and(is_killed) {
            finding.add_texts("That ended the job's task.", &jobs::rerun_advice(self.name));
        }
        if stays_dead || is_repeated {
            finding.problem.severity = self.loop_severity();
        }
        true
    }

    /// Reports the worst blocked task, or else the one that is slowest to start.
    fn check_tasks(&self, check: &mut Check<'_>) {
        let Self {
            service, name, slots, ..
        } = self;
        let is_job = service.spec.mode.is_job();
        let is_unplaced = |task: &Task| task.status.state <= TaskState::Pending;
        let blocked = slots
            .blocked
            .iter()
            .filter(|blocked| !is_job || is_unplaced(blocked.task));
        // A task that no lost node explains comes first, then one without a node, then the oldest.
        let worst = blocked
            .min_by_key(|Blocked { task, lost_node }| (lost_node.is_some(), !is_unplaced(task), task.status.timestamp));
        let slowest = slots.starting.iter().copied().min_by_key(|task| task.status.timestamp);
        check.depends_on_time |= slowest.is_some();
        let task = match (worst, slowest) {
            (Some(blocked), _) => blocked.task,
            (None, Some(task)) if !is_job && check.now.since(task.status.timestamp) >= SLOW_START => task,
            (None, _) => return,
        };
        let has_unhealthy = slots.has_unhealthy(check.tables);
        // Such a container still gets connections. It has another rule than a missing one, so that its exit is news.
        let is_only_unhealthy = self.is_down() && has_unhealthy && check.tables.route_spec(service.id).is_none();
        let (rule, title) = if is_only_unhealthy {
            (Rule::ReplicasShort, format!("Service {name} has no healthy task"))
        } else if self.is_down() && slots.unready > 0 {
            (
                Rule::NoRunningTask,
                format!("Service {name} has no task that can serve its routes"),
            )
        } else if self.is_down() {
            (Rule::NoRunningTask, format!("Service {name} has no running task"))
        } else if is_unplaced(task) {
            (
                Rule::TasksPending,
                format!("Service {name} has tasks that cannot be placed"),
            )
        } else {
            let desired = explain::status(check.tables, service).desired;
            // At least one task is missing, even if the desired count says otherwise.
            let wanted = counted(desired.max(slots.running as u64 + 1), "task");
            let state = if has_unhealthy { "healthy" } else { "running" };
            (
                Rule::ReplicasShort,
                format!("Service {name} has {} of {wanted} {state}", slots.running),
            )
        };
        let (cause, fix) = self.explain(check, task);
        let tables = check.tables;
        let is_site_down = self.is_site_down(check);
        let since = if is_lost(tables, task) || task.status.effective_state() == TaskState::Running {
            check.now
        } else {
            task.status.timestamp
        };
        let finding = check.add(rule, &title, &cause, &fix);
        finding.problem.since = since;
        if is_only_unhealthy {
            finding.problem.severity = Severity::Critical;
            finding.delay = UNHEALTHY_DELAY;
        }
        finding.lacks_node = is_unplaced(task) && task.failures == 0;
        let node = task.node.and_then(|node| tables.node(node));
        finding
            .suspects
            .extend(node.and_then(|node| nodes::network_suspect(node)));
        if is_unplaced(task) && worst.is_some_and(|blocked| blocked.lost_node.is_none()) {
            shared_causes::relate_to_drain(tables, finding, task);
            full_networks::relate(tables, finding, service, task);
            if let Some((cause, fix)) = task_fixes::for_renamed_node(tables, service) {
                finding.add_likely_cause(&cause, &fix);
            }
        }
        match worst {
            Some(blocked) => relate_to_loss(tables, finding, blocked.lost_node.clone()),
            None if is_site_down => {}
            // A task that is only slow gets more time before the problem fires.
            None => finding.expected_until = since + STUCK_START,
        }
    }

    /// Returns the cause and the fix for a task that does not run.
    fn explain(&self, check: &mut Check<'_>, task: &Task) -> (String, String) {
        let tables = check.tables;
        let details = format!("Run `shoal explain {}`.", self.name);
        let restart = format!(
            "If the program hangs, `shoal service update --force {}` restarts it.",
            self.name
        );
        if task.status.is_unhealthy()
            && !is_lost(tables, task)
            && let Some(remedy) = remedies::for_task(&self.service.spec, task)
        {
            return (describe_failure(tables, task), format!("{restart} Otherwise {remedy}."));
        }
        if let Some(found) = task_fixes::for_slow_stop(tables, &self.service.spec, task, check.now) {
            return found;
        }
        if let Some(found) = for_faulty_volume(tables, task) {
            return found;
        }
        if task.status.state == TaskState::Pending {
            check.work += tables.nodes().count();
        }
        let explanation = explain::task(tables, task, check.now);
        let is_starting = explanation.stage == Stage::Start && task.status.state == TaskState::Starting;
        if is_starting && task.failures == 0 && task.status.error.is_empty() && explanation.remedy.is_empty() {
            let fix = task_fixes::for_slow_start(&self.service.spec, task);
            return (format!("{}: {}.", explanation.name, explanation.reason), fix);
        }
        // Problems are sent to channels and shown to all of the stack's viewers. The explanation is therefore quoted
        // only if it cannot reveal another stack's services, the task's environment or its output.
        let is_quotable = match explanation.stage {
            Stage::Allocation | Stage::Lost => true,
            Stage::Placement => !shares_with_other_stack(tables, self.name),
            Stage::Start => waits_for_other_server(task) || (task.failures == 0 && !may_quote_environment(task)),
            // These quote the error of a task that has run.
            Stage::Held | Stage::Running | Stage::Stopping | Stage::Ended => false,
        };
        if is_quotable {
            let fix = if explanation.remedy.is_empty() {
                details
            } else if self.slots.starting.is_empty()
                && let Some(fix) = task_fixes::fewer_replicas(self.service, &explanation.remedy, self.slots.running)
            {
                format!("{fix} {details}")
            } else {
                let mut steps = vec![task_fixes::for_waiting(&self.service.spec, &explanation.remedy)];
                if task.status.reason() == Some(TaskReason::Constraint) {
                    steps.extend(task_fixes::without_constraint(tables, &self.service.spec));
                }
                if explanation.stage == Stage::Start {
                    // The error's own remedy is more precise than the explanation's.
                    steps.splice(..0, remedy_in(&task.status.error));
                }
                steps.push(details);
                steps.join(" ")
            };
            (format!("{}: {}.", explanation.name, explanation.reason), fix)
        } else if explanation.stage == Stage::Running && self.slots.unready > 0 {
            (
                "A task does not listen on the port of its route. Its program is still starting, uses another port, or \
                 listens only on 127.0.0.1."
                    .to_owned(),
                format!("{} shows how far it has come. {restart} {details}", task_fixes::logs_command(self.name)),
            )
        } else if explanation.stage != Stage::Placement && !self.slots.failed.is_empty() {
            (
                self.last_failure().describe(check.tables),
                self.last_failure().advice(check.tables),
            )
        } else {
            ("A task is waiting to start.".to_owned(), details)
        }
    }
}
