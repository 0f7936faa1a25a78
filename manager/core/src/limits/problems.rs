//! The timing and the bounds of problems. Each rule's own delay is in `problems/check.rs`.

use std::time::Duration;

/// The pause between evaluations of the subjects that have changed.
pub(crate) const PROBLEM_PERIOD: Duration = Duration::from_secs(1);
/// The pause grows by one `PROBLEM_PERIOD` for each this many objects that the last evaluation examined.
pub(crate) const PROBLEM_WORK: usize = 50_000;

/// The objects that are examined per tick, plus at most one subject. It takes a few milliseconds.
pub(crate) const PROBLEM_WORK_PER_TICK: usize = 5_000;

/// How often the conditions that depend on time are evaluated, and old records are deleted.
pub(crate) const PROBLEM_SLOW_PERIOD: Duration = Duration::from_secs(30);

/// How long a condition must hold before it is listed as a pending problem.
pub(crate) const PROBLEM_LISTED_AFTER: Duration = Duration::from_secs(3);

/// How long a condition must stay away before its problem ends, so that one that flaps has one record.
pub(crate) const PROBLEM_QUIET: Duration = Duration::from_mins(5);

/// The shortest such time for a probed route. A node that takes its probe over, or has rebooted, reports a hung site only after
/// two timeouts and the pause between them.
pub(crate) const PROBE_HANDOVER: Duration = Duration::from_mins(1);

/// The shortest time between two writes of a record's texts.
pub(crate) const PROBLEM_REWRITE_AFTER: Duration = Duration::from_mins(5);

/// For this long after its election, a leader ends no problem, and records none that began before the election. Its
/// evidence is incomplete while the nodes reconnect.
pub(crate) const PROBLEM_TAKEOVER: Duration = Duration::from_secs(15);

/// How long a node may be away after it has announced a shutdown or a restart. Servers can take minutes to boot.
pub(crate) const PLANNED_ABSENCE: Duration = Duration::from_mins(15);

/// How often a probed domain is looked up in DNS. That is about the lifetime of a record in a resolver's cache.
pub(crate) const DOMAIN_LOOKUP_INTERVAL: Duration = Duration::from_mins(5);

/// A domain that has avoided an announced outside address for this long is announced again if it returns there.
pub(crate) const DOMAIN_REPAIRED_AFTER: Duration = Duration::from_hours(1);

/// The leader looks up at most this many domains in each period, so that a resolver does not limit it.
pub(crate) const DOMAIN_LOOKUPS_MAX: usize = 100;
pub(crate) const DOMAIN_LOOKUP_PERIOD: Duration = Duration::from_secs(30);

/// How long after a route's last error a node may still report its errors as ongoing. That is three of its samples.
pub(crate) const ONGOING_ERRORS_LINGER: Duration = Duration::from_secs(45);

/// A user's command in a task is a suspect if a route's errors are reported within this time after its end. A probe
/// takes a minute to notice them.
pub(crate) const COMMAND_SUSPECTED: Duration = Duration::from_secs(90);

/// A command that began longer ago, such as a forgotten shell, is no suspect.
pub(crate) const SESSION_SUSPECTED: Duration = Duration::from_hours(1);

/// How long errors stay in a route's rate after their cause has ended. The nodes report those of the last three minutes.
pub(crate) const ERROR_RATE_LINGERS: Duration = Duration::from_mins(4);

/// Errors that are first reported this long after a maintenance are not from it. It spans two of a node's samples.
pub(crate) const MAINTENANCE_REPORT_LAG: Duration = Duration::from_secs(30);

/// How long after a maintenance a site may still seem down. A node takes over a minute to withdraw that report for a
/// quiet route.
pub(crate) const MAINTENANCE_RECOVERY: Duration = Duration::from_secs(90);

/// How long after its expiry a certificate is blamed for new errors. Open connections outlast it.
pub(crate) const EXPIRY_SUSPECTED: Duration = Duration::from_hours(1);

/// The share of failed requests, in percent, from which a route counts as down.
pub(crate) const ROUTE_DOWN_PERCENT: u8 = 50;
/// The same for a route that already has a warning, as a mean of its proxies. A steady rate near the lower limit then gives no second message.
pub(crate) const ROUTE_ESCALATION_PERCENT: u8 = 75;

/// A task that has run this long is taken for a server, which should not exit with 0 either.
pub(crate) const LONG_RUN: Duration = Duration::from_mins(30);

/// How long a node must be unable to write, or to create a network, before that is announced. It is below
/// `ROUTE_DOWN_DELAY`, so that the sites that fail with the node are listed in its alert instead of getting their own.
pub(crate) const HOST_FAULT_DELAY: Duration = Duration::from_mins(1);

/// How long before a full disk is reported its effects may begin. Nodes measure their disks only now and then.
pub(crate) const FULL_DISK_LAG: Duration = Duration::from_secs(45);

/// How long a starting task may stay in one state before that is listed as a problem.
pub(crate) const SLOW_START: Duration = Duration::from_mins(1);
/// How long it may stay in one state before the problem is announced. Large images take minutes to download.
pub(crate) const STUCK_START: Duration = Duration::from_mins(10);

/// How long all containers of a service must be unhealthy before that is announced. It is below `ROUTE_DOWN_DELAY`, so
/// that a site shares the message about its database.
pub(crate) const UNHEALTHY_DELAY: Duration = Duration::from_mins(1);

/// How long an update may go without a new task, besides its own delay and monitor period.
pub(crate) const STUCK_UPDATE: Duration = Duration::from_mins(30);

/// How long a job's run may block a due run, at least, before that is reported. A short overrun is normal.
pub(crate) const STUCK_RUN: Duration = Duration::from_mins(10);

/// The number of exits within `CRASH_LOOP_WINDOW` that make a crash loop. At the longest restart delay of five minutes,
/// about six fit in the window.
pub(crate) const CRASH_LOOP_EXITS: usize = 4;
pub(crate) const CRASH_LOOP_WINDOW: Duration = Duration::from_mins(30);

/// How long a crash loop or a lack of memory lasts after the last exit or kill.
pub(crate) const EXIT_RECENT: Duration = Duration::from_mins(10);

/// How long a probed site may be paused before that is announced.
pub(crate) const PAUSE_EXPECTED: Duration = Duration::from_hours(1);

/// How long a failed release is a problem. The next release also ends it.
pub(crate) const RELEASE_FAILURE_SHOWN: Duration = Duration::from_hours(1);

/// For how long a release is named as the possible cause of a service's failures.
pub(crate) const RELEASE_SUSPECTED: Duration = Duration::from_hours(24);

/// How long before its expiry the swarm's root certificate is reported.
pub(crate) const ROOT_EXPIRY_NOTICE: Duration = Duration::from_hours(30 * 24);
/// How long before its expiry a route's certificate becomes a critical problem.
pub(crate) const ROUTE_EXPIRY_CRITICAL: Duration = Duration::from_hours(5 * 24);

/// How long after a change the loss of each node is simulated.
pub(crate) const SURVIVAL_DELAY: Duration = Duration::from_mins(10);
/// The maximum tasks in a swarm for that simulation, which is slow.
pub(crate) const SURVIVAL_TASKS_MAX: usize = 20_000;

/// How long an ended record is kept.
pub(crate) const PROBLEM_HISTORY: Duration = Duration::from_hours(7 * 24);

/// The maximum records of each of three kinds: open problems, ended problems and releases. Every manager holds them in
/// memory.
pub(crate) const PROBLEM_RECORDS_MAX: usize = 2_000;

/// The maximum size of a problem's title.
pub(crate) const PROBLEM_TITLE_BYTES: usize = 256;
/// The maximum size of a problem's cause, and of its fix.
pub(crate) const PROBLEM_TEXT_BYTES: usize = 1_500;

/// The entries in each list of a node's health report.
pub(crate) const HEALTH_ENTRIES_MAX: usize = 1_000;

/// How long a route must be down before that is announced. Each route is probed once a minute, so the service's other
/// routes have failed by then too, and share the message.
pub(crate) const ROUTE_DOWN_DELAY: Duration = Duration::from_secs(90);

/// How long a new host may lack its certificate. Its DNS records are often added just after the deploy.
pub(crate) const FIRST_CERTIFICATE_DELAY: Duration = Duration::from_mins(5);

/// How long after the end of their cause tasks may still exit because of it. Later exits are a new problem.
pub(crate) const EXITS_LINGER: Duration = Duration::from_secs(30);

/// Problems of related subjects that begin within this time of each other count as one incident.
pub(crate) const INCIDENT_WINDOW: Duration = Duration::from_mins(3);

/// A release that has shown no failure for this long is a lesser suspect than the next one. The nodes report an outage
/// within this time.
pub(crate) const RELEASE_SEEMS_GOOD: Duration = Duration::from_secs(90);

/// A release is not the cause of a route's errors if none were reported for this long after its rollout. It allows for
/// the three minutes over which the nodes count errors.
pub(crate) const ROUTE_RELEASE_PROVEN: Duration = Duration::from_mins(5);

/// A restore is named as the cause of errors that began at most this long before it ended.
pub(crate) const RESTORE_ERRORS_LEAD: Duration = Duration::from_secs(20);

/// A release's rollback is offered for a route's errors if they begin within this time after it.
pub(crate) const ROUTE_RELEASE_SUSPECTED: Duration = Duration::from_mins(15);

/// How many of a failing site's dependencies its problem names.
pub(crate) const DEPENDENCIES_NAMED_MAX: usize = 3;

/// The services in a chain of waits: enough for a web server, an application and its database.
pub(crate) const WAIT_CHAIN_MAX: usize = 3;
/// The services whose tasks' activity the nodes report. More sites fail at once only for a shared cause, which has its
/// own problem.
pub(crate) const OBSERVED_SERVICES_MAX: usize = 50;

/// How many servers and backends are observed for one failing site. That covers a small project.
pub(crate) const OBSERVED_BACKENDS_MAX: usize = 8;
/// The side effects of a rollback that an alert names, so that it stays readable on a phone. The rollback warns of all.
pub(crate) const SIDE_EFFECTS_NAMED_MAX: usize = 3;

/// How long the failure of a job that needs other services waits for their outage to be found. It spans a slow pass.
pub(crate) const JOB_CAUSE_WAIT: Duration = Duration::from_secs(50);

/// The most addresses in a fix's firewall command. More would crowd out the rest of the fix.
pub(crate) const FIREWALL_PEERS_NAMED_MAX: usize = 16;

/// The changed services of a release that a problem names, and likewise a service's changed variables and secrets. A
/// message must stay readable on a phone.
pub(crate) const CHANGES_NAMED_MAX: usize = 4;
