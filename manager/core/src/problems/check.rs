//! The types that the rules of problems work with, and each rule's severity and delay.
//!
//! A *subject* is something that can have problems, such as a node or a service. A `Check` evaluates all rules for one
//! subject, and collects a `Finding` for each rule whose condition holds now.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AlertChannelId, FloatingStatus, HealthReport, LoggedError, NetworkId, NodeId, Problem, ProblemSubject, Rule,
    Service, ServiceId, Severity, SubjectKind, Timestamp,
};

use super::backup_failures::BackupFailure;
use crate::limits::{ERROR_RATE_LINGERS, PROBLEM_TEXT_BYTES, PROBLEM_TITLE_BYTES};
use crate::store::Tables;

/// The unit of evaluation. The order of the variants matters: a subject whose problem can cause those of another sorts
/// first, so that it is evaluated first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Node(NodeId),
    Service(ServiceId),
    Swarm,
    Stack(String),
    Container(NodeId, String),
    /// The volumes and copies of the service with this name, which they may outlive.
    Data(String),
    /// A route's URL, or a host for its pause and its certificate.
    Route(String),
    Channel(AlertChannelId),
}

impl Subject {
    pub(super) fn of(subject: &ProblemSubject) -> Option<Self> {
        let id = &subject.id;
        Some(match subject.kind {
            SubjectKind::Node => Self::Node(id.parse().ok()?),
            SubjectKind::Service => Self::Service(id.parse().ok()?),
            SubjectKind::Swarm => Self::Swarm,
            SubjectKind::Stack => Self::Stack(id.clone()),
            SubjectKind::Container => {
                let (node, name) = id.split_once('/')?;
                Self::Container(node.parse().ok()?, name.to_owned())
            }
            SubjectKind::Volume => Self::Data(id.clone()),
            SubjectKind::Route => Self::Route(id.clone()),
            SubjectKind::Channel => Self::Channel(id.parse().ok()?),
            SubjectKind::Unknown => return None,
        })
    }
}

/// Identifies a problem: a subject and a [`family`] of rules. Each key has at most one current record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) subject: Subject,
    pub(super) family: Rule,
}

impl Key {
    pub(super) fn new(subject: Subject, rule: Rule) -> Self {
        Self {
            subject,
            family: family(rule),
        }
    }
}

/// The family of the rules about a service's tasks and updates. It is named by its first rule: see [`family`].
pub(super) const AVAILABILITY: Rule = Rule::OutOfMemory;

/// Returns the family of a rule. Rules that describe symptoms of the same trouble form one family, and the most
/// informative of them stands for it. A failed release stands alone, so that it hides no later problem.
pub(super) fn family(rule: Rule) -> Rule {
    if (Rule::OutOfMemory..=Rule::JobFailed).contains(&rule) && rule != Rule::ReleaseFailed {
        AVAILABILITY
    } else if rule == Rule::DiskFillingUp {
        Rule::DiskFull
    } else if rule == Rule::RouteSlow {
        Rule::RouteErrors
    } else if rule == Rule::RouteCertificateProblem {
        Rule::RouteCertificateExpiring
    } else {
        rule
    }
}

/// The severity and delay that a rule's findings start with. The rule may adjust them.
struct RuleDefaults {
    severity: Severity,
    /// How long the condition must last before it is recorded.
    delay: Duration,
}

fn defaults(rule: Rule) -> RuleDefaults {
    use Severity::{Critical, Info, Warning};
    let (severity, minutes) = match rule {
        Rule::VolumeLeftBehind => (Critical, 0),
        Rule::NoLeader | Rule::NodeDown | Rule::ManagerUnreachable | Rule::DiskFull | Rule::NoRunningTask => {
            (Critical, 1)
        }
        Rule::FloatingAddressDown | Rule::FloatingCommandFailing => (Critical, 1),
        Rule::AddressRecordsStale => (Critical, 2),
        Rule::ProxyDown | Rule::DataCopyProblem => (Critical, 2),
        Rule::RouteCertificateExpiring => (Critical, 5),
        Rule::CrashLoop | Rule::JobFailed | Rule::ReleaseFailed | Rule::UpdateStuck | Rule::Failover => (Warning, 0),
        Rule::OutOfMemory | Rule::MaintenanceAbandoned | Rule::RoutePortClosed => (Warning, 1),
        Rule::DrillFailed | Rule::NodeAddressChanged | Rule::DomainAddressChanged => (Warning, 0),
        Rule::UpdatePaused => (Warning, 2),
        Rule::QuorumAtRisk | Rule::NodeFault | Rule::TasksPending | Rule::MemoryNearLimit => (Warning, 5),
        Rule::RouteErrors | Rule::RouteSlow | Rule::ChannelFailing => (Warning, 5),
        Rule::ReplicasShort => (Warning, 10),
        Rule::RootCertificateExpiring | Rule::NodeCertificateExpiring => (Warning, 15),
        Rule::NodePressure | Rule::RouteCertificateProblem => (Warning, 15),
        Rule::DiskFillingUp => (Warning, 30),
        Rule::Release | Rule::Unknown => (Info, 0),
        Rule::CpuThrottled => (Info, 15),
        Rule::WouldNotSurviveNodeLoss => (Info, 30),
        Rule::MixedVersions => (Info, 60),
    };
    RuleDefaults {
        severity,
        delay: Duration::from_mins(minutes),
    }
}

/// What the leader knows besides the store.
#[derive(Debug, Default)]
pub(super) struct Observations {
    /// The last report of each open session.
    pub(super) reports: BTreeMap<NodeId, HealthReport>,
    pub(super) voters: usize,
    /// Since when each voter has been unreachable.
    pub(super) unreachable: BTreeMap<NodeId, Timestamp>,
    /// The nodes whose kernels do not answer most of their peers' probes.
    pub(super) silent_hosts: BTreeSet<NodeId>,
    /// The services that would lack tasks after the loss of a node, with that node's name. `None` until it is analyzed.
    pub(super) fragile: Option<BTreeMap<ServiceId, String>>,
    /// Since when the swarm has stored problems, which needs format version 14. Releases that failed earlier are not
    /// reported, so that an upgrade announces no old failures.
    pub(super) recording_since: Timestamp,
    pub(super) floating: FloatingStatus,
    /// The nodes that are in maintenance, or were a few minutes ago.
    pub(super) maintenance: BTreeMap<NodeId, Maintenance>,
}

#[derive(Debug)]
pub(super) struct Maintenance {
    /// Zero if this leader does not know it.
    pub(super) began_at: Timestamp,
    pub(super) phase: MaintenancePhase,
}

/// The greater of two phases excuses more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MaintenancePhase {
    Ended { at: Timestamp },
    Ongoing { overdue_at: Timestamp },
}

impl MaintenancePhase {
    /// Returns the time from which it excuses nothing.
    pub(super) fn expires_at(self) -> Timestamp {
        match self {
            Self::Ended { at } => at + ERROR_RATE_LINGERS,
            Self::Ongoing { overdue_at } => overdue_at,
        }
    }
}

/// Another problem that may explain a finding.
#[derive(Debug)]
pub(super) struct Suspect {
    pub(super) key: Key,
    /// Otherwise it counts only if both began at about the same time, so that an old problem hides no new outage.
    pub(super) is_certain: bool,
}

impl Suspect {
    pub(super) fn possible(subject: Subject, rule: Rule) -> Self {
        Self {
            key: Key::new(subject, rule),
            is_certain: false,
        }
    }
}

/// A cause without a problem of its own. Findings that have the same one and begin together give one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SharedCause {
    /// The change that this command undoes.
    Repair(String),
    Registry(String),
    SignIn(ServiceId),
    /// A declared dependency with this name does not exist.
    RemovedService(String),
    /// Several services on the node may not open their files, as after a `chown` of all volumes.
    FilePermissions(NodeId),
    /// Several clients of these servers log this error. Which of the servers returned it is unknown.
    DatabaseError {
        servers: Vec<ServiceId>,
        error: LoggedError,
    },
    Shutdown(NodeId),
    /// The node has run out of memory.
    HostMemory(NodeId),
    /// The network has no free address. A finding that names the scaled service must not be hidden by one that cannot.
    FullNetwork {
        network: NetworkId,
        scaled: Option<ServiceId>,
    },
    /// A UDP port of the overlay networks.
    BlockedPort(u16),
    /// The error with which nodes fail to create a network.
    NetworkError(String),
    /// The ports of routes that the hosts' own firewalls close.
    ClosedRoutePorts(Vec<u16>),
    /// The swarm requires the PROXY header, but its load balancer sends none.
    MissingProxyHeader,
    /// The program restic does not run on the node.
    BrokenRestic(NodeId),
    /// The swarm's default backups fail in this way.
    DefaultBackups(BackupFailure),
}

/// A condition that holds now.
#[derive(Debug)]
pub(super) struct Finding {
    /// The description. Its `since` is the current time, unless the store tells when the condition began.
    pub(super) problem: Problem,
    /// How long the condition must last before it is recorded.
    pub(super) delay: Duration,
    /// The problem is not recorded before this time, because it is expected, as during an announced reboot. Unlike
    /// `delay`, this is not shortened by the swarm's alert delay.
    pub(super) expected_until: Timestamp,
    /// A problem of this key that began before this time is another occurrence, such as that of an earlier release.
    pub(super) not_before: Timestamp,
    /// The problem that explains this one, if it is open.
    pub(super) cause: Option<Key>,
    /// If that is not open, the first of these that fits becomes the cause.
    pub(super) suspects: Vec<Suspect>,
    /// Applies if no suspect fits.
    pub(super) shared: Option<SharedCause>,
    /// The task that it is about has no node, as opposed to failing on one.
    pub(super) lacks_node: bool,
    /// Only earlier exits count: the tasks run steadily again, or the job has been updated since. That keeps a problem
    /// open, but is no news.
    pub(super) is_over: bool,
    /// The known error that the tasks behind a route log, if its requests still fail.
    pub(super) logged_error: Option<LoggedError>,
}

impl Finding {
    /// Appends a sentence to the cause, and puts its fix before the others.
    pub(super) fn add_likely_cause(&mut self, cause: &str, fix: &str) {
        let others = std::mem::replace(&mut self.problem.fix, fix.to_owned());
        self.add_texts(cause, &others);
    }

    /// Appends a sentence each to the cause and the fix.
    pub(super) fn add_texts(&mut self, cause: &str, fix: &str) {
        // A cause that quotes an error may lack its full stop.
        let has_full_stop = self.problem.cause.ends_with(['.', '!', '?']);
        if !cause.is_empty() && !self.problem.cause.is_empty() && !has_full_stop {
            self.problem.cause.push('.');
        }
        self.problem.cause = one_line(&format!("{} {cause}", self.problem.cause), PROBLEM_TEXT_BYTES);
        self.problem.fix = one_line(&format!("{} {fix}", self.problem.fix), PROBLEM_TEXT_BYTES);
    }
}

/// The evaluation of one subject.
pub(super) struct Check<'a> {
    pub(super) tables: &'a Tables,
    pub(super) observed: &'a Observations,
    pub(super) now: Timestamp,
    /// The rule that the route's last evaluation found, and since when that has held. It may have no record yet.
    pub(super) route_symptom: Option<(Rule, Timestamp)>,
    /// When the route's present problem first was an outage, as opposed to a share of failed requests.
    pub(super) route_down_since: Option<Timestamp>,
    /// Since when the route has failed for another reason than its open record gives.
    pub(super) route_failed_anew_at: Option<Timestamp>,
    /// The subject of the next findings. It stays `None` if the object has been removed.
    pub(super) subject: Option<ProblemSubject>,
    /// If several findings belong to one family, only the first counts.
    pub(super) findings: Vec<Finding>,
    /// The rules for which evidence is missing.
    pub(super) unknown: Vec<Rule>,
    /// Whether time alone can bring a finding, so that the slow pass must evaluate the subject again.
    pub(super) depends_on_time: bool,
    /// The cost of the evaluation, roughly in objects examined.
    pub(super) work: usize,
}

impl<'a> Check<'a> {
    /// Adds a finding about the current subject. The caller may adjust its severity, times and cause.
    pub(super) fn add(&mut self, rule: Rule, title: &str, cause: &str, fix: &str) -> &mut Finding {
        let problem = problem(
            rule,
            self.subject.clone().unwrap_or_default(),
            self.now,
            title,
            cause,
            fix,
        );
        let delay = defaults(rule).delay;
        let index = self.findings.len();
        self.findings.push(Finding {
            problem,
            delay,
            expected_until: Timestamp::default(),
            not_before: Timestamp::default(),
            cause: None,
            suspects: Vec::new(),
            shared: None,
            lacks_node: false,
            is_over: false,
            logged_error: None,
        });
        &mut self.findings[index]
    }

    /// Returns the finding that stands for a service's availability.
    pub(super) fn availability(&mut self) -> Option<&mut Finding> {
        self.findings
            .iter_mut()
            .find(|finding| family(finding.problem.rule) == AVAILABILITY)
    }

    /// Returns a node's health report. If it is missing although the node is recent enough to send one (format version
    /// 14), marks `rules` as lacking evidence.
    pub(super) fn report(&mut self, node: NodeId, rules: &[Rule]) -> Option<&'a HealthReport> {
        let report = self.observed.reports.get(&node);
        let can_report = self
            .tables
            .node(node)
            .is_some_and(|node| node.description.format_version >= FormatVersion::V14);
        if report.is_none() && can_report {
            self.unknown.extend(rules);
        }
        report
    }
}

/// Creates a problem from its title, cause and fix. Long texts are cut off at the end, so callers put advice that gives
/// up data last, where it is lost first.
pub(super) fn problem(
    rule: Rule,
    subject: ProblemSubject,
    since: Timestamp,
    title: &str,
    cause: &str,
    fix: &str,
) -> Problem {
    Problem {
        rule,
        subject,
        severity: defaults(rule).severity,
        since,
        title: one_line(title, PROBLEM_TITLE_BYTES),
        cause: one_line(cause, PROBLEM_TEXT_BYTES),
        fix: one_line(fix, PROBLEM_TEXT_BYTES),
        caused_by: None,
    }
}

/// Turns a clause into a sentence.
pub(super) fn sentence(clause: &str) -> String {
    let mut text = format!("{clause}.");
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    text
}

/// Replaces control characters with spaces, and cuts the text to `bytes_max` bytes with an ellipsis.
fn one_line(text: &str, bytes_max: usize) -> String {
    let ending = if text.len() > bytes_max { "..." } else { "" };
    let kept = &text[..text.floor_char_boundary(bytes_max - ending.len())];
    kept.trim_end().replace(char::is_control, " ") + ending
}

/// Describes a subject that belongs to no stack.
pub(super) fn subject(kind: SubjectKind, id: &dyn ToString, name: &str) -> ProblemSubject {
    ProblemSubject {
        kind,
        id: id.to_string(),
        name: one_line(name, PROBLEM_TITLE_BYTES),
        ..ProblemSubject::default()
    }
}

pub(super) fn service_subject(service: &Service) -> ProblemSubject {
    let name = &service.spec.name;
    let stack = service.spec.stack().map(str::to_owned);
    ProblemSubject {
        stack,
        service: name.clone(),
        ..subject(SubjectKind::Service, &service.id, name)
    }
}

pub(super) fn stack_subject(stack: &str) -> ProblemSubject {
    ProblemSubject {
        stack: Some(stack.to_owned()),
        ..subject(SubjectKind::Stack, &stack, stack)
    }
}

/// Returns the event for a change of the service that may be a mistake.
pub(super) fn release_warning(service: &Service, now: Timestamp, title: &str, cause: &str, fix: &str) -> Problem {
    Problem {
        severity: Severity::Warning,
        ..problem(Rule::Release, service_subject(service), now, title, cause, fix)
    }
}
