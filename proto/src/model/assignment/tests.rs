//! Tests of computing, merging and applying assignment diffs.

use super::*;
use crate::model::{Id, PortProtocol, PublishMode};
use proptest::prelude::*;

fn set(members: &[(u8, u8)]) -> AssignmentSet {
    let mut set = AssignmentSet::default();
    for (key, value) in members {
        let peer = PeerEndpoints {
            host: IpAddr::from([10, 0, 0, *value]),
            addresses: Vec::new(),
            node_address: None,
            tunnel_keys: vec![TunnelKey([*value; 32])],
            keeps_tunnel: false,
            standalone_names: [(IpAddr::from([10, 1, 0, *value]), vec!["a".to_owned()])].into(),
        };
        let key = (NetworkId::from_random(u128::from(*key)), NodeId::from_random(1));
        set.peers.insert(key, Arc::new(peer));
    }
    set
}

#[test]
fn omitted_ports_are_inherited_when_a_diff_is_applied_or_merged() {
    let id = ServiceId::from_random(1);
    let diff = |base, name: &str, ports: &[PortConfig]| {
        let service = ServiceEndpoints {
            name: name.to_owned(),
            ports: ports.to_vec(),
            backends: BTreeMap::new(),
        };
        let services = [(id, Some(Arc::new(service)))].into();
        AssignmentDiff {
            base: Revision(base),
            result: Revision(base + 1),
            services,
            ..AssignmentDiff::default()
        }
    };
    let ports = [PortConfig {
        name: String::new(),
        protocol: PortProtocol::Udp,
        target_port: 53,
        published_port: 53,
        mode: PublishMode::Ingress,
        host_address: None,
    }];
    let mut set = AssignmentSet::default();
    set.apply(diff(0, "first", &ports));
    set.apply(diff(1, "second", &[]));
    assert_eq!(
        (set.services[&id].name.as_str(), &set.services[&id].ports[..]),
        ("second", &ports[..])
    );
    let mut merged = diff(0, "first", &ports);
    merged.extend(diff(1, "second", &[]));
    assert_eq!(merged.services[&id].as_ref(), Some(&set.services[&id]));
}

proptest! {
    #[test]
    fn applying_a_diff_yields_the_new_set(old: Vec<(u8, u8)>, new: Vec<(u8, u8)>) {
        let mut old = set(&old);
        let new = set(&new);
        let diff = old.difference(&new, Revision(3));
        let bytes = crate::codec::encode(&diff).unwrap();
        old.apply(crate::codec::decode(&bytes).unwrap());
        prop_assert_eq!(old, new);
    }

    #[test]
    fn merged_diff_equals_two_diffs(sets: [Vec<(u8, u8)>; 3]) {
        let [mut old, middle, new] = sets.map(|members| set(&members));
        let mut diff = old.difference(&middle, Revision(3));
        diff.extend(middle.difference(&new, Revision(4)));
        prop_assert_eq!((diff.base, diff.result), (Revision(3), Revision(5)));
        old.apply(diff);
        prop_assert_eq!(old, new);
    }
}

#[test]
fn the_digest_of_a_peer_is_that_of_earlier_releases() {
    #[derive(Hash)]
    struct Earlier(
        IpAddr,
        Vec<IpAddr>,
        Option<IpAddr>,
        Vec<TunnelKey>,
        BTreeMap<IpAddr, Vec<String>>,
    );

    let set = set(&[(1, 2)]);
    let (_, peer) = set.peers.iter().next().unwrap();
    let peer = PeerEndpoints {
        keeps_tunnel: true,
        ..PeerEndpoints::clone(peer)
    };
    let mut digests = [EndpointDigest::default(); 2];
    peer.hash(&mut digests[0]);
    Earlier(
        peer.host,
        peer.addresses,
        peer.node_address,
        peer.tunnel_keys,
        peer.standalone_names,
    )
    .hash(&mut digests[1]);
    assert_eq!(digests[0].finish(), digests[1].finish());
}
