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
    HealthReport, NodeId, RevisionState, Rule, RunEnd, RunOutcome, Service, ServiceId, Severity, Stage, Task,
    TaskState, UpdateState, Workload,
};
use shoal_syntax::human::counted;

use super::check::{AVAILABILITY, Check, Key, Subject, service_subject};
use super::data::shares_with_other_stack;
use super::releases;
use super::slots::{Blocked, Slots, describe_failure, may_quote_environment};
use super::workloads::{OomKill, REPORTED, Target, is_recent};
use crate::explain;
use crate::limits::{CRASH_LOOP_EXITS, SLOW_START, STUCK_START, STUCK_UPDATE};
use crate::predicates::{is_live, is_lost, update_state};
use crate::reconcile::job;

/// Returns the end of a scheduled job's last finished run, if its history has one.
#[must_use]
pub fn last_run(service: &Service) -> Option<RunEnd> {
    service
        .cron_state
        .as_ref()?
        .runs
        .iter()
        .filter_map(|run| run.end)
        .max_by_key(|end| end.at)
}

/// Evaluates all rules for one service.
pub(super) fn check(check: &mut Check<'_>, id: ServiceId) {
    let tables = check.tables;
    let Some(service) = tables.service(id) else { return };
    check.subject = Some(service_subject(service));
    // The client or the release that started a one-off task reports its result.
    if service.spec.is_one_off() || service.spec.is_stopped() {
        return;
    }
    check.work += tables.service_task_count(id);
    let name = &service.spec.name;
    let reports = health_reports(check, id);
    let target = Target {
        workload: Workload::Service(id),
        name,
        label: format!("Service {name}"),
    };
    let slots = if service.skips_tasks() {
        Slots::default()
    } else {
        Slots::of(tables, service, check.now)
    };
    let availability = AvailabilityRules { service, name, slots };
    let has_kills = availability.check_memory(check, &target, &reports);
    availability.run_rules(check);
    let has_failures = has_kills || availability.slots.exits > 0;
    relate_to_release(check, service, has_failures);
    // If the service has run out of memory, that also explains why it is near its memory limit.
    let oom_problem = has_kills.then_some(Key::new(Subject::Service(id), AVAILABILITY));
    target.check_limits(check, &reports, oom_problem);
    check_survival(check, service);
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

/// Adjusts the finding about availability for a recent or running release, unless another problem explains it. Call
/// this before any other rule runs, because it takes the first finding to be that one.
fn relate_to_release(check: &mut Check<'_>, service: &Service, has_failures: bool) {
    let tables = check.tables;
    let Some(finding) = check.findings.first_mut() else {
        return;
    };
    if finding.cause.is_some() {
        return;
    }
    if has_failures && let Some(suspicion) = releases::suspected_release(tables, service, check.now) {
        finding.add_texts(&suspicion.cause, &suspicion.fix);
    }
    // An atomic release accepts early exits, and fails by itself if they go on. Until then they are expected.
    if let Some(release) = tables.watching_release(&service.spec)
        && release.state != RevisionState::Reverting
    {
        finding.expected_until = finding.expected_until.max(release.meta.created_at + STUCK_START);
    }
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
}

impl AvailabilityRules<'_> {
    fn run_rules(&self, check: &mut Check<'_>) {
        if self.service.spec.mode.is_job() {
            self.check_job(check);
        } else if self.is_looping(check) {
            let title = format!("The tasks of service {} keep exiting", self.name);
            let cause = format!(
                "There were {} in a short time. {}",
                counted(self.slots.exits, "exit"),
                self.describe_last_failure()
            );
            let finding = check.add(Rule::CrashLoop, &title, &cause, &logs_advice(self.name));
            finding.problem.since = self.slots.last_exit;
            finding.problem.severity = self.loop_severity();
        }
        // A service without any running task reports that before anything about its releases. If only some tasks are
        // missing, the findings about releases take precedence.
        if self.is_down() && !self.slots.blocked.is_empty() {
            self.check_tasks(check);
        }
        self.check_pause(check);
        releases::check_service(check, self.service);
        if check.findings.is_empty() {
            self.check_tasks(check);
        }
        self.check_progress(check);
    }

    fn is_down(&self) -> bool {
        self.slots.running == 0 && !self.service.spec.mode.is_job()
    }

    /// Returns whether the service is in a crash loop. At least one slot must have exited repeatedly: several tasks
    /// that each exit once, as when their database restarts, are not a loop.
    fn is_looping(&self, check: &Check<'_>) -> bool {
        let Slots {
            exits,
            slot_exits,
            last_exit,
            ..
        } = self.slots;
        exits >= CRASH_LOOP_EXITS
            && slot_exits > 1
            && is_recent(check, last_exit)
            && !releases::has_passed_atomic_release(check.tables, self.service, last_exit)
    }

    fn loop_severity(&self) -> Severity {
        if self.slots.has_steady_task {
            Severity::Warning
        } else {
            Severity::Critical
        }
    }

    /// Describes the last failed task, or returns an empty string if there is none.
    fn describe_last_failure(&self) -> String {
        self.slots.last_failed().map(describe_failure).unwrap_or_default()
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
        let finding = target.add_kills(check, kill);
        let is_repeated = !is_job && self.slots.slot_exits > 1;
        if stays_dead || is_repeated {
            finding.problem.severity = self.loop_severity();
        }
        true
    }

    fn check_job(&self, check: &mut Check<'_>) {
        let Self { service, name, .. } = *self;
        let outcome = match (&service.cron_state, service.job_iteration) {
            (None, Some(run)) => job::outcome(check.tables, service, run),
            _ => last_run(service).map(|end| end.outcome),
        };
        let is_retrying = |task: &Task| is_live(task) && !task.status.state.is_terminal() && task.failures > 1;
        let mut tasks = check.tables.service_tasks(service.id);
        let (title, cause) = match outcome {
            Some(RunOutcome::Failed) => (
                format!("The last run of job {name} failed"),
                self.describe_last_failure(),
            ),
            Some(RunOutcome::Replaced) => (
                format!("The last run of job {name} did not finish"),
                "The next run replaced it.".to_owned(),
            ),
            _ if tasks.any(|task| is_retrying(task)) => (
                format!("The tasks of job {name} keep failing"),
                self.describe_last_failure(),
            ),
            // A run in progress does not hide the previous failure.
            None if service.active_iterations().next().is_some() => {
                check.unknown.push(Rule::JobFailed);
                return;
            }
            None | Some(RunOutcome::Complete) => return,
        };
        let fix = format!(
            "{} `shoal service update --force {name}` runs the job again.",
            logs_advice(name)
        );
        let since = self.slots.last_failed().map_or(check.now, |task| task.status.timestamp);
        let finding = check.add(Rule::JobFailed, &title, &cause, &fix);
        finding.problem.since = since;
    }

    /// Reports the worst blocked task, or else the one that is slowest to start.
    fn check_tasks(&self, check: &mut Check<'_>) {
        let Self { service, name, slots } = self;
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
        let (rule, title) = if self.is_down() {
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
            (
                Rule::ReplicasShort,
                format!("Service {name} has {} of {wanted} running", slots.running),
            )
        };
        let (cause, fix) = self.explain(check, task);
        let since = if is_lost(check.tables, task) {
            check.now
        } else {
            task.status.timestamp
        };
        let finding = check.add(rule, &title, &cause, &fix);
        finding.problem.since = since;
        match worst {
            // `finding.cause` links to the problem that explains this one.
            Some(blocked) => finding.cause.clone_from(&blocked.lost_node),
            // A task that is only slow gets more time before the problem fires.
            None => finding.expected_until = since + STUCK_START,
        }
    }

    /// Returns the cause and the fix for a task that does not run.
    fn explain(&self, check: &mut Check<'_>, task: &Task) -> (String, String) {
        let tables = check.tables;
        let details = format!("Run `shoal explain {}`.", self.name);
        if task.status.state == TaskState::Pending {
            check.work += tables.nodes().count();
        }
        let explanation = explain::task(tables, task, check.now);
        // Problems are sent to channels and shown to all of the stack's viewers. The explanation is therefore quoted
        // only if it cannot reveal another stack's services, the task's environment or its output.
        let is_quotable = match explanation.stage {
            Stage::Allocation | Stage::Lost => true,
            Stage::Placement => !shares_with_other_stack(tables, self.name),
            Stage::Start => task.failures == 0 && !may_quote_environment(task),
            // These quote the error of a task that has run.
            Stage::Held | Stage::Running | Stage::Stopping | Stage::Ended => false,
        };
        if is_quotable {
            let fix = if explanation.remedy.is_empty() {
                details
            } else {
                format!("{details} It suggests: {}.", explanation.remedy)
            };
            (explanation.reason, fix)
        } else if explanation.stage != Stage::Placement && !self.slots.failed.is_empty() {
            (self.describe_last_failure(), logs_advice(self.name))
        } else {
            ("A task is waiting to start.".to_owned(), details)
        }
    }

    fn check_pause(&self, check: &mut Check<'_>) {
        let name = self.name;
        let kind = match update_state(self.service) {
            Some(UpdateState::Paused) => "update",
            Some(UpdateState::RollbackPaused) => "rollback",
            _ => return,
        };
        let cause = format!("New tasks failed. {}", self.describe_last_failure());
        let fix = format!(
            "{} Then fix the service, or run `shoal service rollback {name}`.",
            logs_advice(name)
        );
        check.add(
            Rule::UpdatePaused,
            &format!("The {kind} of service {name} is paused"),
            &cause,
            &fix,
        );
    }

    /// Reports an update or a rollback that has stopped creating tasks.
    fn check_progress(&self, check: &mut Check<'_>) {
        let Self { service, name, .. } = *self;
        let Some(status) = &service.update_status else { return };
        if !service.is_changing_tasks() || service.is_held {
            return;
        }
        check.depends_on_time = true;
        let config = if status.state == UpdateState::Updating {
            &service.spec.update
        } else {
            &service.spec.rollback
        };
        let created = check.tables.service_tasks(service.id).map(|task| task.meta.created_at);
        let progressed_at = created.fold(status.started_at, Ord::max);
        if check.now >= progressed_at + config.delay + config.monitor + STUCK_UPDATE {
            let title = format!("The update or rollback of service {name} is stuck");
            let cause = "It has created no task for 30 minutes.";
            check.add(
                Rule::UpdateStuck,
                &title,
                cause,
                &format!("Run `shoal explain {name}`."),
            );
        }
    }
}

fn logs_advice(name: &str) -> String {
    format!("Run `shoal service ps --no-trunc {name}` and `shoal service logs {name}`.")
}
