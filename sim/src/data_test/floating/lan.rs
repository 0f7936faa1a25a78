//! Simulates a LAN with a swarm and one client, for the tests of floating addresses, which move between nodes. It
//! tracks the addresses on each host's interface, and delivers their announcements (gratuitous ARP) to the client and
//! the hosts.
//!
//! The *holder* of an address is the node that the Raft log assigns it to. The *command* is the user's program that the
//! leader runs to direct an address to its holder.
//!
//! After every event, [`Lan`] checks that a host takes only an address that the log has given it, that it announces one
//! only while it has a session, and that a manager runs one command at a time. [`Lan::settle`] checks that only the
//! holder has each address, and that it gets the traffic.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use shoal_manager_core::{Change, FloatingCommand, Input as ManagerInput, Leadership, Output};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlError, ControlReply, ControlRequest, FloatingRole, FloatingStatus, HealthReport, NodeDescription, NodeId,
    Rotation, Rule, Timestamp,
};
use shoal_worker_core::{Action, Input};

use super::super::swarm::{Fault, HOSTS, Swarm};
use crate::network::HostId;

const ANNOUNCEMENT_PERIOD: Duration = Duration::from_secs(2);

/// The outputs of the managers and workers that concern floating addresses.
#[derive(Debug, Default)]
pub(in crate::data_test) struct Events {
    actions: Vec<(NodeId, Action)>,
    /// Each holder that the log has ever named.
    granted: BTreeSet<(IpAddr, NodeId)>,
    /// The command that each manager is running.
    running_commands: BTreeMap<HostId, (Timestamp, FloatingCommand)>,
}

impl Events {
    pub(in crate::data_test) fn on_actions(&mut self, node: NodeId, actions: &[Action]) {
        for action in actions {
            if matches!(action, Action::SetFloating { .. }) {
                self.actions.push((node, action.clone()));
            }
        }
    }

    pub(in crate::data_test) fn on_output(&mut self, host: HostId, output: &Output) {
        if let Output::Changed(set) = output {
            for change in &set.changes {
                if let Change::FloatingAddress(record) = change {
                    self.granted
                        .extend(record.after.as_ref().map(|record| (record.address, record.holder)));
                }
            }
        } else if let Output::RunFloatingCommand { started, command } = output {
            let earlier = self.running_commands.insert(host, (*started, command.clone()));
            assert!(earlier.is_none(), "{host:?} runs two commands");
        } else if let Output::Leadership(Leadership::Follower { .. }) = output {
            self.running_commands.remove(&host);
        }
    }
}

/// The floating addresses on one host's network interface.
#[derive(Debug, Clone, Default)]
struct Interface {
    roles: BTreeMap<IpAddr, FloatingRole>,
    announced: BTreeSet<IpAddr>,
    next_announcement_at: Timestamp,
}

#[derive(Debug)]
pub(super) struct Lan {
    pub(super) swarm: Swarm,
    addresses: Vec<IpAddr>,
    interfaces: Vec<Interface>,
    /// The client's neighbour table.
    neighbours: BTreeMap<IpAddr, HostId>,
    /// Fails the test as soon as the client's packets go to a host without the address.
    pub(super) must_serve: bool,
    /// The result of the next runs of the command. With `None`, they do not end.
    pub(super) command_result: Option<Result<(), String>>,
    /// The runs of the floating command that have ended.
    pub(super) runs: Vec<CommandRun>,
}

#[derive(Debug)]
pub(super) struct CommandRun {
    pub(super) started: Timestamp,
    pub(super) environment: BTreeMap<&'static str, String>,
}

impl Lan {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            swarm: Swarm::form(seed, FormatVersion::CURRENT, "floating addresses"),
            addresses: Vec::new(),
            interfaces: vec![Interface::default(); HOSTS],
            neighbours: BTreeMap::new(),
            must_serve: false,
            command_result: Some(Ok(())),
            runs: Vec::new(),
        }
    }

    /// Sets a label of the swarm, or removes it if the value is empty.
    pub(super) fn label(&mut self, key: &str, value: &str) -> Result<ControlReply, ControlError> {
        let cluster = self.swarm.tables().unwrap().cluster().unwrap();
        let mut spec = Box::new(cluster.spec.clone());
        spec.labels.insert(key.to_owned(), value.to_owned());
        spec.labels.retain(|_, value| !value.is_empty());
        let version = cluster.meta.version;
        self.swarm.request(ControlRequest::UpdateCluster {
            version,
            spec,
            rotation: Rotation::default(),
        })
    }

    /// Sets the addresses, and returns their holders.
    pub(super) fn float(&mut self, list: &str) -> Vec<HostId> {
        self.label("shoal.floating.addresses", list).unwrap();
        self.addresses = list.split(',').filter_map(|text| text.parse().ok()).collect();
        self.settle()
    }

    pub(super) fn now(&self) -> Timestamp {
        self.swarm.world.now()
    }

    pub(super) fn leader(&self) -> HostId {
        self.swarm.world.leader().unwrap()
    }

    /// Returns the host's role for the first address.
    pub(super) fn role(&self, host: HostId) -> Option<FloatingRole> {
        self.interfaces[host.0].roles.get(&self.addresses[0]).copied()
    }

    /// Returns the host that answers the client on the first address.
    pub(super) fn server(&self) -> Option<HostId> {
        let address = self.addresses.first()?;
        let host = *self.neighbours.get(address)?;
        (self.role(host).is_some() && self.is_on_lan(host)).then_some(host)
    }

    /// Returns the status message of the host's node.
    pub(super) fn message(&self, host: HostId) -> String {
        let node = self
            .swarm
            .tables()
            .and_then(|tables| tables.node(self.swarm.world.hosts[host.0].node));
        node.map(|node| node.status.message.clone()).unwrap_or_default()
    }

    pub(super) fn status(&mut self) -> FloatingStatus {
        let Ok(ControlReply::Floating(status)) = self.swarm.request(ControlRequest::GetFloating) else {
            panic!("expected the status")
        };
        *status
    }

    /// Returns the cause of the problem with this rule, if its condition holds.
    pub(super) fn problem(&mut self, rule: Rule) -> Option<String> {
        self.run_for(2);
        let Ok(ControlReply::Problems(views)) = self.swarm.request(ControlRequest::ListProblems { since: None }) else {
            panic!("expected the problems")
        };
        views
            .into_iter()
            .find(|view| view.problem.rule == rule)
            .map(|view| view.problem.cause)
    }

    pub(super) fn report(&mut self, host: HostId, report: HealthReport) {
        let node = self.swarm.world.hosts[host.0].node;
        let session = self.swarm.world.session_of(host).unwrap();
        self.swarm.world.feed_manager(
            self.leader(),
            ManagerInput::Health {
                node,
                session,
                report: Box::new(report),
            },
        );
    }

    /// Makes a host register again with another description.
    pub(super) fn describe(&mut self, host: HostId, change: impl FnOnce(&mut NodeDescription)) {
        change(&mut self.swarm.world.hosts[host.0].description);
        self.swarm.world.end_session(host, None);
        self.run_for(1);
    }

    /// Begins a fault. A killed daemon leaves its addresses on the interface, but no longer announces them.
    pub(super) fn fail(&mut self, host: HostId, fault: Fault) {
        // Applied later, a pending action would undo the effect of the fault on the interface.
        self.apply_actions();
        self.swarm.begin_fault(host, fault);
        match fault {
            Fault::Kill => self.interfaces[host.0].announced.clear(),
            Fault::Reboot => self.interfaces[host.0] = Interface::default(),
            Fault::Partition => return,
        }
        self.swarm.world.scenario.floating.running_commands.remove(&host);
    }

    pub(super) fn repair(&mut self, host: HostId) {
        let was_up = self.swarm.world.hosts[host.0].up;
        self.swarm.repair(host);
        if !was_up {
            let found = self.interfaces[host.0].roles.keys().copied().collect();
            self.swarm.world.feed_agent(host, Input::FloatingFound(found));
        }
    }

    /// Waits out every handover, and returns the holder of each address.
    pub(super) fn settle(&mut self) -> Vec<HostId> {
        self.run_for(15);
        let mut holders = Vec::new();
        for address in &self.addresses {
            let tables = self.swarm.tables().unwrap();
            let record = tables
                .floating_addresses()
                .find(|record| record.address == *address)
                .unwrap();
            let holder = self
                .swarm
                .world
                .hosts
                .iter()
                .find(|host| host.node == record.holder)
                .unwrap()
                .id;
            let has_it = |host: &HostId| self.interfaces[host.0].roles.contains_key(address) && self.is_on_lan(*host);
            let found: Vec<HostId> = (0..HOSTS).map(HostId).filter(has_it).collect();
            assert_eq!(
                (found, record.previous),
                (vec![holder], None),
                "{}: {address}",
                self.swarm.case
            );
            assert_eq!(
                self.neighbours.get(address),
                Some(&holder),
                "{}: {address}",
                self.swarm.case
            );
            holders.push(holder);
        }
        holders
    }

    pub(super) fn run_for(&mut self, seconds: u64) {
        let until = self.now() + Duration::from_secs(seconds);
        while self.now() < until {
            self.step();
        }
    }

    #[track_caller]
    pub(super) fn run_until(&mut self, seconds: u64, is_done: impl Fn(&Self) -> bool) {
        let deadline = self.now() + Duration::from_secs(seconds);
        while !is_done(self) {
            assert!(
                self.now() < deadline,
                "{}: timed out with {:?}",
                self.swarm.case,
                self.interfaces
            );
            self.step();
        }
    }

    fn step(&mut self) {
        self.swarm.step();
        self.apply_actions();
        for host in (0..HOSTS).map(HostId) {
            let is_silent = self.interfaces[host.0].announced.is_empty();
            assert!(
                is_silent || self.swarm.world.session_of(host).is_some(),
                "{host:?} announces without a session"
            );
            if self.now() >= self.interfaces[host.0].next_announcement_at {
                self.announce(host);
            }
        }
        assert!(
            !self.must_serve || self.server().is_some(),
            "{}: {:?}",
            self.swarm.case,
            self.interfaces
        );
        self.finish_commands();
    }

    /// Ends the running commands with `command_result`, if that is set.
    fn finish_commands(&mut self) {
        let Some(result) = &self.command_result else { return };
        for (host, (started, command)) in std::mem::take(&mut self.swarm.world.scenario.floating.running_commands) {
            self.runs.push(CommandRun {
                started,
                environment: command.environment.into_iter().collect(),
            });
            self.swarm.world.feed_manager(
                host,
                ManagerInput::FloatingCommandEnded {
                    started,
                    result: result.clone(),
                },
            );
        }
    }

    fn apply_actions(&mut self) {
        let world = &mut self.swarm.world;
        for (node, action) in std::mem::take(&mut world.scenario.floating.actions) {
            let Action::SetFloating { roles, announced } = action else {
                continue;
            };
            for address in roles.keys() {
                assert!(
                    world.scenario.floating.granted.contains(&(*address, node)),
                    "{node} took {address}"
                );
            }
            let host = world.hosts.iter().position(|host| host.node == node).unwrap();
            // The network takes a moment, in which the old holder may already have its next assignments.
            self.interfaces[host] = Interface {
                roles,
                announced,
                next_announcement_at: world.now() + Duration::from_millis(1),
            };
        }
    }

    fn announce(&mut self, host: HostId) {
        self.interfaces[host.0].next_announcement_at = self.now() + ANNOUNCEMENT_PERIOD;
        if !self.is_on_lan(host) {
            return;
        }
        for address in self.interfaces[host.0].announced.clone() {
            self.neighbours.insert(address, host);
            for other in (0..HOSTS).map(HostId).filter(|other| *other != host) {
                if self.interfaces[other.0].roles.contains_key(&address) && self.is_on_lan(other) {
                    self.swarm.world.feed_agent(other, Input::FloatingHeard(address));
                }
            }
        }
    }

    fn is_on_lan(&self, host: HostId) -> bool {
        (0..HOSTS)
            .map(HostId)
            .any(|other| other != host && self.swarm.world.network.connects(host, other))
    }
}
