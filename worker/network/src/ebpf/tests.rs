//! Plans never show half a set, layouts come back as they were put, and the object is what the source gives.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use proptest::prelude::*;
use shoal_proto::model::{Id, NetworkId, PortProtocol};
use zerocopy::{FromZeros, IntoBytes, transmute};

use super::kernel::OBJECT;
use super::layout::{self, Address, Slot, SlotKey};
use super::mesh::OBJECT as MESH;
use super::mesh_tables::{OwnClients, PortKind, flow_of};
use super::sets::{SetChange, SetEntry};
use super::tables::ServiceEntry;
use super::{Answerers, MeshPort, NetworkNumber, PortSays, Space, TableChange, TablePlan, Tunnel, VipTables};
use crate::firewall::{IpFamily, ResolverPorts};

/// The maps as the kernel keeps them.
#[derive(Debug, Default)]
struct Maps {
    services: BTreeMap<Address, layout::Service>,
    slots: BTreeMap<SlotKey, Slot>,
}

impl Maps {
    fn change(&mut self, change: &SetChange<IpAddr, NetworkNumber>) {
        match change {
            SetChange::Slot { key, task } => {
                let slot = Slot { key: *key, task: (*task).into() };
                assert!(self.slots.insert(*key, slot).is_none(), "{change}: a reader may be there");
            }
            SetChange::SlotRemoved(key) => assert!(self.slots.remove(key).is_some(), "{change}"),
            SetChange::Led { key, entry } => {
                self.services.insert(Address::from(*key), entry.value(*key));
            }
            SetChange::Forgotten { key } => {
                assert!(self.services.remove(&Address::from(*key)).is_some(), "{change}");
            }
        }
    }

    /// What a reader finds under an address.
    fn read(&self, address: IpAddr) -> Option<(NetworkNumber, Vec<IpAddr>)> {
        let entry = ServiceEntry::of_value(*self.services.get(&Address::from(address))?);
        let task = |index| {
            let key = SlotKey { set: entry.set, index };
            let value = self.slots.get(&key).unwrap_or_else(|| panic!("{address}: {key:?} is not there"));
            assert_eq!(value.key, key);
            value.task.ip()
        };
        Some((entry.says, (0..entry.count).map(task).collect()))
    }

    fn found(&self) -> VipTables {
        let services = self.services.iter().map(|(key, value)| (key.ip(), ServiceEntry::of_value(*value)));
        let slots = self.slots.iter().map(|(key, value)| (*key, value.task.ip()));
        VipTables::found(services.collect(), slots.collect())
    }
}

fn answerers() -> impl Strategy<Value = Answerers> {
    let v4 = |third: u8| (1..6u8).prop_map(move |last| IpAddr::from([10, 0, third, last]));
    let v6 = (1..3u16).prop_map(|last| IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, last]));
    let network = (1..3u128).prop_map(|number| NetworkNumber::of(NetworkId::from_random(number)));
    let tasks = proptest::collection::vec(v4(2), 0..4);
    proptest::collection::btree_map(prop_oneof![v4(1), v6], (network, tasks), 0..6)
}

proptest! {
    #[test]
    fn every_moment_shows_the_old_set_or_the_new(wishes in proptest::collection::vec(answerers(), 1..5), cut in 0..20usize) {
        let (mut maps, mut told, mut old) = (Maps::default(), VipTables::default(), Answerers::new());
        for wish in wishes {
            let (plan, newer) = told.difference(&wish);
            for change in &plan {
                maps.change(change);
                for address in old.keys().chain(wish.keys()) {
                    let seen = maps.read(*address);
                    prop_assert!(seen.as_ref() == old.get(address) || seen.as_ref() == wish.get(address), "{plan:?}");
                }
            }
            prop_assert_eq!(&newer.sets(), &wish);
            prop_assert_eq!(&maps.found().sets(), &wish);
            prop_assert!(maps.found().difference(&wish).0.is_empty());
            prop_assert!(newer.difference(&wish).0.is_empty());
            (told, old) = (newer, wish);
        }
        // A plan that was cut off is finished by the next, from what is found.
        let wish = Answerers::from([([10, 0, 1, 1].into(), (NetworkNumber::of(NetworkId::from_random(1)), vec![[10, 0, 2, 9].into()]))]);
        for change in told.difference(&wish).0.iter().take(cut) {
            maps.change(change);
        }
        let (plan, newer) = maps.found().difference(&wish);
        plan.iter().for_each(|change| maps.change(change));
        prop_assert_eq!(maps.found().sets(), newer.sets());
        prop_assert_eq!(maps.slots.len(), 1);
        prop_assert_eq!(maps.read([10, 0, 1, 1].into()), wish.get(&IpAddr::from([10, 0, 1, 1])).cloned());
    }
}

#[test]
fn a_space_is_laid_out_as_the_programs_read_it() {
    let networks: Vec<NetworkNumber> =
        (1..=16).map(|number| NetworkNumber::of(NetworkId::from_random(number))).collect();
    let space = Space { resolver: Some(ResolverPorts { udp: 0x1234, tcp: 0x5678 }), networks };
    let value = space.value();
    assert_eq!(value.as_bytes()[..8], [0x12, 0x34, 0x56, 0x78, 16, 0, 0, 0]);
    assert_eq!(value.as_bytes().len(), 504);
    assert_eq!(Space::of(value), space);
    assert_eq!(Space::of(layout::Space::new_zeroed()), Space::default());
}

#[test]
fn plans_print_one_change_a_line() {
    let plan = TablePlan { changes: vec![TableChange::SpaceRemoved { cookie: 7 }] };
    assert_eq!(plan.to_string(), "forget namespace 7\n");
}

/// The sections of a 64-bit little-endian ELF object by name, without DWARF. The loader does not read DWARF, and it holds the
/// compiler's vendor and patch version, which differ between distributions.
fn sections(object: &[u8]) -> BTreeMap<&str, &[u8]> {
    let number = |at: usize, bytes: usize| {
        object[at..at + bytes].iter().rev().fold(0, |sum, byte| sum << 8 | usize::from(*byte))
    };
    let header = |index: usize| number(0x28, 8) + index * number(0x3a, 2);
    let content = |index: usize| &object[number(header(index) + 0x18, 8)..][..number(header(index) + 0x20, 8)];
    let names = content(number(0x3e, 2));
    let name = |index| CStr::from_bytes_until_nul(&names[number(header(index), 4)..]).unwrap().to_str().unwrap();
    (1..number(0x3c, 2))
        .filter(|index| !name(*index).contains(".debug_"))
        .map(|index| (name(index), content(index)))
        .collect()
}

#[test]
fn the_committed_objects_match_their_sources() {
    let scratch = tempfile::tempdir().unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/ebpf/program/build.sh");
    let built = Command::new(script).arg(scratch.path()).status().unwrap();
    assert!(built.success(), "build.sh failed; it needs the package clang-14");
    for (name, committed) in [("vip", OBJECT), ("mesh", MESH)] {
        let built = std::fs::read(scratch.path().join(format!("{name}.bpf.o"))).unwrap();
        let committed = sections(committed);
        assert!(committed.contains_key("classifier") && committed.contains_key(".BTF"), "{:?}", committed.keys());
        assert!(sections(&built) == committed, "{name}.bpf.o does not match {name}.bpf.c: run build.sh");
    }
}

#[test]
fn a_published_port_comes_back_as_it_was_put() {
    let port = MeshPort::new((IpFamily::V6, (PortProtocol::Udp, 0x1f90))).unwrap();
    assert_eq!(port.key().port.as_bytes(), [0x1f, 0x90, 17, 1]);
    assert_eq!(MeshPort::of(port.key()), Some(port));
    let at_one = MeshPort { address: "fd00::7".parse().ok(), ..port };
    assert_eq!(MeshPort::of(at_one.key()), Some(at_one));
    assert_eq!(MeshPort::new((IpFamily::V4, (PortProtocol::Sctp, 1))), None);
    let entry = SetEntry { says: PortSays { target: 80, link: 7 }, set: 3, count: 2 };
    let value = entry.value(port);
    assert_eq!(value.as_bytes()[8..16], [0x1f, 0x90, 17, 1, 0, 80, 0, 0]);
    assert_eq!(SetEntry::<PortSays>::of_value(value), entry);
}

#[test]
fn both_directions_of_a_connection_find_each_other_and_age_alike() {
    let ends = [("192.0.2.7", 4000), ("198.51.100.1", 8080), ("10.0.0.5", 80)];
    let [client, host, task] = ends.map(|(address, port)| (address.parse::<IpAddr>().unwrap(), port));
    let hour = Duration::from_secs(3600);
    let flow = |protocol, state| flow_of(client, host, task, (protocol, state, hour));
    let [there, back] = flow(6, 1);
    assert_eq!((there.turned(), back.turned()), (back.tuple, there.tuple));
    assert_eq!((there.task(), back.task()), (task.0, task.0));
    // TCP that was answered, that was not, that one side has ended; datagrams: by the second after their limit.
    for (protocol, state, limit) in [(6, 1, 5 * 86_400), (6, 0, 90), (6, 3, 120), (17, 0, 300)] {
        let [flow, _] = flow(protocol, state);
        let at = |seconds| hour + Duration::from_secs(seconds);
        let is_idle = |seconds| flow.is_idle(None, at(seconds), Duration::from_secs(90));
        assert_eq!([is_idle(limit), is_idle(limit + 1)], [false, true], "{protocol} {state}");
    }
}

#[test]
fn a_connection_is_idle_as_a_whole() {
    let ends = [("192.0.2.7", 4000), ("198.51.100.1", 8080), ("10.0.0.5", 80)];
    let [client, host, task] = ends.map(|(address, port)| (address.parse::<IpAddr>().unwrap(), port));
    let seconds = Duration::from_secs;
    let [there, _] = flow_of(client, host, task, (6, 0, seconds(1000)));
    let is_idle = |state, used, now| {
        let [_, back] = flow_of(client, host, task, (6, state, seconds(used)));
        there.is_idle(Some(&back), seconds(now), seconds(90))
    };
    // The other side has sent more than its first packet, and no more than that, and lately, and its last.
    assert_eq!([is_idle(1, 1000, 2000), is_idle(0, 1000, 2000)], [false, true]);
    assert_eq!([is_idle(0, 1950, 2000), is_idle(3, 1000, 2000)], [false, true]);
}

#[test]
fn both_directions_of_a_connection_by_another_host_find_each_other() {
    let ends = [("192.0.2.7", 4000), ("198.51.100.1", 8080), ("10.0.0.5", 80)];
    let [client, host, task] = ends.map(|(address, port)| (address.parse::<IpAddr>().unwrap(), port));
    let [mut there, mut back] = flow_of(client, task, task, (6, 1, Duration::ZERO));
    // The raw offsets are those of `mesh_maps.h`, so this also checks the order of the fields.
    // The task sees port 4001, and answers the host with this MAC.
    there.tuple.as_mut_bytes()[38..40].copy_from_slice(&[1, 9]);
    there.value.as_mut_bytes()[44..46].copy_from_slice(&4001u16.to_be_bytes());
    back.tuple.as_mut_bytes()[34..36].copy_from_slice(&4001u16.to_be_bytes());
    back.value.as_mut_bytes()[44..46].copy_from_slice(&4000u16.to_be_bytes());
    back.value.as_mut_bytes()[24..40].copy_from_slice(&[2, 0x42, 10, 255, 1, 9, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    (there.value.as_mut_bytes()[47], back.value.as_mut_bytes()[47]) = (1, 1);
    assert_eq!((there.turned(), back.turned()), (back.tuple, there.tuple));
    assert_eq!((there.task(), back.task()), (task.0, task.0));
    // A client of this host that is kept apart from it.
    let [mut there, mut back] = flow_of(client, host, task, (6, 1, Duration::ZERO));
    there.value.as_mut_bytes()[47] = 2;
    back.tuple.as_mut_bytes()[38..40].copy_from_slice(&[0xff; 2]);
    assert_eq!((there.turned(), back.turned()), (back.tuple, there.tuple));
}

#[test]
fn a_tunnel_is_found_by_its_bridge_and_by_its_number() {
    let kind = PortKind::MeshTunnel(OwnClients::ByPrograms);
    let tunnel = Tunnel { link: 9, vni: 0x123456, host: Some([192, 0, 2, 1].into()), port: 4789, kind };
    let value = [7, 0, 0, 0, 9, 0, 0, 0, 0x12, 0x34, 0x56, 0, 192, 0, 2, 1, 0x12, 0xb5, 2, 0];
    let by_number = [0, 0, 0, 0, 0x12, 0x34, 0x56, 0];
    let entries: [([u8; 8], [u8; 20]); 2] = tunnel.entries(7).map(|(key, value)| (transmute!(key), transmute!(value)));
    assert_eq!(entries, [([7, 0, 0, 0, 0, 0, 0, 0], value), (by_number, value)]);
}
