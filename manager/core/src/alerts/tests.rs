//! Drives planners against one store, with receivers that record what they accept.

use std::time::Duration;

use shoal_proto::model::*;
use shoal_syntax::access::{Rights, UserRole, WHOLE_SWARM};

use super::*;
use crate::access::{authorize, filter};
use crate::random::Random;
use crate::store::{PendingState, StoreSnapshot, Tables, new_node};

const SECOND: Duration = Duration::from_secs(1);

struct Swarm {
    pending: PendingState,
    random: Random,
    planner: Planner,
    standing: Standing,
    /// The channels whose receivers fail, and the titles of the problems that all receivers fail on.
    broken: Vec<(&'static str, SendError)>,
    attempts: Vec<(Timestamp, Message)>,
    is_storing: bool,
}

fn node(number: u128) -> NodeId {
    NodeId::from_random(number)
}

fn problem(rule: Rule, id: &str, stack: Option<&str>) -> Problem {
    let subject = ProblemSubject {
        kind: if id == "quorum" {
            SubjectKind::Swarm
        } else {
            SubjectKind::Service
        },
        id: id.to_owned(),
        name: id.to_owned(),
        stack: stack.map(str::to_owned),
        ..ProblemSubject::default()
    };
    Problem {
        rule,
        subject,
        severity: Severity::Warning,
        since: Timestamp(0),
        title: id.to_owned(),
        cause: "cause".to_owned(),
        fix: "fix".to_owned(),
        caused_by: None,
    }
}

fn caused(id: &str, stack: &str, cause: &Problem) -> Problem {
    Problem {
        caused_by: Some(cause.key()),
        ..problem(Rule::NoRunningTask, id, Some(stack))
    }
}

fn without_leader(_: &Tables, _: NodeId, since: Timestamp) -> Problem {
    Problem {
        since,
        ..problem(Rule::NoLeader, "quorum", None)
    }
}

fn planner(number: u128) -> Planner {
    Planner::new(node(number), without_leader, None)
}

fn spec(name: &str, kind: ChannelKind) -> AlertChannelSpec {
    let url = Sensitive("https://example.com/hidden".to_owned());
    AlertChannelSpec {
        name: name.to_owned(),
        kind,
        secret: url.clone(),
        url,
        ..AlertChannelSpec::default()
    }
}

fn silence(scope: SilenceScope, seconds: u32) -> AlertRequest {
    AlertRequest::AddSilence {
        scope,
        duration: SECOND * seconds,
        comment: String::new(),
    }
}

fn in_stack(stack: &str) -> SilenceScope {
    SilenceScope {
        stack: stack.to_owned(),
        ..SilenceScope::default()
    }
}

fn leaderless(reachable: &[u128]) -> Standing {
    Standing::Leaderless(reachable.iter().map(|number| node(*number)).collect())
}

impl Swarm {
    /// Has three managers and the Slack channel `ops`.
    fn new() -> Self {
        let mut pending = PendingState::new(Tables::default(), 1, Timestamp(0) + SECOND);
        pending.put(Cluster {
            id: ClusterId::from_random(1),
            meta: Meta::default(),
            spec: ClusterSpec::default(),
            root_ca: RootCa::default(),
            join_tokens: JoinTokens {
                worker: Sensitive::default(),
                manager: Sensitive::default(),
            },
            unlock_key: None,
            default_address_pool: Vec::new(),
            subnet_size: 24,
            data_path_port: 4789,
            format_version: Default::default(),
            has_volume_records: true,
            user_ca: None,
            restored_at: None,
            recovery: None,
            routes: Default::default(),
        });
        for number in 1..=3 {
            let manager = Some(ManagerStatus {
                raft_id: number as u64,
                address: String::new(),
            });
            pending.put(Node {
                manager,
                ..new_node(node(number), Role::Manager, Availability::Active, Timestamp(0))
            });
        }
        let mut swarm = Self {
            pending,
            random: Random::new([1; 4]),
            planner: planner(1),
            standing: Standing::Leader,
            broken: Vec::new(),
            attempts: Vec::new(),
            is_storing: true,
        };
        swarm.add(spec("ops", ChannelKind::Slack));
        swarm
    }

    fn apply(&mut self, request: AlertRequest) -> Result<ControlReply, ControlError> {
        requests::apply(&mut self.pending, &mut self.random, request)
    }

    fn add(&mut self, spec: AlertChannelSpec) {
        self.apply(AlertRequest::AddChannel(spec)).unwrap();
    }

    fn start(&mut self, problem: &Problem) -> ProblemId {
        let id = self.random.id();
        let meta = Meta {
            created_at: self.pending.now(),
            ..Meta::default()
        };
        let problem = Problem {
            since: meta.created_at,
            ..problem.clone()
        };
        self.pending.put(ProblemRecord {
            id,
            meta,
            problem,
            end: None,
            announced: Default::default(),
        });
        id
    }

    fn end(&mut self, id: ProblemId) {
        let mut record = ProblemRecord::clone(self.pending.tables().problem_record(id).unwrap());
        record.end = Some(ProblemEnd {
            at: self.pending.now(),
            is_removed: false,
        });
        skip_unheard(self.pending.tables(), &mut record, self.pending.now());
        self.pending.put(record);
    }

    /// Plans only when a shell would, and returns the accepted messages as `CHANNEL +STARTED -ENDED(AFFECTED)`.
    fn run(&mut self, seconds: u32) -> Vec<String> {
        let end = self.pending.now() + SECOND * seconds;
        let mut accepted = Vec::new();
        loop {
            let now = self.pending.now();
            let due = self.planner.plan(self.pending.tables(), &self.standing, now);
            let has_results = !due.messages.is_empty() || !due.reports.is_empty();
            for message in due.messages {
                let has_title = |title: &str| message.items.iter().any(|item| item.problem.title == title);
                let error = self
                    .broken
                    .iter()
                    .find(|(name, _)| *name == message.channel.spec.name || has_title(name));
                if error.is_none() {
                    accepted.push(summary(&message));
                }
                self.attempts.push((now, message.clone()));
                self.planner
                    .sent(message, error.map_or(Ok(()), |(_, error)| Err(error.clone())), now);
            }
            for report in due.reports {
                if self.is_storing {
                    self.apply(report.clone()).unwrap();
                    self.planner.stored(&report);
                }
            }
            if !has_results {
                let wake = due.wake.filter(|wake| *wake <= end);
                self.pending.set_now(wake.unwrap_or(end));
                if wake.is_none() {
                    accepted.sort();
                    return accepted;
                }
            }
        }
    }

    /// Returns the seconds between the attempts.
    fn pauses(&self, name: &str) -> Vec<u64> {
        let attempts: Vec<_> = self
            .attempts
            .iter()
            .filter(|(_, message)| message.channel.spec.name == name)
            .collect();
        attempts
            .windows(2)
            .map(|pair| pair[1].0.since(pair[0].0).as_secs())
            .collect()
    }

    fn user(&mut self, role: UserRole, scope: &str) -> Actor {
        let id = self.random.id();
        let name = format!("{role}@{scope}");
        let rights = Rights::of(role, scope);
        let meta = Meta::default();
        self.pending.put(User {
            id,
            meta,
            name: name.clone(),
            rights,
            serial: 0,
            expires: None,
            oidc: None,
        });
        Actor {
            name,
            kind: ActorKind::User(UserKey { id, serial: 0 }),
        }
    }

    fn allows(&self, actor: &Actor, request: AlertRequest) -> bool {
        let mut request = ControlRequest::Alert {
            request: Box::new(request),
        };
        authorize(self.pending.tables(), Some(actor), &mut request).is_ok()
    }
}

fn summary(message: &Message) -> String {
    let mut text = message.channel.spec.name.clone();
    for item in &message.items {
        text += &format!(" {}{}", if item.end.is_some() { '-' } else { '+' }, item.problem.title);
        if !item.affected.is_empty() {
            text += &format!("({})", item.affected);
        }
    }
    text
}

#[test]
fn a_cause_is_one_message_for_those_who_get_it() {
    let mut swarm = Swarm::new();
    swarm.add(AlertChannelSpec {
        stacks: vec!["shop".to_owned()],
        ..spec("team", ChannelKind::Slack)
    });
    let host = problem(Rule::NodeDown, "host", None);
    let web = caused("web", "shop", &host);
    let quorum = Problem {
        caused_by: Some(host.key()),
        ..problem(Rule::QuorumAtRisk, "quorum", None)
    };
    let ids = [
        &host,
        &web,
        &caused("route", "shop", &web),
        &caused("db", "bank", &host),
        &quorum,
    ]
    .map(|problem| swarm.start(problem));
    assert_eq!(swarm.run(1), ["ops +host(db, route, web)", "team +web(route)"]);
    swarm.planner = planner(2);
    assert_eq!(swarm.run(600), [""; 0]);
    swarm.end(ids[0]);
    assert_eq!(swarm.run(10), ["ops -host(db, route, web)"]);
    ids[1..].iter().for_each(|id| swarm.end(*id));
    swarm.pending.remove(crate::ObjectKey::ProblemRecord(ids[0]));
    assert_eq!(swarm.run(600), ["team -web(route)"]);
    assert!(!swarm.pending.tables().problem_records().any(|record| is_due(
        swarm.pending.tables(),
        record,
        Timestamp(0)
    )));
}

#[test]
fn channels_filter_by_severity_and_releases_and_hear_no_history() {
    let mut swarm = Swarm::new();
    let past = swarm.start(&problem(Rule::CrashLoop, "past", None));
    swarm.end(past);
    let disk = swarm.start(&problem(Rule::DiskFull, "disk", None));
    assert_eq!(swarm.run(5), ["ops +disk -past"]);
    swarm.add(AlertChannelSpec {
        severity: Severity::Critical,
        ..spec("pager", ChannelKind::PagerDuty)
    });
    swarm.add(AlertChannelSpec {
        releases: true,
        ..spec("new", ChannelKind::Slack)
    });
    assert_eq!(swarm.run(5), ["new +disk"]);
    swarm
        .pending
        .change(disk, |record| record.problem.severity = Severity::Critical);
    assert_eq!(swarm.run(5), ["new +disk", "ops +disk", "pager +disk"]);
    swarm
        .pending
        .change(disk, |record| record.problem.severity = Severity::Warning);
    let release = swarm.start(&Problem {
        severity: Severity::Info,
        ..problem(Rule::Release, "v2", None)
    });
    swarm.end(release);
    assert_eq!(swarm.run(5), ["new -v2"]);
    swarm.end(disk);
    assert_eq!(swarm.run(5), ["new -disk", "ops -disk", "pager -disk"]);
}

#[test]
fn many_problems_are_one_capped_message_except_for_programs() {
    let mut swarm = Swarm::new();
    swarm.add(spec("hook", ChannelKind::Webhook));
    (0..30).for_each(|number| _ = swarm.start(&problem(Rule::CrashLoop, &number.to_string(), None)));
    swarm.start(&Problem {
        severity: Severity::Critical,
        ..problem(Rule::DiskFull, "disk", None)
    });
    assert_eq!(swarm.run(60).len(), 31 + 1);
    let (_, message) = swarm
        .attempts
        .iter()
        .find(|(_, message)| message.channel.spec.name == "ops")
        .unwrap();
    assert!(message.subject().starts_with("Critical: disk (and 30 more)"));
    assert!(message.text(4000, str::to_owned).contains("\nand 21 more"));
}

#[test]
fn a_failing_receiver_gets_the_latest_state_once_and_delays_no_other() {
    let mut swarm = Swarm::new();
    swarm.add(spec("other", ChannelKind::Slack));
    swarm.broken.push((
        "ops",
        SendError {
            message: "refused\n".to_owned(),
            ..SendError::default()
        },
    ));
    let id = swarm.start(&problem(Rule::CrashLoop, "web", None));
    assert_eq!(swarm.run(1), ["other +web"]);
    swarm.run(900);
    assert_eq!(swarm.pauses("ops"), [2, 4, 8, 16, 32, 64, 128, 256, 300]);
    swarm.planner = planner(2);
    swarm.broken[0].1.retry_after = Some(SECOND * 77);
    swarm.run(100);
    assert_eq!(swarm.pauses("ops").last(), Some(&77));
    let mut ids: Vec<_> = swarm.attempts.iter().map(|(_, message)| &message.id).collect();
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), 2, "one for each channel");
    let failure = |swarm: &Swarm| find_channel(swarm.pending.tables(), "ops").unwrap().failure.clone();
    let since = Timestamp(0) + SECOND * 2;
    assert_eq!(
        failure(&swarm),
        Some(DeliveryFailure {
            since,
            message: "refused ".to_owned(),
            retry: DeliveryRetry {
                paused_until: Some(swarm.attempts.last().unwrap().0 + SECOND * 77),
                ..DeliveryRetry::default()
            },
        })
    );
    swarm.end(id);
    swarm.broken.clear();
    assert_eq!(swarm.run(600), ["ops -web", "other -web"]);
    assert_eq!(failure(&swarm), None);
}

#[test]
fn a_result_that_cannot_be_stored_repeats_no_message() {
    let mut swarm = Swarm::new();
    swarm.is_storing = false;
    swarm.start(&problem(Rule::CrashLoop, "web", None));
    assert_eq!(swarm.run(600), ["ops +web"]);
    swarm.is_storing = true;
    swarm.standing = Standing::Follower;
    swarm.run(10);
    swarm.planner = planner(2);
    swarm.standing = Standing::Leader;
    assert_eq!(swarm.run(600), [""; 0]);
}

#[test]
fn a_silence_holds_back_only_starts_and_only_until_it_expires() {
    let mut swarm = Swarm::new();
    let before = swarm.start(&problem(Rule::CrashLoop, "before", Some("shop")));
    swarm.run(5);
    swarm.apply(silence(in_stack("shop"), 100)).unwrap();
    let brief = swarm.start(&problem(Rule::CrashLoop, "brief", Some("shop")));
    swarm.start(&problem(Rule::CrashLoop, "lasting", Some("shop")));
    swarm.start(&problem(Rule::CrashLoop, "other", Some("bank")));
    swarm.end(before);
    swarm.end(brief);
    assert_eq!(swarm.run(99), ["ops +other -before"]);
    assert_eq!(swarm.run(600), ["ops +lasting"]);
    swarm.apply(silence(in_stack("bank"), 100)).unwrap();
    assert_eq!(swarm.pending.tables().silences().count(), 1);
}

#[test]
fn a_silence_of_a_stack_hides_no_effect_in_another() {
    let mut swarm = Swarm::new();
    swarm.apply(silence(in_stack("data"), 100)).unwrap();
    let database = problem(Rule::CrashLoop, "db", Some("data"));
    swarm.start(&database);
    for (name, stack) in [("own", "data"), ("other", "shop")] {
        swarm.start(&Problem {
            caused_by: Some(database.key()),
            ..problem(Rule::RouteErrors, name, Some(stack))
        });
    }
    assert_eq!(swarm.run(50), ["ops +other"]);
}

#[test]
fn a_silence_of_a_node_covers_what_it_causes() {
    let mut swarm = Swarm::new();
    swarm.add(AlertChannelSpec {
        stacks: vec!["shop".to_owned()],
        ..spec("team", ChannelKind::Slack)
    });
    swarm
        .apply(silence(
            SilenceScope {
                node: node(2).to_string(),
                ..SilenceScope::default()
            },
            100,
        ))
        .unwrap();
    let host = problem(Rule::NodeDown, &node(2).to_string(), None);
    let db = caused("db", "bank", &host);
    for problem in [
        &host,
        &db,
        &caused("web", "shop", &db),
        &problem(Rule::CrashLoop, "own", Some("shop")),
    ] {
        swarm.start(problem);
    }
    assert_eq!(swarm.run(99), ["ops +own", "team +own"]);
}

#[test]
fn only_a_leader_sends_the_heartbeat_and_no_restored_copy_does() {
    let mut swarm = Swarm::new();
    swarm.add(spec("beat", ChannelKind::Heartbeat));
    swarm.run(150);
    assert_eq!(swarm.pauses("beat"), [60, 60]);
    for standing in [Standing::Follower, leaderless(&[0])] {
        swarm.standing = standing;
        assert_eq!(swarm.run(600), [""; 0]);
    }
    swarm.standing = Standing::Leader;
    let backup = StoreSnapshot::new(swarm.pending.tables(), vec![1], Vec::new())
        .encode()
        .unwrap();
    let host = crate::RestoreNode {
        manager: crate::RecoveryNode {
            raft_id: 9,
            node: node(9),
            address: String::new(),
        },
        description: NodeDescription::default(),
        availability: Availability::Active,
        data_path_address: String::new(),
    };
    let now = swarm.pending.now();
    let snapshot = crate::restore_backup(&backup, &host, now)
        .unwrap()
        .persist
        .snapshot
        .unwrap();
    swarm.pending = PendingState::new(StoreSnapshot::decode(&snapshot.bytes).unwrap().into_tables(), 9, now);
    swarm.start(&problem(Rule::CrashLoop, "web", None));
    assert_eq!(swarm.run(600), ["ops +web"]);
    assert_eq!(
        swarm.attempts.last().unwrap().1.swarm,
        "000000000000 (restored 1970-01-01T00:22:31Z)"
    );
    assert!(find_channel(swarm.pending.tables(), "beat").unwrap().failure.is_some());
}

#[test]
fn an_outage_is_announced_by_one_of_those_that_hear_each_other_and_each_start_gets_an_end() {
    let mut swarm = Swarm::new();
    swarm.planner = planner(2);
    swarm.standing = leaderless(&[1]);
    assert_eq!(swarm.run(600), [""; 0]);
    swarm.standing = Standing::Follower;
    swarm.run(1);
    swarm.standing = leaderless(&[3]);
    assert_eq!(swarm.run(60), [""; 0]);
    assert_eq!(swarm.run(600), ["ops +quorum"]);
    let second = std::mem::replace(&mut swarm.planner, planner(1));
    swarm.standing = leaderless(&[]);
    assert_eq!(swarm.run(60), ["ops +quorum"]);
    swarm.standing = Standing::Leader;
    assert_eq!(swarm.run(0), [""; 0]);
    swarm.planner = Planner::new(node(2), without_leader, second.unreported_outage());
    assert_eq!(swarm.run(600), ["ops -quorum -quorum"]);
    assert_eq!(swarm.pending.tables().problem_records().count(), 2);
}

#[test]
fn an_outage_outlasts_a_restart_of_the_manager_that_announced_it() {
    let mut swarm = Swarm::new();
    swarm.planner = planner(1);
    swarm.standing = leaderless(&[]);
    assert_eq!(swarm.run(100), ["ops +quorum"]);
    let saved = swarm.planner.unreported_outage();
    let stranger = Planner::new(node(2), without_leader, saved.clone());
    assert_eq!(stranger.unreported_outage(), None);
    swarm.planner = Planner::new(node(1), without_leader, saved);
    swarm.planner.plan(&Tables::default(), &swarm.standing, Timestamp(0));
    assert_eq!(swarm.run(100), [""; 0]);
    swarm.standing = Standing::Leader;
    assert_eq!(swarm.run(600), ["ops -quorum"]);
    assert_eq!(swarm.planner.unreported_outage(), None);
}

#[test]
fn an_outage_that_reached_nobody_is_sent_as_ended_unless_the_swarm_had_a_leader() {
    for (had_leader, expected) in [(false, "ops -quorum"), (true, "ops +host")] {
        let mut swarm = Swarm::new();
        swarm.broken.push(("ops", SendError::default()));
        swarm.standing = leaderless(&[]);
        swarm.run(100);
        if had_leader {
            swarm.start(&problem(Rule::NodeDown, "host", None));
        }
        swarm.broken.clear();
        swarm.standing = Standing::Leader;
        assert_eq!(swarm.run(600), [expected]);
    }
}

#[test]
fn the_label_shortens_the_delay_of_an_outage_but_not_to_that_of_an_election() {
    let mut swarm = Swarm::new();
    let labels = [(shoal_syntax::label::ALERT_DELAY.to_owned(), "1s".to_owned())].into();
    swarm.pending.change_cluster(|cluster| cluster.spec.labels = labels);
    swarm.standing = leaderless(&[]);
    assert_eq!(swarm.run(4), [""; 0]);
    assert_eq!(swarm.run(1), ["ops +quorum"]);
}

#[test]
fn a_node_that_is_no_manager_announces_no_outage() {
    let mut swarm = Swarm::new();
    swarm.pending.change(node(1), |node| node.manager = None);
    swarm.standing = leaderless(&[]);
    assert_eq!(swarm.run(600), [""; 0]);
}

#[test]
fn invalid_requests_are_refused_and_no_reply_has_a_secret() {
    let mut swarm = Swarm::new();
    let add = AlertRequest::AddChannel;
    let scope = SilenceScope::default;
    for request in [
        add(spec("ops", ChannelKind::Slack)),
        add(spec("a\nb", ChannelKind::Slack)),
        add(spec("https://example.com/hidden", ChannelKind::Slack)),
        add(AlertChannelSpec {
            stacks: vec![String::new()],
            ..spec("a", ChannelKind::Slack)
        }),
        add(AlertChannelSpec {
            ca_pem: "a".repeat(70_000),
            ..spec("a", ChannelKind::Slack)
        }),
        add(AlertChannelSpec {
            releases: true,
            ..spec("a", ChannelKind::Heartbeat)
        }),
        add(AlertChannelSpec {
            releases: true,
            ..spec("a", ChannelKind::PagerDuty)
        }),
        add(AlertChannelSpec {
            reminder_interval: Some(SECOND),
            ..spec("a", ChannelKind::Slack)
        }),
        AlertRequest::RemoveChannel {
            name: "none".to_owned(),
        },
        AlertRequest::RemoveSilence {
            reference: String::new(),
        },
        AlertRequest::AddSilence {
            scope: scope(),
            duration: SECOND,
            comment: "\x1b[2J".to_owned(),
        },
        silence(scope(), 0),
        silence(scope(), 31 * 86_400),
        silence(
            SilenceScope {
                problem: "node-down".to_owned(),
                ..scope()
            },
            1,
        ),
        silence(
            SilenceScope {
                node: "none".to_owned(),
                ..scope()
            },
            1,
        ),
        silence(
            SilenceScope {
                service: "none".to_owned(),
                ..scope()
            },
            1,
        ),
    ] {
        let error = swarm.apply(request).unwrap_err();
        assert!(!error.message.contains("hidden"), "{error}");
    }
    let added = swarm.apply(add(spec("a", ChannelKind::Slack))).unwrap();
    let removed = swarm
        .apply(AlertRequest::RemoveChannel { name: "a".to_owned() })
        .unwrap();
    for reply in [added, removed, requests::list(swarm.pending.tables(), Timestamp(0))] {
        let ControlReply::Alerts { channels, .. } = reply else {
            panic!("unexpected reply")
        };
        assert_eq!(channels[0].spec.url.0.clone() + &channels[0].spec.secret.0, "");
    }
    assert_eq!(
        (0..200)
            .filter(|_| swarm.apply(silence(in_stack("shop"), 1)).is_ok())
            .count(),
        100
    );
    swarm.apply(silence(in_stack("bank"), 1)).unwrap();
    let added = (0..60).filter(|number| swarm.apply(add(spec(&number.to_string(), ChannelKind::Slack))).is_ok());
    assert_eq!(added.count(), 49);
}

#[test]
fn users_silence_and_see_only_their_stacks_and_no_client_reports() {
    let mut swarm = Swarm::new();
    let viewer = swarm.user(UserRole::Viewer, "shop");
    let operator = swarm.user(UserRole::Operator, "shop");
    let deployer = swarm.user(UserRole::Deployer, WHOLE_SWARM);
    let admin = swarm.user(UserRole::Admin, WHOLE_SWARM);
    let host = Actor {
        name: "root".to_owned(),
        kind: ActorKind::Host,
    };
    let [shop, bank] = ["shop", "bank"].map(|stack| {
        swarm.start(&problem(Rule::CrashLoop, stack, Some(stack)));
        swarm.apply(silence(in_stack(stack), 100)).unwrap();
        let id = swarm
            .pending
            .tables()
            .silences()
            .find(|silence| silence.scope.stack == stack)
            .unwrap()
            .id;
        AlertRequest::RemoveSilence {
            reference: id.to_string(),
        }
    });
    let of = |key: &str| {
        silence(
            SilenceScope {
                problem: key.to_owned(),
                ..SilenceScope::default()
            },
            1,
        )
    };
    let channel = AlertChannelId::from_random(1);
    let outage = problem(Rule::NoLeader, "quorum", None);
    for (request, allowed) in [
        (silence(in_stack("shop"), 1), 4),
        (of("crash_loop:shop"), 4),
        (shop, 4),
        (silence(in_stack("bank"), 1), 3),
        (of("crash_loop:bank"), 3),
        (of("crash_loop"), 3),
        (bank, 3),
        (AlertRequest::AddChannel(spec("a", ChannelKind::Slack)), 2),
        (AlertRequest::RemoveChannel { name: "ops".to_owned() }, 2),
        (
            AlertRequest::Delivered {
                channel,
                records: Vec::new(),
            },
            0,
        ),
        (
            AlertRequest::DeliveryFailed {
                retry: DeliveryRetry::default(),
                channel,
                message: String::new(),
                settled: Vec::new(),
            },
            0,
        ),
        (
            AlertRequest::RecordOutage {
                id: ProblemId::from_random(1),
                problem: outage,
                channels: Vec::new(),
            },
            0,
        ),
    ] {
        for (rank, actor) in [&host, &admin, &deployer, &operator, &viewer].into_iter().enumerate() {
            assert_eq!(
                swarm.allows(actor, request.clone()),
                rank < allowed,
                "{} {request:?}",
                actor.name
            );
        }
    }
    let tables = swarm.pending.tables();
    let rights = authorize(tables, Some(&viewer), &mut ControlRequest::ListAlerts).unwrap();
    let ControlReply::Alerts { channels, silences } = filter(tables, rights, requests::list(tables, Timestamp(0)))
    else {
        panic!("unexpected reply")
    };
    assert_eq!(channels, []);
    assert_eq!(
        silences.iter().map(|silence| &silence.scope.stack).collect::<Vec<_>>(),
        ["shop"]
    );
}

fn failure_of(scope: FailureScope) -> SendError {
    SendError {
        scope,
        ..SendError::default()
    }
}

#[test]
fn a_refused_message_blocks_no_other_and_is_given_up_after_its_end() {
    let mut swarm = Swarm::new();
    swarm.add(spec("hook", ChannelKind::Webhook));
    swarm.broken.push(("bad", failure_of(FailureScope::Message)));
    let bad = swarm.start(&problem(Rule::CrashLoop, "bad", None));
    swarm.start(&problem(Rule::CrashLoop, "beside", None));
    assert_eq!(swarm.run(900), ["hook +beside", "ops +beside"]);
    assert!(swarm.pauses("hook").len() < 15);
    swarm.start(&problem(Rule::CrashLoop, "later", None));
    assert_eq!(swarm.run(2), ["hook +later", "ops +later"]);
    swarm.end(bad);
    swarm.run(25 * 3600);
    swarm.broken.clear();
    assert_eq!(swarm.run(3600), [""; 0]);

    // Only `alert test` ends the notice.
    let next = swarm.start(&problem(Rule::CrashLoop, "next", None));
    assert_eq!(swarm.run(60), ["hook +next", "ops +next"]);
    let hook = find_channel(swarm.pending.tables(), "hook").unwrap();
    let notice = &hook.failure.as_ref().unwrap().message;
    assert!(notice.contains("gave up") && notice.contains(": bad"), "{notice}");
    let tested = AlertRequest::Delivered {
        channel: hook.id,
        records: Vec::new(),
    };
    swarm.apply(tested).unwrap();
    swarm.end(next);
    assert_eq!(swarm.run(60), ["hook -next", "ops -next"]);
    assert_eq!(find_channel(swarm.pending.tables(), "hook").unwrap().failure, None);
}

#[test]
fn an_unclear_error_blocks_no_other_message_and_an_outage_ends_with_few() {
    let mut swarm = Swarm::new();
    swarm.broken.push(("bad", failure_of(FailureScope::Unclear)));
    swarm.start(&problem(Rule::CrashLoop, "bad", None));
    swarm.start(&problem(Rule::CrashLoop, "beside", None));
    assert_eq!(swarm.run(900), ["ops +beside"]);
    swarm.start(&problem(Rule::CrashLoop, "later", None));
    assert_eq!(swarm.run(2), ["ops +later"]);
    swarm.start(&problem(Rule::NoRunningTask, "bad", None));
    swarm.start(&problem(Rule::CrashLoop, "urgent", None));
    assert_eq!(swarm.run(6), ["ops +urgent"]);

    swarm.broken = vec![("ops", failure_of(FailureScope::Unclear))];
    for number in 0..8 {
        swarm.start(&problem(Rule::CrashLoop, &format!("web{number}"), None));
    }
    assert_eq!(swarm.run(900), [""; 0]);
    swarm.broken.clear();
    let messages = swarm.run(900);
    assert_eq!(messages.len(), 2, "{messages:?}");
    assert_eq!(messages.concat().matches('+').count(), 10, "{messages:?}");
    assert_eq!(failure_of_ops(&swarm), None);
}

#[test]
fn a_short_outage_delays_much_news_only_briefly() {
    let mut swarm = Swarm::new();
    swarm.broken.push(("ops", failure_of(FailureScope::Unclear)));
    for number in 0..8 {
        swarm.start(&problem(Rule::CrashLoop, &format!("web{number}"), None));
    }
    assert!(swarm.run(30).is_empty());
    swarm.broken.clear();
    assert_eq!(swarm.run(30).concat().matches('+').count(), 8);
}

#[test]
fn news_does_not_inherit_the_backoff_of_a_refused_message() {
    let mut swarm = Swarm::new();
    swarm.broken.push(("bad", failure_of(FailureScope::Message)));
    swarm.start(&problem(Rule::CrashLoop, "bad", None));
    swarm.run(1000);
    swarm.broken.push(("urgent", failure_of(FailureScope::Unclear)));
    swarm.start(&problem(Rule::CrashLoop, "urgent", None));
    assert!(swarm.run(3).is_empty());
    swarm.broken.pop();
    assert_eq!(swarm.run(10), ["ops +urgent"]);
}

#[test]
fn an_unclear_error_for_a_deferred_mail_delays_no_news() {
    let mut swarm = Swarm::new();
    swarm.broken.push(("bad", defers_bob(None)));
    swarm.start(&problem(Rule::CrashLoop, "bad", None));
    swarm.run(60);
    swarm.broken[0].1 = failure_of(FailureScope::Unclear);
    swarm.run(3000);
    swarm.start(&problem(Rule::CrashLoop, "later", None));
    assert_eq!(swarm.run(3), ["ops +later"]);
    swarm.broken.clear();
    assert_eq!(swarm.run(400), ["ops +bad"]);
}

#[test]
fn a_new_leader_keeps_the_pause_that_the_receiver_asked_for() {
    let mut swarm = Swarm::new();
    let error = SendError {
        retry_after: Some(SECOND * 900),
        ..SendError::default()
    };
    swarm.broken.push(("ops", error));
    swarm.start(&problem(Rule::CrashLoop, "web", None));
    swarm.run(100);
    swarm.broken.clear();
    swarm.planner = planner(2);
    assert_eq!(swarm.run(3600), ["ops +web"]);
    assert!(
        (900..=901).contains(&swarm.pauses("ops")[0]),
        "{:?}",
        swarm.pauses("ops")
    );
}

#[test]
fn a_new_leader_repeats_the_deferred_mails_even_after_a_test() {
    let mut swarm = Swarm::new();
    swarm.broken.push(("ops", defers_bob(None)));
    for name in ["web", "db"] {
        swarm.start(&problem(Rule::CrashLoop, name, None));
        swarm.run(60);
    }
    swarm.broken.clear();
    pass_test(&mut swarm);
    swarm.run(1);
    swarm.planner = planner(2);
    assert_eq!(swarm.run(3600), ["ops +web +db"]);
    assert_eq!(swarm.attempts.last().unwrap().1.recipients, ["bob"]);
    assert_eq!(failure_of_ops(&swarm), None);
}

#[test]
fn a_successful_test_ends_the_backoff() {
    let mut swarm = Swarm::new();
    swarm.broken.push(("ops", failure_of(FailureScope::Channel)));
    swarm.start(&problem(Rule::CrashLoop, "web", None));
    assert_eq!(swarm.run(1000), [""; 0]);
    swarm.broken.clear();
    pass_test(&mut swarm);
    assert_eq!(swarm.run(2), ["ops +web"]);
}

/// Reports what a successful `shoal alert test ops` does.
fn pass_test(swarm: &mut Swarm) {
    let tested = AlertRequest::Delivered {
        channel: find_channel(swarm.pending.tables(), "ops").unwrap().id,
        records: Vec::new(),
    };
    swarm.apply(tested).unwrap();
}

#[test]
fn a_retry_never_contradicts_later_news() {
    let mut swarm = Swarm::new();
    swarm.add(spec("hook", ChannelKind::Webhook));
    swarm.broken.push(("hook", failure_of(FailureScope::Message)));
    let web = problem(Rule::CrashLoop, "web", None);
    let first = swarm.start(&web);
    swarm.run(60);
    swarm.end(first);
    swarm.run(600);
    swarm.broken.clear();
    let second = swarm.start(&web);
    assert_eq!(swarm.run(900), ["hook +web", "ops +web"]);
    swarm.planner = planner(2);
    assert_eq!(swarm.run(900), [""; 0]);
    swarm.end(second);
    assert_eq!(swarm.run(900), ["hook -web", "hook -web", "ops -web"]);

    let mut swarm = Swarm::new();
    swarm.broken.push(("ops", defers_bob(None)));
    let brief = swarm.start(&web);
    swarm.run(60);
    swarm.broken.clear();
    swarm.end(brief);
    assert_eq!(swarm.run(900), ["ops -web"]);
}

fn defers_bob(rejection: Option<&str>) -> SendError {
    failure_of(FailureScope::Recipients {
        deferred: vec!["bob".to_owned()],
        rejection: rejection.map(str::to_owned),
    })
}

fn failure_of_ops(swarm: &Swarm) -> Option<DeliveryFailure> {
    find_channel(swarm.pending.tables(), "ops").unwrap().failure.clone()
}

#[test]
fn a_recipient_that_is_deferred_for_long_misses_no_news() {
    let mut swarm = Swarm::new();
    swarm.broken.push(("ops", defers_bob(None)));
    for number in 0..25 {
        swarm.start(&problem(Rule::CrashLoop, &format!("web{number}"), None));
        swarm.run(5);
    }
    swarm.broken[0].1 = failure_of(FailureScope::Recipients {
        deferred: vec!["ann".to_owned(), "bob".to_owned()],
        rejection: None,
    });
    swarm.start(&problem(Rule::CrashLoop, "last", None));
    swarm.run(5);
    swarm.broken.clear();
    assert_eq!(swarm.run(600).concat().matches('+').count(), 26);
    assert_eq!(failure_of_ops(&swarm), None);
}

#[test]
fn a_reminder_is_repeated_after_a_brief_error() {
    let mut swarm = Swarm::new();
    swarm.add(AlertChannelSpec {
        reminder_interval: Some(SECOND * 1000),
        ..spec("phone", ChannelKind::Ntfy)
    });
    swarm.start(&Problem {
        severity: Severity::Critical,
        ..problem(Rule::DiskFull, "disk", None)
    });
    swarm.run(990);
    swarm.broken.push(("phone", failure_of(FailureScope::Unclear)));
    assert!(swarm.run(30).is_empty());
    swarm.broken.clear();
    assert_eq!(swarm.run(60), ["phone +disk"]);
}

#[test]
fn a_deferred_mail_keeps_only_the_news_that_no_later_mail_supersedes() {
    let mut swarm = Swarm::new();
    swarm.broken.push(("ops", defers_bob(None)));
    let web = problem(Rule::CrashLoop, "web", None);
    let first = swarm.start(&web);
    let brief = swarm.start(&problem(Rule::CrashLoop, "brief", None));
    swarm.start(&problem(Rule::CrashLoop, "open", None));
    swarm.run(60);
    swarm.end(first);
    swarm.end(brief);
    swarm.run(400);
    swarm.broken.clear();
    swarm.start(&web);
    assert_eq!(swarm.run(10), ["ops +web"]);
    assert!(failure_of_ops(&swarm).is_some());
    assert_eq!(swarm.run(3600), ["ops +open", "ops -brief"]);
    assert_eq!(failure_of_ops(&swarm), None);
}

#[test]
fn a_channel_fails_until_its_refused_message_is_accepted() {
    let mut swarm = Swarm::new();
    swarm.broken.push(("bad", failure_of(FailureScope::Message)));
    swarm.start(&problem(Rule::CrashLoop, "bad", None));
    swarm.run(900);
    let failure = failure_of_ops(&swarm).unwrap();
    swarm.start(&problem(Rule::CrashLoop, "good", None));
    assert_eq!(swarm.run(10), ["ops +good"]);
    assert_eq!(failure_of_ops(&swarm), Some(failure));
    swarm.broken.clear();
    assert_eq!(swarm.run(3600), ["ops +bad"]);
    assert_eq!(failure_of_ops(&swarm), None);
}

#[test]
fn a_channel_fails_until_its_rejected_recipient_gets_a_mail() {
    let mut swarm = Swarm::new();
    swarm.broken.push(("ops", defers_bob(Some("eve: 550"))));
    let web = swarm.start(&problem(Rule::CrashLoop, "web", None));
    swarm.run(60);
    swarm.broken.clear();
    swarm.planner = planner(2);
    assert_eq!(swarm.run(900), ["ops +web"]);
    assert_eq!(failure_of_ops(&swarm).unwrap().message, "eve: 550");
    swarm.end(web);
    assert_eq!(swarm.run(60), ["ops -web"]);
    assert_eq!(failure_of_ops(&swarm), None);
}

#[test]
fn a_mail_is_repeated_only_for_its_deferred_recipients() {
    let mut swarm = Swarm::new();
    swarm.add(spec("mail", ChannelKind::Email));
    swarm.broken.push(("mail", defers_bob(None)));
    swarm.start(&problem(Rule::CrashLoop, "web", None));
    swarm.run(400);
    assert!(find_channel(swarm.pending.tables(), "mail").unwrap().failure.is_some());
    swarm.broken.clear();
    assert_eq!(swarm.run(3600), ["mail +web"]);
    assert_eq!(swarm.pauses("mail"), [300, 300]);
    assert_eq!(swarm.attempts.last().unwrap().1.recipients, ["bob"]);
}

#[test]
fn reminders_name_the_swarm_and_outlast_an_election_but_not_a_silence_or_the_end() {
    let mut swarm = Swarm::new();
    let labels = [(shoal_syntax::label::SWARM_NAME.to_owned(), "prod".to_owned())].into();
    swarm.pending.change_cluster(|cluster| cluster.spec.labels = labels);
    swarm.add(AlertChannelSpec {
        reminder_interval: Some(SECOND * 100),
        ..spec("phone", ChannelKind::Ntfy)
    });
    swarm.start(&problem(Rule::CrashLoop, "web", None));
    let disk = swarm.start(&Problem {
        severity: Severity::Critical,
        ..problem(Rule::DiskFull, "disk", None)
    });
    assert_eq!(swarm.run(50).len(), 2);
    assert_eq!(swarm.run(100), ["phone +disk"]);
    swarm.planner = planner(2);
    assert_eq!(swarm.run(40), [""; 0]);
    assert_eq!(swarm.run(20), ["phone +disk"]);
    let (_, reminder) = &swarm.attempts[3];
    assert_eq!(reminder.subject(), "Still critical: disk [swarm prod]");
    assert_ne!(reminder.id, swarm.attempts[2].1.id);
    swarm.apply(silence(SilenceScope::default(), 600)).unwrap();
    assert_eq!(swarm.run(500), [""; 0]);
    swarm.end(disk);
    assert_eq!(swarm.run(600), ["ops -disk", "phone -disk"]);
}

#[test]
fn a_message_has_the_whole_of_the_longest_fix() {
    let problem = Problem {
        fix: "x".repeat(crate::limits::PROBLEM_TEXT_BYTES),
        ..problem(Rule::DiskFull, "disk", None)
    };
    assert_eq!(Item::new(&problem, None, Vec::new()).problem.fix, problem.fix);
}
