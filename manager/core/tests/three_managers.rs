//! Three managers on one table: what a change of the leader must not do.

#![expect(clippy::unwrap_used, reason = "a test fails where it breaks")]

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use shoal_manager_core::{Answer, ControlPlane, Input, NewSwarm, Output, PlaneConfig, RequestId, Restored};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Availability, ClusterId, ClusterSpec, ControlError, ControlErrorKind, ControlReply, ControlRequest, Id, JoinTokens,
    NodeDescription, NodeId, NodeState, Role, RootCa, Sensitive, ServiceSpec, Timestamp,
};

const HOUR: Duration = Duration::from_secs(3600);

/// Planes by their number in the consensus, and what is under way.
struct Managers {
    planes: BTreeMap<u64, ControlPlane>,
    now: Timestamp,
    /// How far clocks are ahead.
    ahead: BTreeMap<u64, Duration>,
    /// Cut off from the others, and asleep.
    away: BTreeSet<u64>,
    /// Managers that receive service specs with an enum variant that they do not know.
    outdated: BTreeSet<u64>,
    inputs: VecDeque<(u64, Input)>,
    replies: BTreeMap<RequestId, Result<Answer, ControlError>>,
    requests: u64,
}

impl Managers {
    fn swarm() -> Self {
        let mut managers = Self {
            planes: BTreeMap::new(),
            now: Timestamp(1_700_000_000_000_000_000),
            ahead: BTreeMap::new(),
            away: BTreeSet::new(),
            outdated: BTreeSet::new(),
            inputs: VecDeque::new(),
            replies: BTreeMap::new(),
            requests: 0,
        };
        managers.start(1, 1);
        let swarm = NewSwarm {
            cluster: ClusterId::from_random(1),
            spec: ClusterSpec::default(),
            root_ca: RootCa::default(),
            join_tokens: JoinTokens { worker: Sensitive::default(), manager: Sensitive::default() },
            unlock_key: None,
            default_address_pool: Vec::new(),
            subnet_size: 24,
            data_path_port: 4789,
            description: NodeDescription::default(),
            availability: Availability::Active,
            manager_address: address(1),
            data_path_address: "10.0.0.1".to_owned(),
        };
        managers.put(1, |id| Input::Bootstrap { id, swarm: Box::new(swarm) });
        for number in [2, 3] {
            managers.join(number);
            managers.pass_until(|managers| managers.planes[&1].voters().len() == number as usize);
        }
        managers
    }

    /// Adds a manager and returns its Raft ID.
    fn join(&mut self, number: u64) -> u64 {
        let (node, role) = (node(number), Role::Manager);
        self.put(1, |id| Input::AdmitNode { id, node, role, availability: Availability::Active });
        let joined = self.put(1, |id| Input::JoinMember {
            id,
            node,
            address: address(number),
            format_version: FormatVersion::CURRENT,
        });
        let Some(Ok(Answer::Joined { raft_id, .. })) = joined else { panic!("answered {joined:?}") };
        self.start(raft_id, number);
        raft_id
    }

    fn start(&mut self, raft_id: u64, number: u64) {
        let config = PlaneConfig::new(raft_id, node(number), [number, 2, 3, 4]);
        self.planes.insert(raft_id, ControlPlane::new(config, Restored::default()).unwrap());
    }

    /// Asks one manager; what it answers before any time has passed.
    fn put(&mut self, at: u64, input: impl FnOnce(RequestId) -> Input) -> Option<Result<Answer, ControlError>> {
        self.requests += 1;
        let id = RequestId(self.requests);
        self.inputs.push_back((at, input(id)));
        self.settle();
        self.replies.get(&id).cloned()
    }

    fn ask(&mut self, at: u64, request: ControlRequest) -> Option<Result<Answer, ControlError>> {
        self.put(at, |id| Input::Request { id, request })
    }

    /// Takes all inputs. Disks and the network take no time.
    fn settle(&mut self) {
        while let Some((at, input)) = self.inputs.pop_front() {
            let now = self.clock(at);
            for output in self.planes.get_mut(&at).unwrap().handle(now, input) {
                self.perform(at, output);
            }
        }
    }

    fn perform(&mut self, at: u64, output: Output) {
        match output {
            Output::Persist(persist) => self.inputs.push_back((at, Input::Persisted { number: persist.number })),
            Output::Reply { id, outcome, .. } => drop(self.replies.insert(id, outcome)),
            Output::Send { to, message, snapshot } => {
                let passes = !self.away.contains(&at) && !self.away.contains(&to) && self.planes.contains_key(&to);
                if passes {
                    let deliver = |bytes: Vec<u8>| {
                        Bytes::from(if self.outdated.contains(&to) { with_unknown_variant(bytes) } else { bytes })
                    };
                    let snapshot = snapshot.map(|image| deliver(image.encode().unwrap()));
                    let message = deliver(message.to_vec());
                    self.inputs.push_back((to, Input::RaftMessage { message, snapshot }));
                }
            }
            _ => {}
        }
    }

    /// What a manager's clock says.
    fn clock(&self, at: u64) -> Timestamp {
        self.now + self.ahead.get(&at).copied().unwrap_or_default()
    }

    fn pass_until(&mut self, is_so: impl Fn(&Self) -> bool) {
        for _ in 0..1_000 {
            if is_so(self) {
                return;
            }
            self.now = self.now + Duration::from_millis(50);
            let awake = self.planes.keys().filter(|at| !self.away.contains(at));
            self.inputs.extend(awake.map(|at| (*at, Input::Tick)));
            self.settle();
        }
        panic!("it is not so after 50 s");
    }

    /// The first manager is cut off and sleeps: it hears of no successor. Who that is.
    fn replace_the_first(&mut self) -> u64 {
        self.away.insert(1);
        let leader =
            |managers: &Self| managers.planes.iter().find(|(at, it)| **at != 1 && it.is_leader()).map(|it| *it.0);
        self.pass_until(|managers| leader(managers).is_some());
        assert!(self.planes[&1].is_leader(), "it still believes that it leads");
        leader(self).unwrap()
    }
}

fn with_unknown_variant(mut bytes: Vec<u8>) -> Vec<u8> {
    while let Some(at) = bytes.windows(10).position(|window| window == b"Replicated") {
        bytes[at..at + 10].copy_from_slice(b"FromFuture");
    }
    bytes
}

fn node(number: u64) -> NodeId {
    NodeId::from_random(u128::from(number))
}

fn address(number: u64) -> String {
    format!("10.0.0.{number}:2377")
}

fn service(name: &str) -> ControlRequest {
    let mut spec = ServiceSpec { name: name.to_owned(), ..ServiceSpec::default() };
    spec.task.container.image = "reg.example/web:1".to_owned();
    ControlRequest::CreateService { spec: Box::new(spec) }
}

#[test]
fn a_leader_that_was_replaced_answers_no_reads() {
    let mut managers = Managers::swarm();
    let leader = managers.replace_the_first();
    assert!(matches!(managers.ask(leader, service("new")), Some(Ok(_))));
    let read = ControlRequest::GetService { reference: "new".to_owned() };
    assert!(matches!(managers.ask(leader, read.clone()), Some(Ok(Answer::Control(ControlReply::Service(_))))));
    assert_eq!(managers.ask(1, read), None, "what it has is old");
    let asked = RequestId(managers.requests);
    managers.away.clear();
    managers.pass_until(|managers| managers.replies.contains_key(&asked));
    let refusal = managers.replies[&asked].as_ref().unwrap_err();
    assert_eq!(refusal.kind, ControlErrorKind::Unavailable);
}

#[test]
fn time_goes_on_when_the_next_leader_has_a_slow_clock() {
    let mut managers = Managers::swarm();
    managers.ahead.insert(1, HOUR);
    managers.ask(1, service("first"));
    let leader = managers.replace_the_first();
    managers.ask(leader, service("second"));
    let tables = managers.planes[&leader].tables();
    let made = |name| tables.service_named(name).unwrap().meta.created_at;
    assert!(made("first") <= made("second"), "what waits for a time would wait for an hour");
}

#[test]
fn a_lease_is_not_over_because_the_next_leader_has_a_fast_clock() {
    let mut managers = Managers::swarm();
    managers.ahead.extend(managers.planes.keys().filter(|at| **at != 1).map(|at| (*at, HOUR)));
    let lost = node(9);
    managers.put(1, |id| Input::AdmitNode { id, node: lost, role: Role::Worker, availability: Availability::Active });
    let status = |managers: &Managers, at: u64| managers.planes[&at].tables().node(lost).unwrap().status.clone();
    managers.pass_until(|managers| status(managers, 1).state == NodeState::Down);
    let leader = managers.replace_the_first();
    managers.settle();
    assert!(status(&managers, leader).leased_until > managers.clock(leader), "its tasks may run still");
}

#[test]
fn a_member_with_more_in_its_log_does_not_wait_for_its_turn() {
    let mut managers = Managers::swarm();
    let others: Vec<u64> = managers.planes.keys().copied().filter(|at| *at != 1).collect();
    managers.away.insert(others[0]);
    assert!(matches!(managers.ask(1, service("new")), Some(Ok(_))), "the other has it");
    managers.away = [1].into();
    let fallen = managers.now;
    managers.pass_until(|managers| managers.planes[&others[1]].is_leader());
    let took = managers.now.since(fallen);
    assert_eq!(took, Duration::from_millis(550), "the shortest timeout, the first one's question, and an election");
}

#[test]
fn a_follower_that_cannot_decode_an_entry_halts_and_never_leads() {
    let mut managers = Managers::swarm();
    let others: Vec<u64> = managers.planes.keys().copied().filter(|at| *at != 1).collect();
    let outdated = others[0];
    managers.outdated.insert(outdated);
    let applied = managers.planes[&1].tables().index();
    assert!(matches!(managers.ask(1, service("first")), Some(Ok(_))));
    managers.pass_until(|managers| managers.planes[&outdated].halted().is_some());
    assert!(matches!(managers.ask(1, service("second")), Some(Ok(_))), "the other two are a quorum");

    // It has the lowest Raft ID of the followers, so it would be the first to campaign.
    managers.away.insert(1);
    let end = managers.now + Duration::from_secs(10);
    managers.pass_until(|managers| {
        assert!(!managers.planes[&outdated].is_leader());
        managers.now >= end
    });
    assert_eq!(managers.planes[&outdated].tables().index(), applied);
    let error = managers.ask(outdated, ControlRequest::ListServices).unwrap().unwrap_err();
    assert!(error.message.contains("needs an upgrade"), "{error}");
}

#[test]
fn a_manager_that_cannot_decode_a_snapshot_halts_and_does_not_become_a_voter() {
    let mut managers = Managers::swarm();
    managers.ask(1, service("web"));
    let outdated = managers.join(4);
    managers.outdated.insert(outdated);
    let end = managers.now + Duration::from_secs(10);
    managers.pass_until(|managers| managers.now >= end);
    let reason = managers.planes[&outdated].halted().unwrap();
    assert!(reason.contains("Raft snapshot") && reason.contains("needs an upgrade"), "{reason}");
    assert_eq!(managers.planes[&1].voters().len(), 3);
}
