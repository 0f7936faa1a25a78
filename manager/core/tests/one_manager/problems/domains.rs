//! Which changes in DNS are announced.

use std::net::IpAddr;

use shoal_manager_core::Input;
use shoal_proto::model::{ControlRequest, Rule, Severity};
use shoal_syntax::label::{FLOATING_ADDRESSES, PROXY_NODES};

use super::causes::labelled;
use super::{Swarm, service, with_routes};
use crate::host::node;

const NODE: &[[u8; 4]] = &[[10, 0, 0, 2]];
const OUTSIDE: &[[u8; 4]] = &[[192, 0, 2, 1]];
const ELSEWHERE: &[[u8; 4]] = &[[192, 0, 2, 2]];
const NONE: &[[u8; 4]] = &[];

fn answer_next_lookup(swarm: &mut Swarm, addresses: &[[u8; 4]]) {
    for _ in 0..40 {
        if let Some(domain) = swarm.host.domain_lookups.pop() {
            let addresses = addresses.iter().copied().map(IpAddr::from).collect();
            swarm.host.input(Input::DomainsLookedUp([(domain, addresses)].into()));
            return;
        }
        swarm.wait(10);
    }
    panic!("the domain was not looked up");
}

#[test]
fn domain_address_changed_needs_a_confirmed_loss_and_is_announced_once() {
    for (answers, expected) in [
        (&[NODE, OUTSIDE, OUTSIDE, OUTSIDE][..], Some(Severity::Warning)),
        (
            &[NODE, OUTSIDE, OUTSIDE, NODE, OUTSIDE, OUTSIDE],
            Some(Severity::Warning),
        ),
        (&[OUTSIDE, NONE, NONE, NONE], Some(Severity::Critical)),
        (&[NODE, NONE, NODE, OUTSIDE, NODE], None),
        (&[OUTSIDE, ELSEWHERE, ELSEWHERE], None),
        (&[NONE, NONE, NONE], None),
    ] {
        let mut swarm = Swarm::new();
        let site = with_routes(&["http://shop.test"], service("web", 1));
        swarm.create(labelled("route.probe", "/", site));
        for addresses in answers {
            answer_next_lookup(&mut swarm, addresses);
        }
        swarm.wait(5);
        let mut records = swarm.records(true);
        records.retain(|record| record.problem.rule == Rule::DomainAddressChanged);
        let severities: Vec<Severity> = records.iter().map(|record| record.problem.severity).collect();
        assert_eq!(severities, Vec::from_iter(expected), "{answers:?}");
        for record in records {
            let earlier = IpAddr::from(answers[0][0]).to_string();
            assert!(record.problem.fix.contains(&earlier), "{record:?}");
        }
    }
}

#[test]
fn the_same_mistake_is_announced_again_long_after_its_repair() {
    let mut swarm = Swarm::new();
    let site = with_routes(&["http://shop.test"], service("web", 1));
    swarm.create(labelled("route.probe", "/", site));
    for addresses in [&[NODE, OUTSIDE, OUTSIDE][..], &[NODE; 13], &[OUTSIDE; 2]].concat() {
        answer_next_lookup(&mut swarm, addresses);
    }
    swarm.wait(5);
    let mut records = swarm.records(true);
    records.retain(|record| record.problem.rule == Rule::DomainAddressChanged);
    assert_eq!(records.len(), 2, "{records:#?}");
}

#[test]
fn a_domain_that_leads_to_a_node_which_stops_serving_routes_is_announced_once() {
    for (later_answer, expected) in [(NODE, 1), (&[[10, 0, 0, 1]], 0)] {
        let mut swarm = Swarm::new();
        let site = with_routes(&["http://shop.test"], service("web", 1));
        swarm.create(labelled("route.probe", "/", site));
        answer_next_lookup(&mut swarm, NODE);
        swarm.set_label(PROXY_NODES, "node.role==manager").unwrap();
        swarm.wait(40);
        assert_eq!(swarm.host.domain_lookups, ["shop.test"], "it is looked up early");
        for _ in 0..3 {
            answer_next_lookup(&mut swarm, later_answer);
        }
        swarm.wait(5);
        let mut records = swarm.records(true);
        records.retain(|record| record.problem.title.contains("routes are no longer served"));
        assert_eq!(records.len(), expected, "{records:#?}");
        for record in records {
            assert_eq!(record.problem.severity, Severity::Critical);
            assert!(record.problem.cause.contains("node.role==manager"), "{record:?}");
        }
    }
}

#[test]
fn a_domain_that_leads_to_a_removed_floating_address_is_announced_once() {
    const FLOATING: &[[u8; 4]] = &[[10, 0, 0, 200]];
    for (later_answer, expected) in [(FLOATING, 1), (NODE, 0)] {
        let mut swarm = Swarm::new();
        swarm.set_label(FLOATING_ADDRESSES, "10.0.0.200,10.0.0.201").unwrap();
        let site = with_routes(&["http://shop.test"], service("web", 1));
        swarm.create(labelled("route.probe", "/", site));
        answer_next_lookup(&mut swarm, FLOATING);
        swarm.set_label(FLOATING_ADDRESSES, "10.0.0.201").unwrap();
        swarm.wait(40);
        assert_eq!(swarm.host.domain_lookups, ["shop.test"], "it is looked up early");
        for _ in 0..3 {
            answer_next_lookup(&mut swarm, later_answer);
        }
        swarm.wait(5);
        let mut records = swarm.records(true);
        records.retain(|record| record.problem.rule == Rule::DomainAddressChanged);
        assert_eq!(records.len(), expected, "{records:#?}");
        for record in records {
            assert_eq!(record.problem.severity, Severity::Critical);
            assert!(
                record.problem.fix.contains("--floating-address-add 10.0.0.200`"),
                "{record:?}"
            );
        }
    }
}

#[test]
fn the_fix_gives_a_node_the_label_that_the_proxies_need() {
    let mut swarm = Swarm::new();
    let site = with_routes(&["http://shop.test"], service("web", 1));
    swarm.create(labelled("route.probe", "/", site));
    let manager = swarm.host.plane.tables().node(node()).unwrap();
    let mut spec = manager.spec.clone();
    spec.labels.insert("edge".to_owned(), "yes".to_owned());
    let version = manager.meta.version;
    swarm.send(ControlRequest::UpdateNode {
        node: node(),
        version,
        spec,
    });
    answer_next_lookup(&mut swarm, NODE);
    swarm.set_label(PROXY_NODES, "node.labels.edge==yes").unwrap();
    answer_next_lookup(&mut swarm, NODE);
    swarm.wait(5);
    let mut records = swarm.records(true);
    records.retain(|record| record.problem.rule == Rule::DomainAddressChanged);
    let command = records[0].problem.fix.split('`').nth(1).unwrap();
    assert!(
        command.starts_with("shoal node update --label-add edge=yes "),
        "{command}"
    );
}

#[test]
fn a_domain_without_a_probe_is_not_looked_up() {
    let mut swarm = Swarm::new();
    swarm.create(with_routes(&["http://shop.test"], service("web", 1)));
    swarm.wait(400);
    assert!(swarm.host.domain_lookups.is_empty());
}
