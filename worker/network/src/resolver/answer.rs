//! Turns a DNS query into a response or a decision to forward it. It does no I/O, and either answers or drops any
//! input.

use std::net::IpAddr;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, PTR};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use shoal_proto::model::NetworkId;

use super::limits::{ANSWER_BYTES, DATAGRAM_BYTES, MESSAGE_BYTES, TTL_TASK};
use super::zones::{AskingTask, Found, LinkAlias, Zones};

/// The size of the DNS header, which precedes the question.
pub(super) const HEADER: usize = 12;

/// The outcome of handling a query.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Send this encoded response.
    Answer(Vec<u8>),
    /// Forward the query to an upstream server.
    Forward,
    /// The message is not a valid query.
    Drop,
}

/// The transport on which a query arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// The container that sends a query.
#[derive(Debug, Clone, Copy)]
pub(super) struct Asker<'a> {
    pub(super) networks: &'a [NetworkId],
    pub(super) links: &'a [LinkAlias],
    pub(super) task: Option<&'a AskingTask>,
}

/// Answers a query. `shift` rotates the addresses, so that clients that use the first one spread over all of them.
pub(super) fn answer(query: &[u8], zones: &Zones, asker: Asker<'_>, transport: Transport, shift: usize) -> Verdict {
    let Ok(message) = Message::from_vec(query) else {
        return Verdict::Drop;
    };
    if message.metadata.message_type != MessageType::Query {
        return Verdict::Drop;
    }
    let reply = Reply {
        message: &message,
        transport,
    };
    let [question] = message.queries.as_slice() else {
        return reply.error_response(ResponseCode::FormErr);
    };
    if message.metadata.op_code != OpCode::Query {
        return reply.error_response(ResponseCode::NotImp);
    }
    if question.query_class() != DNSClass::IN {
        return Verdict::Forward;
    }
    if question.query_type() == RecordType::PTR {
        return match reverse_name(zones, asker, question) {
            Some(name) => reply.records(question, TTL_TASK, vec![RData::PTR(PTR(name))]),
            None => Verdict::Forward,
        };
    }
    let name = question.name().to_ascii();
    if let Some(found) = find(zones, asker, &name, question.query_type()) {
        return reply.addresses(question, found, shift);
    }
    // Until the records arrive from the managers or from disk, an unknown name may still belong to a service. SERVFAIL
    // makes the client try again, whereas an upstream server would deny that the name exists.
    if zones.any_pending(asker.networks) && may_be_service(&name) {
        return reply.error_response(ResponseCode::ServFail);
    }
    Verdict::Forward
}

/// Looks a name up among the task's own names, the container's links, the networks' names and the tasks' host names, in
/// that order.
fn find<'a>(zones: &'a Zones, asker: Asker<'_>, name: &str, wanted: RecordType) -> Option<Found<'a>> {
    if let Some(task) = asker.task
        && let Some(found) = zones.find_own(asker.networks, task, name)
    {
        return Some(found);
    }
    let mut records = zones
        .find_linked(asker.links, name)
        .or_else(|| zones.find(asker.networks, name));
    // A task's host name may also be a real domain, so only its address records are answered here.
    if records.is_none() && wanted.is_ip_addr() {
        records = zones.find_host(asker.networks, name);
    }
    records.map(|records| Found::records_only(Some(records)))
}

/// Returns the name of the container or service whose address a PTR question asks for.
fn reverse_name(zones: &Zones, asker: Asker<'_>, question: &Query) -> Option<Name> {
    let address = address_of(question.name())?;
    let name = zones.reverse(asker.networks, address)?;
    Name::from_ascii(name).ok()
}

fn may_be_service(name: &str) -> bool {
    let is_single_label = !name.trim_end_matches('.').contains('.');
    is_single_label || name.to_ascii_lowercase().starts_with("tasks.")
}

/// Returns whether an upstream response is NXDOMAIN.
pub(super) fn is_nxdomain(answer: &[u8]) -> bool {
    const NAME_ERROR: u8 = 3;
    code(answer) == Some(NAME_ERROR)
}

/// Returns whether an upstream response is SERVFAIL, NOTIMP or REFUSED, in which case the next server is tried.
pub(super) fn is_server_failure(answer: &[u8]) -> bool {
    const SERVER_FAILURE: u8 = 2;
    const NOT_IMPLEMENTED: u8 = 4;
    const REFUSED: u8 = 5;
    matches!(code(answer), Some(SERVER_FAILURE | NOT_IMPLEMENTED | REFUSED))
}

/// RFC 1035, section 4.1.1: RCODE.
fn code(answer: &[u8]) -> Option<u8> {
    answer.get(3).map(|flags| flags & 0x0f)
}

/// Builds the SERVFAIL response for a query that no upstream server answered.
pub(super) fn failure(query: &[u8], transport: Transport) -> Verdict {
    let Ok(message) = Message::from_vec(query) else {
        return Verdict::Drop;
    };
    let reply = Reply {
        message: &message,
        transport,
    };
    reply.error_response(ResponseCode::ServFail)
}

/// Returns whether a response matches the query's ID and question. Its records are not parsed: they may be cut off, and
/// are left for the client to validate.
pub(super) fn is_answer_to(query: &[u8], answer: &[u8]) -> bool {
    const RESPONSE: u8 = 0x80;
    let Some((header, body)) = answer.split_first_chunk::<HEADER>() else {
        return false;
    };
    let repeats = |question: &[u8]| {
        body.get(..question.len())
            .is_some_and(|repeated| repeated.eq_ignore_ascii_case(question))
    };
    // The header has the ID in bytes 0 and 1, flags in bytes 2 and 3, and the number of questions in bytes 4 and 5.
    let has_no_question = header[4..6] == [0, 0];
    let has_same_id = query.starts_with(&header[..2]);
    let is_response = header[2] & RESPONSE != 0;
    let fits_question = has_no_question || question_of(query).is_some_and(repeats);
    has_same_id && is_response && fits_question
}

/// The bytes of a message's first question: its name, type and class.
fn question_of(message: &[u8]) -> Option<&[u8]> {
    let mut end = HEADER;
    // Skip the labels of the name. Each starts with its length.
    while *message.get(end)? != 0 {
        end += 1 + usize::from(message[end]);
    }
    // The name ends with a zero byte. The type and the class follow, with two bytes each.
    message.get(HEADER..end + 5)
}

/// Passes an upstream response on, truncated if it is too large for the client.
pub(super) fn relay(query: &[u8], response: Vec<u8>, transport: Transport) -> Verdict {
    let Ok(message) = Message::from_vec(query) else {
        return Verdict::Drop;
    };
    if transport == Transport::Tcp || response.len() <= usize::from(message.max_payload()).max(ANSWER_BYTES) {
        return Verdict::Answer(response);
    }
    let reply = Reply {
        message: &message,
        transport,
    };
    let Ok(response) = Message::from_vec(&response) else {
        return reply.error_response(ResponseCode::ServFail);
    };
    let mut answer = reply.begin();
    answer.metadata.response_code = response.metadata.response_code;
    answer.metadata.truncation = response.metadata.truncation;
    answer.add_answers(response.answers);
    reply.finish(answer)
}

/// If `query` asks for the address of a name without a dot, returns the same query in each of the search domains.
pub(super) fn search_queries(query: &[u8], domains: &[String]) -> Vec<Vec<u8>> {
    domains
        .iter()
        .filter_map(|domain| query_in_domain(query, domain))
        .collect()
}

fn query_in_domain(query: &[u8], domain: &str) -> Option<Vec<u8>> {
    let mut message = Message::from_vec(query).ok()?;
    let question = message.queries.first_mut()?;
    if question.name().num_labels() != 1 || !question.query_type().is_ip_addr() {
        return None;
    }
    let domain = Name::from_ascii(domain).ok()?;
    let full_name = question.name().clone().append_domain(&domain).ok()?;
    question.set_name(full_name);
    message.to_vec().ok()
}

/// Answers `query` with the response to one of its [`search_queries`], as an alias. `None` if that name does not exist.
pub(super) fn search_result(query: &[u8], response: &[u8], transport: Transport) -> Option<Verdict> {
    let message = Message::from_vec(query).ok()?;
    let response = Message::from_vec(response).ok()?;
    if response.metadata.response_code != ResponseCode::NoError {
        return None;
    }
    let short = message.queries.first()?.name().clone();
    let full = response.queries.first()?.name().clone();
    let reply = Reply {
        message: &message,
        transport,
    };
    let mut answer = reply.begin();
    answer.metadata.truncation = response.metadata.truncation;
    answer.add_answer(Record::from_rdata(short, TTL_TASK, RData::CNAME(CNAME(full))));
    answer.add_answers(response.answers);
    Some(reply.finish(answer))
}

/// A builder for the response to one query.
struct Reply<'a> {
    message: &'a Message,
    transport: Transport,
}

impl Reply<'_> {
    fn error_response(&self, code: ResponseCode) -> Verdict {
        let mut answer = self.begin();
        answer.metadata.response_code = code;
        self.finish(answer)
    }

    /// Answers with the addresses of the wanted type, rotated by `shift`. The asking task's own address comes first.
    fn addresses(&self, question: &Query, found: Found<'_>, shift: usize) -> Verdict {
        let wanted = question.query_type();
        let addresses = found.records.into_iter().flat_map(|records| &records.addresses);
        let mut data: Vec<RData> = addresses.filter_map(|address| record_data(*address, wanted)).collect();
        if !data.is_empty() {
            let offset = shift % data.len();
            data.rotate_left(offset);
        }
        data.extend(found.unready.iter().filter_map(|address| record_data(*address, wanted)));
        let mut ttl = found.records.map_or(TTL_TASK, |records| records.ttl);
        if let Some(own) = found.own.and_then(|address| record_data(address, wanted)) {
            data.retain(|other| *other != own);
            data.insert(0, own);
            ttl = TTL_TASK;
        }
        self.records(question, ttl, data)
    }

    /// Builds an authoritative response. Empty `data` means that the name exists but has no records of this type.
    fn records(&self, question: &Query, ttl: u32, data: Vec<RData>) -> Verdict {
        let mut answer = self.begin();
        answer.metadata.authoritative = true;
        answer.add_answers(
            data.into_iter()
                .map(|data| Record::from_rdata(question.name().clone(), ttl, data)),
        );
        self.finish(answer)
    }

    fn begin(&self) -> Message {
        let request = &self.message.metadata;
        let mut answer = Message::response(request.id, request.op_code);
        answer.metadata.recursion_desired = request.recursion_desired;
        answer.metadata.recursion_available = true;
        answer.add_queries(self.message.queries.iter().cloned());
        if self.message.edns.is_some() {
            let mut edns = Edns::new();
            edns.set_max_payload(u16::try_from(DATAGRAM_BYTES).unwrap_or(u16::MAX));
            answer.set_edns(edns);
        }
        answer
    }

    /// Encodes the response with as many records as fit. If any is left out, the response is marked as truncated so
    /// that the client can retry over TCP. It still has records, because older versions of musl use it without
    /// retrying.
    fn finish(&self, mut answer: Message) -> Verdict {
        let limit = match self.transport {
            Transport::Tcp => MESSAGE_BYTES,
            Transport::Udp if self.message.edns.is_some() => {
                usize::from(self.message.max_payload()).clamp(ANSWER_BYTES, DATAGRAM_BYTES)
            }
            Transport::Udp => ANSWER_BYTES,
        };
        let records = std::mem::take(&mut answer.answers);
        let was_truncated = answer.metadata.truncation;
        let mut encode = |count: usize| {
            answer.answers = records[..count].to_vec();
            answer.metadata.truncation = was_truncated || count < records.len();
            answer.to_vec().ok().filter(|bytes| bytes.len() <= limit)
        };
        // An A record with a compressed name takes 16 bytes, and no record of interest takes fewer.
        let most = records.len().min(limit / 16);
        if let Some(bytes) = encode(most) {
            return Verdict::Answer(bytes);
        }
        // Not all of them fit. Find the largest number that does by binary search.
        // The candidates start at 1, so the number of candidates that fit is also the largest of them.
        let counts: Vec<usize> = (1..most).collect();
        let fitting = counts.partition_point(|count| encode(*count).is_some());
        encode(fitting).map_or(Verdict::Drop, Verdict::Answer)
    }
}

fn record_data(address: IpAddr, wanted: RecordType) -> Option<RData> {
    match (address, wanted) {
        (IpAddr::V4(address), RecordType::A | RecordType::ANY) => Some(RData::A(A(address))),
        (IpAddr::V6(address), RecordType::AAAA | RecordType::ANY) => Some(RData::AAAA(AAAA(address))),
        _ => None,
    }
}

/// Parses the address from a reverse lookup name.
fn address_of(name: &Name) -> Option<IpAddr> {
    let net = name.parse_arpa_name().ok()?;
    (net.prefix_len() == net.max_prefix_len()).then(|| net.addr())
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::super::zones::tests::{network, service, zones, zones_of};
    use super::*;

    pub(crate) fn query(name: &str, kind: RecordType) -> Vec<u8> {
        let mut message = Message::query();
        message.metadata.id = 7;
        message.metadata.recursion_desired = true;
        message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
        message.to_vec().unwrap()
    }

    fn on(networks: &[NetworkId]) -> Asker<'_> {
        Asker {
            networks,
            links: &[],
            task: None,
        }
    }

    fn resolve(name: &str, kind: RecordType) -> String {
        match answer(&query(name, kind), &zones(), on(&[network(1)]), Transport::Udp, 0) {
            Verdict::Answer(bytes) => {
                let message = Message::from_vec(&bytes).unwrap();
                assert_eq!(message.metadata.id, 7);
                assert!(is_answer_to(&query(name, kind), &bytes));
                let records: Vec<String> = message.answers.iter().map(|record| record.data.to_string()).collect();
                format!("{} {}", message.metadata.response_code, records.join(" "))
            }
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn queries_are_answered_or_forwarded() {
        assert_eq!(resolve("web.", RecordType::A), "No Error 10.0.1.2");
        assert_eq!(resolve("web.", RecordType::AAAA), "No Error ");
        assert_eq!(resolve("tasks.web.", RecordType::A), "No Error 10.0.1.3 10.0.1.4");
        assert_eq!(
            resolve("2.1.0.10.in-addr.arpa.", RecordType::PTR),
            "No Error Web.front."
        );
        assert_eq!(
            resolve("web.back.", RecordType::AAAA),
            "Forward",
            "it is on another network"
        );
        assert_eq!(resolve("example.org.", RecordType::A), "Forward");
        assert_eq!(resolve("9.1.0.10.in-addr.arpa.", RecordType::PTR), "Forward");
        assert_eq!(resolve("nobody.", RecordType::A), "Forward");
    }

    #[test]
    fn names_get_servfail_until_the_zones_are_known() {
        let mut zones = Zones::default();
        zones.set_swarm(None);
        let code = |name: &str| match answer(
            &query(name, RecordType::A),
            &zones,
            on(&[network(1)]),
            Transport::Udp,
            0,
        ) {
            Verdict::Answer(bytes) => Some(Message::from_vec(&bytes).unwrap().metadata.response_code),
            _ => None,
        };
        assert_eq!(code("web."), Some(ResponseCode::ServFail));
        assert_eq!(code("tasks.web."), Some(ResponseCode::ServFail));
        assert!(may_be_service("Tasks.Web."));
        assert_eq!(code("example.org."), None);
    }

    fn decoded(verdict: Verdict) -> Message {
        let Verdict::Answer(bytes) = verdict else {
            panic!("expected an answer, got {verdict:?}")
        };
        Message::from_vec(&bytes).unwrap()
    }

    #[test]
    fn a_response_has_as_many_addresses_as_fit() {
        let tasks: Vec<[u8; 4]> = (1..=34).map(|last| [10, 0, 1, last]).collect();
        let (zones, request) = (
            zones_of(service("web", None, &tasks)),
            query("tasks.web.", RecordType::A),
        );
        let over = |transport| decoded(answer(&request, &zones, on(&[network(1)]), transport, 0));
        let summary = |message: Message| (message.answers.len(), message.metadata.truncation);
        assert_eq!(summary(over(Transport::Udp)), (30, true));
        assert_eq!(summary(over(Transport::Tcp)), (34, false));
        let whole = over(Transport::Tcp).to_vec().unwrap();
        assert!(is_answer_to(&request, &whole[..100]), "a server may cut a record off");
        assert!(!is_answer_to(&query("tasks.wet.", RecordType::A), &whole));
        assert_eq!(summary(decoded(relay(&request, whole, Transport::Udp))), (30, true));
    }

    #[test]
    fn a_shortened_upstream_response_stays_truncated() {
        let request = query("example.org.", RecordType::A);
        let record = Record::from_rdata(Name::root(), 60, RData::A(A::new(192, 0, 2, 1)));
        let mut response = Message::response(0, OpCode::Query);
        response.metadata.truncation = true;
        response.add_answer(record.clone());
        response.additionals = vec![record; 60];
        let relayed = decoded(relay(&request, response.to_vec().unwrap(), Transport::Udp));
        assert!(relayed.additionals.is_empty());
        assert_eq!(relayed.answers.len(), 1);
        assert!(relayed.metadata.truncation);
    }

    #[test]
    fn only_addresses_of_names_without_a_dot_are_searched_for() {
        let domains = ["a.test".to_owned(), "b.test.".to_owned()];
        let searched = |name, kind| search_queries(&query(name, kind), &domains);
        assert_eq!(
            searched("db.", RecordType::A),
            ["db.a.test.", "db.b.test."].map(|name| query(name, RecordType::A))
        );
        assert!(searched("db.example.", RecordType::A).is_empty() && searched("com.", RecordType::NS).is_empty());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..600), cut in any::<prop::sample::Index>()) {
            let zones = zones();
            for transport in [Transport::Udp, Transport::Tcp] {
                answer(&bytes, &zones, on(&[network(1)]), transport, 1);
                let mut real = query("tasks.web.", RecordType::A);
                let index = cut.index(real.len());
                real[index] ^= bytes.first().copied().unwrap_or(1);
                if let Verdict::Answer(response) = answer(&real, &zones, on(&[network(1)]), transport, 1) {
                    prop_assert!(response.len() <= MESSAGE_BYTES);
                }
                real.truncate(index);
                answer(&real, &zones, on(&[network(1)]), transport, 1);
                is_answer_to(&real, &bytes);
                is_nxdomain(&bytes);
            }
        }
    }
}
