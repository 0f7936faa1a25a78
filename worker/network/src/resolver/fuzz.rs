//! Gives the fuzz target in `tests/fuzz` access to the handling of DNS messages, without a socket.

use std::net::{IpAddr, Ipv6Addr};

use shoal_proto::model::{Id as _, NetworkId};

use super::answer::{Asker, Transport, Verdict, answer, failure, is_answer_to, relay, search_queries, search_result};
use super::zones::{LinkAlias, LocalNames, Zones};

/// Returns every response that `query` can get if an upstream server sends `upstream` or fails. The client is on a
/// network with the name `web`, which has more addresses than fit in a datagram, and has the link `db` to it.
#[must_use]
pub fn dns_responses(query: &[u8], upstream: &[u8], is_udp: bool) -> Vec<Vec<u8>> {
    let network = NetworkId::from_random(1);
    let addresses = (1..=32)
        .map(|last| IpAddr::from([10, 0, 1, last]))
        .chain([Ipv6Addr::LOCALHOST.into()])
        .collect();
    let mut zones = Zones::default();
    let names = LocalNames {
        network,
        network_name: "front".to_owned(),
        names: vec!["web".to_owned()],
        addresses,
    };
    zones.set_local("container", vec![names]);
    let links = [LinkAlias {
        network,
        alias: "db".to_owned(),
        name: "web".to_owned(),
    }];
    let transport = if is_udp { Transport::Udp } else { Transport::Tcp };
    let asker = Asker {
        networks: &[network],
        links: &links,
        task: None,
    };
    let mut verdicts = vec![answer(query, &zones, asker, transport, 1)];
    if verdicts == [Verdict::Forward] {
        verdicts.push(failure(query, transport));
        if search_queries(query, &["test".to_owned()])
            .iter()
            .any(|searched| is_answer_to(searched, upstream))
        {
            verdicts.extend(search_result(query, upstream, transport));
        }
        if is_answer_to(query, upstream) {
            verdicts.push(relay(query, upstream.to_vec(), transport));
        }
    }
    let response = |verdict| {
        if let Verdict::Answer(response) = verdict {
            Some(response)
        } else {
            None
        }
    };
    verdicts.into_iter().filter_map(response).collect()
}
