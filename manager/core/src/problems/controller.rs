//! Decides when the leader checks each *subject*, such as a node, a service or a route, for problems.
//!
//! A subject is evaluated after a change in the store or a node's report concerns it. A periodic *slow pass* also
//! evaluates the subjects whose problems depend on time. Subjects are evaluated in batches that may span several ticks.
//! Records are written only between batches, so that causes and effects are seen together.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Actor, Announced, ControlError, ControlReply, ControlRequest, FloatingAddressView, FloatingStatus, HealthReport,
    Node, NodeId, ProblemEnd, ProblemRecord, Rule, RunState, Service, ServiceId, StackRevision, Survival, Timestamp,
    VolumeRecord, Workload,
};

use super::check::{Check, Key, Maintenance, MaintenancePhase, Observations, Subject};
use super::domains::Domains;
use super::tracker::Tracker;
use super::{data, events, nodes, records, releases, routes, services, swarm, views, waits, workloads};
use crate::access;
use crate::limits::{
    PLANNED_ABSENCE, PROBLEM_PERIOD, PROBLEM_SLOW_PERIOD, PROBLEM_WORK, PROBLEM_WORK_PER_TICK, SURVIVAL_DELAY,
};
use crate::maintenance;
use crate::plan::Step;
use crate::predicates::is_in_maintenance;
use crate::random::Random;
use crate::reconcile::membership::MembersView;
use crate::releases::probed_sites::ProbeReports;
use crate::store::{Change, Difference, Tables};
use crate::versions::can_store;

/// What the evaluation of a subject costs before it examines anything.
const WORK_PER_SUBJECT: usize = 5;

/// The leader's memory about problems.
#[derive(Debug)]
pub(crate) struct Controller {
    observed: Observations,
    tracker: Tracker,
    /// The subjects of the next batch.
    dirty: BTreeSet<Subject>,
    /// The subjects that can develop a problem just because time passes. The next slow pass evaluates them.
    timed: BTreeSet<Subject>,
    /// The subjects of the batch in progress that have not been evaluated yet.
    batch: BTreeSet<Subject>,
    /// The work that the batch in progress has taken so far.
    work: usize,
    /// When the next batch begins.
    batch_at: Timestamp,
    /// When the next slow pass begins.
    slow_pass_at: Timestamp,
    /// The releases and failovers that have completed and have no record yet.
    events: Vec<events::Event>,
    domains: Domains,
    /// When the loss of each node should be simulated again.
    pub(crate) survival_at: Option<Timestamp>,
    /// The services whose tasks' activity the nodes should report. It is set after each batch, for the dispatcher.
    pub(crate) services_to_observe: Option<BTreeSet<ServiceId>>,
}

impl Controller {
    pub(crate) fn new(tables: &Tables, now: Timestamp) -> Self {
        let recording_since = tables
            .problem_records()
            .map(|record| record.meta.created_at)
            .fold(now, Ord::min);
        let mut dirty: BTreeSet<Subject> = [Subject::Swarm].into();
        dirty.extend(tables.nodes().map(|node| Subject::Node(node.id)));
        dirty.extend(tables.services().map(|service| Subject::Service(service.id)));
        dirty.extend(tables.routed_hosts().map(|host| Subject::Route(host.clone())));
        dirty.extend(tables.services().flat_map(|service| routes::probed(tables, service.id)));
        dirty.extend(tables.alert_channels().map(|channel| Subject::Channel(channel.id)));
        dirty.extend(tables.backup_records().map(|record| data_subject(&record.service)));
        let failed = tables.revisions().filter(|revision| revision.failure.is_some());
        dirty.extend(failed.map(|revision| Subject::Stack(revision.stack.clone())));
        dirty.extend(tables.volume_records().filter_map(|record| data_left_behind(record)));
        let mut maintenance = BTreeMap::new();
        for node in tables.nodes().filter(|node| is_in_maintenance(node)) {
            let began_at = Timestamp::default();
            let overdue_at = node.meta.updated_at + PLANNED_ABSENCE;
            let phase = MaintenancePhase::Ongoing { overdue_at };
            maintenance.insert(node.id, Maintenance { began_at, phase });
        }
        Self {
            observed: Observations {
                maintenance,
                recording_since,
                ..Observations::default()
            },
            tracker: Tracker::new(tables, now),
            dirty,
            timed: BTreeSet::new(),
            batch: BTreeSet::new(),
            work: 0,
            batch_at: now,
            slow_pass_at: now,
            events: Vec::new(),
            domains: Domains::default(),
            survival_at: Some(now + SURVIVAL_DELAY),
            services_to_observe: None,
        }
    }

    /// Returns the voters that do not answer the leader, each with the time since which that has held.
    pub(crate) fn unreachable_managers(&self) -> &BTreeMap<NodeId, Timestamp> {
        &self.observed.unreachable
    }

    pub(crate) fn probe_reports(&self) -> ProbeReports<'_> {
        ProbeReports {
            by_node: Some(&self.observed.reports),
            since: self.tracker.elected_at,
        }
    }

    /// Notes the subjects that a change concerns, and the event that it completes.
    pub(crate) fn on_change(&mut self, change: &Change, tables: &Tables, now: Timestamp) {
        self.events.extend(events::of_change(tables, change, now));
        match change {
            Change::Task(task) => self.dirty.extend(task.id(|task| Subject::Service(task.service))),
            Change::Node(node) => self.on_node_change(node, tables, now),
            Change::Service(service) => self.on_service_change(service, tables, now),
            Change::StackRevision(revision) => self.on_revision_change(revision, tables),
            Change::BackupRecord(record) => self.dirty.extend(record.id(|record| data_subject(&record.service))),
            Change::VolumeRecord(record) => {
                let versions = record.before.iter().chain(&record.after);
                self.dirty
                    .extend(versions.filter_map(|record| data_left_behind(record)));
            }
            Change::ProblemRecord(record) => self.on_record_change(record, tables),
            Change::AlertChannel(channel) => self.dirty.extend(channel.id(|channel| Subject::Channel(channel.id))),
            Change::MaintenanceRun(_) => self.on_run_change(tables, now),
            Change::Cluster(_) | Change::Certificate(_) => {
                let paused = tables.paused_hosts().keys();
                self.dirty.extend(paused.map(|host| Subject::Route(host.clone())));
                self.slow_pass_at = self.slow_pass_at.min(now + PROBLEM_PERIOD)
            }
            _ => {}
        }
    }

    /// Marks the stack of a site whose errors have just been recorded. A pending problem of the stack's release or
    /// servers may then need no message of its own.
    fn on_record_change(&mut self, change: &Difference<ProblemRecord>, tables: &Tables) {
        if change.before.is_none()
            && let Some(record) = &change.after
            && record.problem.rule == Rule::RouteErrors
            && let Some(stack) = &record.problem.subject.stack
        {
            let services = tables.stack_services(stack);
            self.dirty.extend(services.map(|service| Subject::Service(service.id)));
            self.dirty.insert(Subject::Stack(stack.clone()));
        }
    }

    /// Ends the problem of an abandoned run as soon as that is cancelled, resumed or replaced. Its advice to cancel
    /// would otherwise apply to the new run.
    fn on_run_change(&mut self, tables: &Tables, now: Timestamp) {
        self.dirty.insert(Subject::Swarm);
        let run = tables.current_run();
        if run.is_none_or(|run| maintenance::state(run, now) == RunState::Running) {
            self.tracker
                .dismiss(&Key::new(Subject::Swarm, Rule::MaintenanceAbandoned));
        }
    }

    fn on_service_change(&mut self, change: &Difference<Service>, tables: &Tables, now: Timestamp) {
        let Some(id) = change.id(|service| service.id) else {
            return;
        };
        self.dirty.insert(Subject::Service(id));
        self.dirty.extend(routes::probed(tables, id));
        let version = |service: &Service| service.spec_version;
        if change.before.as_deref().map(version) == change.after.as_deref().map(version) {
            return;
        }
        self.survival_at.get_or_insert(now + SURVIVAL_DELAY);
        if let Some(spec) = tables.route_spec(id) {
            self.dirty
                .extend(spec.routes.iter().map(|route| Subject::Route(route.host.clone())));
            // A new route may take the path of another service's probe.
            let hosts: BTreeSet<&String> = spec.routes.iter().map(|route| &route.host).collect();
            for (other, ..) in hosts.into_iter().flat_map(|host| tables.host_services(host)) {
                self.dirty.extend(routes::probed(tables, other.id));
            }
        }
    }

    /// Marks the stack, the services of the revision, and those that have failed one of the stack's releases, with their
    /// probed routes.
    fn on_revision_change(&mut self, change: &Difference<StackRevision>, tables: &Tables) {
        let Some(stack) = change.id(|revision| revision.stack.clone()) else {
            return;
        };
        if let Some(revision) = change.after.as_ref().filter(|revision| !revision.state.is_active()) {
            let entries = tables.entries_of(revision.id);
            let services = entries.iter().filter_map(|entry| tables.service_named(&entry.name));
            self.dirty.extend(services.map(|service| Subject::Service(service.id)));
        }
        for revision in tables.stack_revisions(&stack) {
            if let Some(failure) = &revision.failure
                && let Some(service) = tables.service_named(&failure.service)
            {
                self.dirty.insert(Subject::Service(service.id));
                self.dirty.extend(routes::probed(tables, service.id));
            }
        }
        self.dirty.insert(Subject::Stack(stack));
    }

    fn on_node_change(&mut self, change: &Difference<Node>, tables: &Tables, now: Timestamp) {
        let Some(id) = change.id(|node| node.id) else { return };
        self.dirty.extend([Subject::Node(id), Subject::Swarm]);
        if change.after.is_none() {
            self.on_report(id, None);
        }
        let state_and_spec = |node: &Node| (node.status.state, node.spec.clone());
        if change.before.as_deref().map(state_and_spec) != change.after.as_deref().map(state_and_spec) {
            self.dirty
                .extend(tables.node_tasks(id).map(|task| Subject::Service(task.service)));
            self.observe_maintenance(id, change, now);
            self.slow_pass_at = now;
            self.survival_at.get_or_insert(now + SURVIVAL_DELAY);
        }
    }

    fn observe_maintenance(&mut self, node: NodeId, change: &Difference<Node>, now: Timestamp) {
        let was_in_maintenance = change.before.as_deref().is_some_and(is_in_maintenance);
        let phase = if change.after.as_deref().is_some_and(is_in_maintenance) {
            let overdue_at = now + PLANNED_ABSENCE;
            MaintenancePhase::Ongoing { overdue_at }
        } else if was_in_maintenance {
            MaintenancePhase::Ended { at: now }
        } else {
            return;
        };
        let began_at = match self.observed.maintenance.get(&node) {
            Some(known) => known.began_at,
            None if was_in_maintenance => Timestamp::default(),
            None => now,
        };
        self.observed.maintenance.insert(node, Maintenance { began_at, phase });
    }

    /// Replaces a node's report. `None` says that its session has ended.
    pub(crate) fn on_report(&mut self, node: NodeId, report: Option<HealthReport>) {
        let previous = self.observed.reports.remove(&node);
        if previous.is_none() && report.is_some() {
            // Open problems stay unchanged while a report is missing, so evaluate them all with the next batch.
            self.slow_pass_at = self.batch_at;
        }
        self.dirty.insert(Subject::Node(node));
        // The subjects of the previous report are marked too, because their problems may have cleared.
        if let Some(previous) = &previous {
            self.mark_reported(node, previous);
        }
        let activity_before = previous.as_ref().map(|previous| &previous.task_activity);
        if activity_before != report.as_ref().map(|report| &report.task_activity) {
            let routes = self.tracker.failing_routes().map(|(route, _)| route.clone());
            self.dirty.extend(routes);
        }
        let had_disk_fault = previous.is_some_and(|previous| previous.disk_fault.is_some());
        if let Some(report) = report {
            if report.disk_fault.is_some() && !had_disk_fault {
                // Evaluate the pending problems again, so that those caused by the disk get no alerts of their own.
                self.slow_pass_at = self.batch_at;
            }
            self.mark_reported(node, &report);
            self.observed.reports.insert(node, report);
        }
    }

    /// Marks the workloads and routes that a node's report names, and the swarm if a log collector fails.
    fn mark_reported(&mut self, node: NodeId, report: &HealthReport) {
        let killed = report.out_of_memory.iter().map(|kills| &kills.workload);
        let limited = report.near_memory_limit.iter().chain(&report.throttled);
        for workload in killed.chain(limited.map(|(workload, _)| workload)) {
            self.dirty.insert(match workload {
                Workload::Service(id) => Subject::Service(*id),
                Workload::Container(name) => Subject::Container(node, name.clone()),
            });
        }
        if report.shipping_failure.is_some() {
            self.dirty.insert(Subject::Swarm);
        }
        for finding in &report.route_probes {
            self.dirty.insert(Subject::Route(finding.url.clone()));
        }
        for route in &report.failing_routes {
            self.dirty.insert(Subject::Route(route.url.clone()));
        }
        for (url, _) in report.rate_limited_routes.iter().chain(&report.routes_with_lost_pages) {
            self.dirty.insert(Subject::Route(url.clone()));
        }
    }

    pub(crate) fn on_silent_hosts(&mut self, nodes: BTreeSet<NodeId>) {
        let changed = &nodes ^ &self.observed.silent_hosts;
        self.dirty.extend(changed.into_iter().map(Subject::Node));
        self.observed.silent_hosts = nodes;
    }

    pub(crate) fn on_floating(&mut self, status: FloatingStatus) {
        if status != self.observed.floating {
            if are_faulty_addresses_removed(&self.observed.floating, &status) {
                self.tracker
                    .dismiss(&Key::new(Subject::Swarm, Rule::FloatingAddressDown));
            }
            self.observed.floating = status;
            self.dirty.insert(Subject::Swarm);
        }
    }

    pub(crate) fn take_due_domains(&mut self, tables: &Tables, now: Timestamp) -> Vec<String> {
        self.domains.take_due(tables, &self.observed.floating, now)
    }

    pub(crate) fn on_domain(&mut self, tables: &Tables, name: &str, addresses: BTreeSet<IpAddr>, now: Timestamp) {
        let floating = &self.observed.floating;
        if let Some(problem) = self.domains.on_answer(tables, floating, name, addresses, now) {
            self.events.push(events::Event {
                problem,
                has_failed: false,
            });
        }
    }

    /// Takes the result of the simulated loss of each node. `None` says that the swarm is not analyzed.
    pub(crate) fn on_survival(&mut self, survival: Option<Survival>) {
        let mut fragile: BTreeMap<ServiceId, String> = BTreeMap::new();
        if let Some(survival) = &survival {
            for domain in &survival.domains {
                fragile.extend(domain.losses.iter().map(|loss| (loss.service, domain.name.clone())));
            }
        }
        self.dirty.extend(fragile.keys().map(|id| Subject::Service(*id)));
        self.observed.fragile = Some(fragile);
    }

    /// Returns the steps that record the events since the last call. The events are dropped if a manager is too old to
    /// store problems, which need format version 14.
    pub(crate) fn take_events(&mut self, tables: &Tables, random: &mut Random, now: Timestamp) -> Vec<Step> {
        let events = std::mem::take(&mut self.events);
        if events.is_empty() || !can_store(tables, FormatVersion::V14) {
            return Vec::new();
        }
        // An event is stored as a problem that has already ended.
        let end = Some(ProblemEnd {
            at: now,
            is_removed: false,
        });
        let mut steps = Vec::with_capacity(events.len());
        for event in events {
            let mut record = records::record(tables, random.id(), event.problem, end, now);
            // Channels hear of a failed release as a problem, so mark its event as already announced.
            if event.has_failed {
                record
                    .announced
                    .extend(tables.alert_channels().map(|channel| (channel.id, Announced::End)));
            }
            steps.push(Step::SetProblemRecord(record));
        }
        steps
    }

    /// Does one tick's work, and returns the writes.
    pub(crate) fn advance(
        &mut self,
        tables: &Tables,
        members: &MembersView,
        random: &mut Random,
        now: Timestamp,
    ) -> Vec<Step> {
        let mut steps = Vec::new();
        if self.batch.is_empty() {
            if now < self.batch_at {
                return steps;
            }
            steps = self.begin_batch(tables, members, now);
        }
        // Nodes that changed during the batch join it, so that a lost node is found before its effects are. Nodes sort
        // first among the subjects.
        while matches!(self.dirty.first(), Some(Subject::Node(_))) {
            self.batch.extend(self.dirty.pop_first());
        }
        let work_max = self.work + PROBLEM_WORK_PER_TICK;
        while let Some(subject) = self.batch.pop_first() {
            self.evaluate(tables, subject, now);
            if self.work >= work_max && !self.batch.is_empty() {
                return steps;
            }
        }
        // A larger batch is followed by a longer pause.
        let periods = 1 + self.work / PROBLEM_WORK;
        self.work = 0;
        self.batch_at = now + PROBLEM_PERIOD * u32::try_from(periods).unwrap_or(1);
        steps.extend(self.tracker.settle(tables, random, now));
        let sites = self.tracker.failing_routes().map(|(_, service)| service).collect();
        self.services_to_observe = Some(waits::services_to_observe(tables, &self.observed, sites));
        // Problems are still tracked and listed while a manager is too old to store them, but nothing is written.
        if !can_store(tables, FormatVersion::V14) {
            self.observed.recording_since = now;
            steps.clear();
        }
        steps
    }

    /// Starts a batch with the dirty subjects. If a slow pass is due, adds the subjects that depend on time or have a
    /// problem, and returns the steps that delete old records.
    fn begin_batch(&mut self, tables: &Tables, members: &MembersView, now: Timestamp) -> Vec<Step> {
        self.observe_members(tables, members, now);
        let mut deletions = Vec::new();
        if now >= self.slow_pass_at {
            self.slow_pass_at = now + PROBLEM_SLOW_PERIOD;
            self.dirty.append(&mut self.timed);
            self.dirty.extend(self.tracker.subjects().cloned());
            self.observed
                .maintenance
                .retain(|_, known| now < known.phase.expires_at());
            deletions = records::trim(tables, now);
        }
        self.batch = std::mem::take(&mut self.dirty);
        deletions
    }

    /// Updates which voters are unreachable, and since when. If that has changed, marks them and the swarm.
    fn observe_members(&mut self, tables: &Tables, members: &MembersView, now: Timestamp) {
        let away = members
            .voters
            .iter()
            .filter(|(_, health)| !health.reachable)
            .filter_map(|(id, _)| tables.manager(*id));
        let previously_unreachable = std::mem::take(&mut self.observed.unreachable);
        self.observed.unreachable = away
            .map(|node| (node.id, previously_unreachable.get(&node.id).copied().unwrap_or(now)))
            .collect();
        if previously_unreachable != self.observed.unreachable || self.observed.voters != members.voters.len() {
            self.observed.voters = members.voters.len();
            let managers = previously_unreachable.keys().chain(self.observed.unreachable.keys());
            self.dirty.extend(managers.map(|id| Subject::Node(*id)));
            self.dirty.insert(Subject::Swarm);
        }
    }

    fn evaluate(&mut self, tables: &Tables, subject: Subject, now: Timestamp) {
        let mut check = Check {
            tables,
            observed: &self.observed,
            now,
            route_symptom: self.tracker.route_symptom(&subject),
            route_down_since: self.tracker.route_down_since(&subject),
            route_failed_anew_at: self.tracker.route_failed_anew_at(&subject),
            subject: None,
            findings: Vec::new(),
            unknown: Vec::new(),
            depends_on_time: false,
            work: WORK_PER_SUBJECT,
        };
        match &subject {
            Subject::Node(id) => nodes::check(&mut check, *id),
            Subject::Service(id) => services::check(&mut check, *id),
            Subject::Swarm => swarm::check(&mut check),
            Subject::Stack(stack) => releases::check_stack(&mut check, stack),
            Subject::Container(node, name) => workloads::check_container(&mut check, *node, name),
            Subject::Data(service) => data::check(&mut check, service),
            Subject::Route(name) => routes::check(&mut check, name),
            Subject::Channel(id) => swarm::check_channel(&mut check, *id),
        }
        self.work += check.work;
        if check.depends_on_time {
            self.timed.insert(subject.clone());
        }
        self.tracker.update(&subject, check);
    }

    /// Answers `ListProblems`. For a client, each effect is folded into its cause. A request without an actor comes
    /// from the daemon's metrics, which need every problem on its own.
    pub(crate) fn list(
        &self,
        tables: &Tables,
        actor: Option<&Actor>,
        since: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<ControlReply, ControlError> {
        let rights = access::authorize(tables, actor, &mut ControlRequest::ListProblems { since })?;
        let all = views::list(tables, self.tracker.current(now).collect(), since, now);
        Ok(ControlReply::Problems(if actor.is_some() {
            views::fold(tables, all, rights)
        } else {
            all
        }))
    }
}

/// Returns whether the user has removed every floating address that had a problem. The problem of an address that is
/// added later then has its own start.
fn are_faulty_addresses_removed(before: &FloatingStatus, after: &FloatingStatus) -> bool {
    let is_faulty = |view: &FloatingAddressView| view.fault.is_some() || view.warning.is_some();
    let remains = |view: &FloatingAddressView| after.addresses.iter().any(|other| other.address == view.address);
    let has_removal = before.addresses.iter().any(|view| !remains(view));
    let has_fault_left = before.addresses.iter().any(|view| is_faulty(view) && remains(view));
    has_removal && !has_fault_left && !after.is_paused
}

/// Returns the subject of the service that has left this volume behind, if one has.
fn data_left_behind(record: &VolumeRecord) -> Option<Subject> {
    if !record.is_left_behind() {
        return None;
    }
    Some(data_subject(&record.user.as_ref()?.service_name))
}

/// Returns the subject for a service's data. The backups of the swarm's own state have no service.
fn data_subject(service: &str) -> Subject {
    if service.is_empty() {
        Subject::Swarm
    } else {
        Subject::Data(service.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_removal_of_the_last_faulty_address_ends_its_problem() {
        let faulty = |numbers: &[u8]| {
            let mut status = FloatingStatus::default();
            for number in numbers {
                status.addresses.push(FloatingAddressView {
                    address: [192, 0, 2, *number].into(),
                    holder: None,
                    previous: None,
                    fault: Some("another machine has it".to_owned()),
                    is_in_use: true,
                    is_probing: false,
                    warning: None,
                });
            }
            status
        };
        assert!(are_faulty_addresses_removed(&faulty(&[1]), &faulty(&[])));
        assert!(are_faulty_addresses_removed(&faulty(&[1]), &faulty(&[2])));
        assert!(!are_faulty_addresses_removed(&faulty(&[1, 2]), &faulty(&[2])));
        assert!(!are_faulty_addresses_removed(&faulty(&[]), &faulty(&[1])));
    }
}
