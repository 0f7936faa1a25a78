//! Differences lead where they should: on a table that refuses what the kernel refuses.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::IpAddr;

use proptest::prelude::*;
use shoal_proto::model::{Cidr, PortProtocol};

use super::{
    Change, ElementValue, Front, HostRules, IpFamily, LocalRange, NameRules, PortKey, PortVerdict, ResolverPorts, Rule,
    SourceRange, Target, Transaction, TunnelGuard,
};

/// A table as the kernel keeps it.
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
                assert!(!used.into_iter().any(|value| *value == ElementValue::Chain(name.clone())), "{name} is in use");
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
                    assert_eq!(self.sets.get_mut(*set).unwrap().remove(&key), Some(element.value.clone()), "{element}");
                }
            }
            Change::Rule(rule) => self.chains.get_mut(&rule.chain).unwrap().push(rule.clone()),
        }
    }

    fn of_names(rules: &NameRules) -> Self {
        let mut table = Self::default();
        table.commit(&rules.whole());
        table
    }

    fn of(rules: &HostRules) -> Self {
        let mut table = Self::default();
        table.commit(&rules.whole("t"));
        table
    }
}

fn front(family: IpFamily) -> impl Strategy<Value = Front> {
    let key = (prop_oneof![Just(PortProtocol::Tcp), Just(PortProtocol::Udp)], 1..6u16);
    key.prop_map(move |key: PortKey| (family, key))
}

fn target(family: IpFamily) -> impl Strategy<Value = Target> {
    (1..5u8, 80..82u16).prop_map(move |(last, port)| (address(family, 0, last), port))
}

fn address(family: IpFamily, third: u8, last: u8) -> IpAddr {
    let address = IpAddr::from([10, 0, third, last]);
    let beside = Cidr::beside(address, ["fd00::/64".parse().unwrap()]).unwrap();
    if family == IpFamily::V4 { address } else { beside.address }
}

/// Entries for both families, each with what is of it.
fn of_both<K: Ord + Debug, V: Debug>(
    one: impl Fn(IpFamily) -> BoxedStrategy<BTreeMap<K, V>>,
) -> impl Strategy<Value = BTreeMap<K, V>> {
    (one(IpFamily::V4), one(IpFamily::V6)).prop_map(|(of_ipv4, of_ipv6)| of_ipv4.into_iter().chain(of_ipv6).collect())
}

fn host_rules() -> impl Strategy<Value = HostRules> {
    let host_ports = of_both(|family| {
        let place = prop_oneof![Just(None), Just(Some(address(family, 9, 1)))];
        proptest::collection::btree_map((place, front(family)), target(family), 0..5).boxed()
    });
    let services = of_both(|family| {
        proptest::collection::btree_map(front(family), proptest::collection::vec(target(family), 0..4), 0..6).boxed()
    });
    let range = |name: &str, subnet: &str| SourceRange {
        link: name.to_owned(),
        subnet: subnet.parse().unwrap(),
        hides_clients: false,
    };
    let all = [range("a", "172.17.0.0/16"), range("b", "fd00::/64")];
    let tunnel = proptest::option::of((1..3u16).prop_map(|port| TunnelGuard { device: "sw".to_owned(), port }));
    let overlay_port = proptest::option::of(1..3u16);
    let local = |internal: bool| LocalRange {
        link: "c".to_owned(),
        subnet: "172.18.0.0/16".parse().unwrap(),
        internal,
        masquerade: true,
    };
    let locals = proptest::collection::vec(any::<bool>().prop_map(local), 0..2);
    let wish = (0..=2usize, any::<bool>(), host_ports, services, tunnel, overlay_port, locals);
    wish.prop_map(move |(count, hides_clients, host_ports, services, tunnel, overlay_port, locals)| HostRules {
        verdicts: refused(&services, count),
        ranges: all[..count].iter().map(|range| SourceRange { hides_clients, ..range.clone() }).collect(),
        isolated: overlay_port.map(|_| "c".to_owned()).into_iter().collect(),
        locals,
        host_ports,
        services,
        tunnel,
        overlay_port,
    })
}

/// The host's filters refuse some of the ports, by a verdict for each number up to `count`.
fn refused(services: &BTreeMap<Front, Vec<Target>>, count: usize) -> BTreeMap<Front, Vec<PortVerdict>> {
    let source = |number: usize| Cidr { address: IpAddr::from([10, number as u8, 0, 0]), prefix: 16 };
    let verdict =
        |number: usize| PortVerdict { link: None, destination: None, source: source(number), refused: number == 0 };
    let list: Vec<PortVerdict> = (0..count).map(verdict).collect();
    services.keys().filter(|_| count > 0).map(|front| (*front, list.clone())).collect()
}

fn name_rules() -> impl Strategy<Value = NameRules> {
    let vips = of_both(|family| {
        let one = |third: u8| (1..6u8).prop_map(move |last| address(family, third, last));
        proptest::collection::btree_map(one(1), proptest::collection::vec(one(2), 0..4), 0..6).boxed()
    });
    let resolver = proptest::option::of((1..3u16, 1..3u16).prop_map(|(udp, tcp)| ResolverPorts { udp, tcp }));
    (resolver, vips).prop_map(|(resolver, vips)| NameRules { resolver, vips })
}

proptest! {
    #[test]
    fn differences_of_names_lead_from_one_wish_to_the_next(old in name_rules(), new in name_rules()) {
        let mut table = Table::of_names(&old);
        for step in old.difference(&new) {
            table.commit(&step);
        }
        prop_assert_eq!(&table, &Table::of_names(&new));
        table.commit(&old.whole());
        prop_assert_eq!(&table, &Table::of_names(&old));
    }

    #[test]
    fn differences_lead_from_one_wish_to_the_next(old in host_rules(), new in host_rules()) {
        let mut table = Table::of(&old);
        for step in old.difference(&new, "t") {
            table.commit(&step);
        }
        prop_assert_eq!(&table, &Table::of(&new));
        // Whatever is there, the whole is built anew.
        table.commit(&old.whole("t"));
        prop_assert_eq!(&table, &Table::of(&old));
        prop_assert_eq!(old.chains().len(), table.chains.len());
    }
}
