//! Tests that diffs produce the desired table, using a model that rejects what the kernel would reject.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::IpAddr;

use proptest::prelude::*;
use shoal_proto::model::{Cidr, PortProtocol};

use super::{
    Action, Change, ElementValue, FamilyPort, HostRules, IpFamily, LocalRange, PortGroup, PortKey, PortVerdict,
    ResolverPorts, Rule, SourceRange, Target, Transaction, TunnelGuard, Vips, vip_changes, vip_table,
};

const RESOLVER: ResolverPorts = ResolverPorts { udp: 1, tcp: 2 };

/// A model of a kernel table.
#[derive(Debug, Default, PartialEq)]
struct Table {
    chains: BTreeMap<String, Vec<Rule>>,
    sets: BTreeMap<String, BTreeMap<String, ElementValue>>,
}

impl Table {
    fn commit(&mut self, transaction: &Transaction) {
        for change in &transaction.changes {
            self.change(change);
        }
    }

    fn change(&mut self, change: &Change) {
        match change {
            Change::Table => {}
            Change::TableRemoved => *self = Self::default(),
            Change::Chain { name, .. } => assert!(self.chains.insert(name.clone(), Vec::new()).is_none(), "{name}"),
            Change::ChainEmptied { name } => self.chains.get_mut(name).unwrap().clear(),
            Change::ChainRemoved { name } => {
                let used = self.sets.values().flat_map(BTreeMap::values);
                assert!(
                    !used
                        .into_iter()
                        .any(|value| *value == ElementValue::Chain(name.clone())),
                    "{name} is in use"
                );
                let jump = Action::Jump(name.clone());
                assert!(
                    self.chains.values().flatten().all(|rule| rule.action != jump),
                    "{name} is in use"
                );
                self.chains.remove(name).unwrap();
            }
            Change::Set { name, .. } => assert!(self.sets.insert((*name).to_owned(), BTreeMap::new()).is_none()),
            Change::Elements { set, elements } => {
                for element in elements {
                    if let ElementValue::Chain(chain) = &element.value {
                        assert!(self.chains.contains_key(chain), "{chain}");
                    }
                    let key = format!("{:?}", element.key);
                    let before = self.sets.get_mut(*set).unwrap().insert(key, element.value.clone());
                    assert_eq!(before, None, "{element}");
                }
            }
            Change::ElementsRemoved { set, elements } => {
                for element in elements {
                    let key = format!("{:?}", element.key);
                    assert_eq!(
                        self.sets.get_mut(*set).unwrap().remove(&key),
                        Some(element.value.clone()),
                        "{element}"
                    );
                }
            }
            Change::Rule(rule) => self.chains.get_mut(&rule.chain).unwrap().push(rule.clone()),
        }
    }

    fn from_vips(vips: &Vips) -> Self {
        let mut table = Self::default();
        table.commit(&vip_table(RESOLVER, vips));
        table
    }

    fn from_host_rules(rules: &HostRules) -> Self {
        let mut table = Self::default();
        table.commit(&rules.rebuild("t"));
        table
    }
}

fn family_port(family: IpFamily) -> impl Strategy<Value = FamilyPort> {
    let key = (prop_oneof![Just(PortProtocol::Tcp), Just(PortProtocol::Udp)], 1..6u16);
    key.prop_map(move |key: PortKey| (family, key))
}

fn target(family: IpFamily) -> impl Strategy<Value = Target> {
    (1..5u8, 80..82u16).prop_map(move |(last, port)| (address(family, 0, last), port))
}

fn address(family: IpFamily, third: u8, last: u8) -> IpAddr {
    let address = IpAddr::from([10, 0, third, last]);
    let ipv6 = Cidr::paired_ipv6(address, ["fd00::/64".parse().unwrap()]).unwrap();
    if family == IpFamily::V4 { address } else { ipv6.address }
}

/// Generates entries for both IP families.
fn for_both_families<K: Ord + Debug, V: Debug>(
    generate: impl Fn(IpFamily) -> BoxedStrategy<BTreeMap<K, V>>,
) -> impl Strategy<Value = BTreeMap<K, V>> {
    (generate(IpFamily::V4), generate(IpFamily::V6))
        .prop_map(|(of_ipv4, of_ipv6)| of_ipv4.into_iter().chain(of_ipv6).collect())
}

/// Distributes ports over three services, so that a port can move from one to another.
fn port_groups(family: IpFamily) -> impl Strategy<Value = BTreeMap<FamilyPort, PortGroup>> {
    let ports =
        proptest::collection::btree_map(family_port(family), (1..4u16, 80..82u16), 0..8).prop_map(BTreeMap::from_iter);
    let backends = proptest::collection::vec(target(family).prop_map(|(address, _)| address), 0..3);
    (ports, proptest::collection::vec(backends, 4)).prop_map(|(ports, backends)| {
        let mut groups: BTreeMap<FamilyPort, PortGroup> = BTreeMap::new();
        for ((family, (protocol, port)), (service, target)) in ports {
            let group = groups.entry((family, (protocol, service))).or_default();
            group.ports.insert(port, target);
            group.backends.clone_from(&backends[usize::from(service)]);
        }
        groups
    })
}

#[test]
fn changing_backends_does_not_depend_on_the_number_of_ports() {
    let rules = |ports: u16, tasks: u8| {
        let backends = (1..=tasks).map(|last| address(IpFamily::V4, 0, last)).collect();
        let group = PortGroup {
            ports: (1..=ports).map(|port| (port, port)).collect(),
            backends,
        };
        HostRules {
            services: [((IpFamily::V4, (PortProtocol::Udp, 1)), group)].into(),
            ..HostRules::default()
        }
    };
    assert_eq!(
        rules(2000, 1).difference(&rules(2000, 2), "t"),
        rules(1, 1).difference(&rules(1, 2), "t")
    );
    assert_eq!(rules(2000, 2).udp_ports_added_to(&rules(2000, 1)).len(), 0);
    assert_eq!(rules(2000, 1).udp_ports_added_to(&rules(2000, 0)).len(), 2000);
}

fn host_rules() -> impl Strategy<Value = HostRules> {
    let host_ports = for_both_families(|family| {
        let host_address = prop_oneof![Just(None), Just(Some(address(family, 9, 1)))];
        proptest::collection::btree_map((host_address, family_port(family)), target(family), 0..5)
            .prop_map(BTreeMap::from_iter)
            .boxed()
    });
    let services = for_both_families(|family| port_groups(family).boxed());
    let range = |name: &str, subnet: &str| SourceRange {
        link: name.to_owned(),
        subnet: subnet.parse().unwrap(),
        masquerades_clients: false,
    };
    let all = [range("a", "172.17.0.0/16"), range("b", "fd00::/64")];
    let tunnel = proptest::option::of((1..3u16).prop_map(|port| TunnelGuard {
        device: "sw".to_owned(),
        port,
    }));
    let overlay_port = proptest::option::of(1..3u16);
    let local = |internal: bool| LocalRange {
        link: "c".to_owned(),
        subnet: "172.18.0.0/16".parse().unwrap(),
        internal,
        masquerade: true,
        source: None,
        open_gateway: None,
    };
    let locals = proptest::collection::vec(any::<bool>().prop_map(local), 0..2);
    let inputs = (
        0..=2usize,
        any::<bool>(),
        host_ports,
        services,
        tunnel,
        overlay_port,
        locals,
    );
    inputs.prop_map(
        move |(count, masquerades_clients, host_ports, services, tunnel, overlay_port, locals)| HostRules {
            verdicts: port_verdicts(&services, count),
            ranges: all[..count]
                .iter()
                .map(|range| SourceRange {
                    masquerades_clients,
                    ..range.clone()
                })
                .collect(),
            exceptions: Vec::new(),
            isolated: overlay_port.map(|_| "c".to_owned()).into_iter().collect(),
            locals,
            host_ports,
            services,
            tunnel,
            overlay_port,
        },
    )
}

/// Returns `count` host firewall verdicts for each service port.
fn port_verdicts(services: &BTreeMap<FamilyPort, PortGroup>, count: usize) -> BTreeMap<FamilyPort, Vec<PortVerdict>> {
    let source = |number: usize| Cidr {
        address: IpAddr::from([10, number as u8, 0, 0]),
        prefix: 16,
    };
    let verdict = |number: usize| PortVerdict {
        link: None,
        destination: None,
        source: source(number),
        denied: number == 0,
    };
    let list: Vec<PortVerdict> = (0..count).map(verdict).collect();
    services
        .keys()
        .filter(|_| count > 0)
        .map(|port_key| (*port_key, list.clone()))
        .collect()
}

fn vips() -> impl Strategy<Value = Vips> {
    for_both_families(|family| {
        let one = |third: u8| (1..6u8).prop_map(move |last| address(family, third, last));
        proptest::collection::btree_map(
            one(1),
            prop_oneof![
                proptest::collection::vec(one(2), 0..4),
                proptest::collection::vec(one(2), 15..20)
            ],
            0..6,
        )
        .prop_map(BTreeMap::from_iter)
        .boxed()
    })
}

#[test]
fn services_add_no_chains_or_sets_and_a_new_task_changes_one_element() {
    let services = |count: u8| -> Vips {
        let tasks = |service| (1..=10).map(|last| address(IpFamily::V4, service, last)).collect();
        (1..=count)
            .map(|service| (address(IpFamily::V4, 0, service), tasks(service)))
            .collect()
    };
    let [few, many] = [1, 200].map(|count| Table::from_vips(&services(count)));
    assert_eq!(few.chains, many.chains);
    assert_eq!(few.sets.len(), many.sets.len());
    let mut replaced = services(200);
    replaced.get_mut(&address(IpFamily::V4, 0, 7)).unwrap()[9] = address(IpFamily::V4, 7, 11);
    let steps: Vec<String> = vip_changes(&services(200), &replaced)
        .iter()
        .map(Transaction::to_string)
        .collect();
    let expected = "delete element inet shoal-names backends { 10.0.0.7 . 9 : 10.0.7.10 }\n\
        add element inet shoal-names backends { 10.0.0.7 . 9 : 10.0.7.11 }";
    assert_eq!(steps, [expected]);
    replaced.get_mut(&address(IpFamily::V4, 0, 7)).unwrap().pop();
    assert_eq!(
        Table::from_vips(&replaced).chains,
        many.chains,
        "a task that leaves must not add a chain"
    );
}

proptest! {
    #[test]
    fn vip_diffs_produce_the_new_table(old in vips(), new in vips()) {
        let mut table = Table::from_vips(&old);
        for step in vip_changes(&old, &new) {
            table.commit(&step);
        }
        prop_assert_eq!(&table, &Table::from_vips(&new));
        table.commit(&vip_table(RESOLVER, &old));
        prop_assert_eq!(&table, &Table::from_vips(&old));
    }

    #[test]
    fn host_diffs_produce_the_new_table(old in host_rules(), new in host_rules()) {
        let mut table = Table::from_host_rules(&old);
        for step in old.difference(&new, "t") {
            table.commit(&step);
        }
        prop_assert_eq!(&table, &Table::from_host_rules(&new));
        // A rebuild replaces whatever the table held.
        table.commit(&old.rebuild("t"));
        prop_assert_eq!(&table, &Table::from_host_rules(&old));
        prop_assert_eq!(old.chains().len(), table.chains.len());
    }
}
