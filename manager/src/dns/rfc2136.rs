//! Changes records by dynamic DNS updates (RFC 2136), signed with TSIG (RFC 8945). The server applies each update
//! atomically.

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode, UpdateMessage};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType, TSigner};
use shoal_manager_core::routes::UpdateServer;
use time::OffsetDateTime;
use tokio::net::lookup_host;

use super::lookup::{Servers, absolute, exchange_over_tcp};
use super::{Change, Outcome};
use crate::limits::{DNS_RECORD_TTL, TSIG_CLOCK_SKEW};

pub(super) async fn apply(server: &UpdateServer, name: &str, change: Change<'_>) -> Outcome<()> {
    let servers = Servers(lookup_host(&server.address).await?.collect());
    let name = absolute(name)?;
    let zone = servers.zone(&name).await?;
    let mut request = update(zone, &name, change)?;
    let algorithm = TsigAlgorithm::from_name(Name::from_ascii(&server.algorithm)?);
    let key_name = Name::from_ascii(&server.key_name)?;
    let signer = TSigner::new(server.key.reveal().to_vec(), algorithm, key_name, TSIG_CLOCK_SKEW)?;
    let unix_time = OffsetDateTime::now_utc().unix_timestamp().try_into()?;
    let verifier = request.finalize(&signer, unix_time)?;
    let response = exchange_over_tcp(&servers.0, &request.to_vec()?).await?;
    match Message::from_vec(&response)?.response_code {
        ResponseCode::NoError => verifier.ok_or("the update was not signed")?.verify(&response)?,
        ResponseCode::YXRRSet => return Err("the name is a CNAME: remove that record, or use its target".into()),
        code => {
            let fix = "check the TSIG key, the records that it may update, and the leader's clock";
            return Err(format!("{} responded \"{code}\": {fix}", server.address).into());
        }
    };
    Ok(())
}

/// Builds the unsigned update (RFC 2136, 2.4 and 2.5). A record's class selects the operation: in an update, `NONE`
/// deletes that one record and `ANY` deletes all records of its type. In a prerequisite, `NONE` requires that the name
/// has no record of its type. `Update0` is a record without data.
fn update(zone: Name, name: &Name, change: Change<'_>) -> Outcome<Message> {
    let record = |ttl, data| Record::from_rdata(name.clone(), ttl, data);
    let with_class = |class, data| {
        let mut marked = record(0, data);
        marked.dns_class = class;
        marked
    };
    let text = |value: &str| TXT::try_from(value.to_owned()).map(RData::TXT);
    let mut message = Message::new(rand::random(), MessageType::Query, OpCode::Update);
    message.add_zone(Query::query(zone, RecordType::SOA));
    // A server silently ignores new records beside a CNAME. This prerequisite turns that into the error `YXRRSet`.
    let has_no_cname = with_class(DNSClass::NONE, RData::Update0(RecordType::CNAME));
    match change {
        Change::AddText(value) => {
            message.add_pre_requisite(has_no_cname);
            message.add_update(record(DNS_RECORD_TTL, text(value)?));
        }
        Change::RemoveText(value) => message.add_update(with_class(DNSClass::NONE, text(value)?)),
        Change::SetAddresses(addresses) => {
            message.add_pre_requisite(has_no_cname);
            message.add_update(with_class(DNSClass::ANY, RData::Update0(change.record_type().parse()?)));
            for address in addresses {
                message.add_update(record(DNS_RECORD_TTL, RData::from(*address)));
            }
        }
    }
    Ok(message)
}
