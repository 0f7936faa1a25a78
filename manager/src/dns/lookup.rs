//! A small DNS client: it follows CNAMEs, finds zones, and asks their authoritative servers.
//!
//! A resolver is asked about a challenge's name only if the zone's servers cannot be reached. It would cache that the
//! name does not exist (RFC 2308), and a private CA that shares the resolver would then not see the new record.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use shoal_manager_core::routes::Provider;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::Outcome;
use crate::limits::{CNAME_CHAIN_MAX, DNS_QUERY_TIMEOUT};

const PORT: u16 = 53;

/// A label that no zone has, so that only a wildcard answers for it.
const UNUSED_LABEL: &str = "_shoal-wildcard-test";

/// Equivalent servers, which are tried in turn.
pub(super) struct Servers(pub(super) Vec<SocketAddr>);

/// Returns the names at which the TXT record for `name` can be written, best first.
///
/// That is normally the end of its CNAMEs. But a wildcard's CNAME usually leads to a load balancer, and no longer
/// applies once the name itself has a record (RFC 4592).
pub(crate) async fn writable_names(provider: &Provider, name: &str) -> Outcome<Vec<String>> {
    let target = follow_cnames(provider, name).await?;
    if target != name
        && let Some((_, parent)) = name.split_once('.')
    {
        let wildcard_target = follow_cnames(provider, &format!("{UNUSED_LABEL}.{parent}")).await;
        if wildcard_target.is_ok_and(|other| other == target) {
            return Ok(vec![name.to_owned(), target]);
        }
    }
    Ok(vec![target])
}

/// Returns the name at the end of the CNAMEs that begin at `name`. Neither has a final dot.
pub(super) async fn follow_cnames(provider: &Provider, name: &str) -> Outcome<String> {
    let resolvers = Servers::resolvers(provider).await?;
    let mut current = absolute(name)?;
    for _ in 0..=CNAME_CHAIN_MAX {
        match resolvers.ask_uncached(&current, RecordType::CNAME).await?.pop() {
            Some(RData::CNAME(target)) => current = target.0,
            _ => return Ok(current.to_lowercase().to_ascii().trim_end_matches('.').to_owned()),
        }
    }
    Err(format!("it leads through more than {CNAME_CHAIN_MAX} CNAMEs").into())
}

/// Checks that every authoritative server has the TXT record, because the CA may ask any of them.
pub(crate) async fn check_text(provider: &Provider, name: &str, value: &str) -> Outcome<()> {
    let resolvers = Servers::resolvers(provider).await?;
    let name = absolute(name)?;
    let is_own_zone = !resolvers.ask_uncached(&name, RecordType::NS).await?.is_empty();
    let zone = if is_own_zone {
        name.clone()
    } else {
        resolvers.zone(&name.base_name()).await?
    };
    let hosts = resolvers.ask(&zone, RecordType::NS).await?;
    if hosts.is_empty() {
        return Err(format!("the zone {zone} has no NS record").into());
    }
    for host in hosts {
        let RData::NS(host) = host else { continue };
        let server = resolvers.name_server(&host.0).await?;
        let texts = server
            .ask(&name, RecordType::TXT)
            .await
            .map_err(|error| format!("name server {host}: {error}"))?;
        let is_wanted = |data: &RData| matches!(data, RData::TXT(text) if text.txt_data.concat() == value.as_bytes());
        if !texts.iter().any(is_wanted) {
            return Err(format!("name server {host} does not have it").into());
        }
    }
    Ok(())
}

/// Parses a name without a final dot as a fully qualified name.
pub(super) fn absolute(name: &str) -> Outcome<Name> {
    Ok(Name::from_ascii(format!("{name}."))?)
}

impl Servers {
    /// Returns the provider's resolver, or else those of this host.
    async fn resolvers(provider: &Provider) -> Outcome<Self> {
        if let Some(resolver) = provider.resolver {
            return Ok(Self(vec![resolver]));
        }
        let found = Self::of_host().await;
        if found.0.is_empty() {
            return Err("/etc/resolv.conf has no name server: set DNS_RESOLVER in the provider's secret".into());
        }
        Ok(found)
    }

    pub(super) async fn of_host() -> Self {
        let text = tokio::fs::read_to_string("/etc/resolv.conf").await.unwrap_or_default();
        let addresses = text.lines().filter_map(parse_nameserver_line);
        Self(addresses.map(|address| (address, PORT).into()).collect())
    }

    /// Returns the addresses that these resolvers give for a name, through any CNAMEs. They are empty if it has none.
    pub(super) async fn addresses(&self, name: &str) -> Outcome<BTreeSet<IpAddr>> {
        let name = absolute(name)?;
        let mut addresses = BTreeSet::new();
        for kind in [RecordType::A, RecordType::AAAA] {
            let response = self.response(&name, kind).await?;
            // A server that does not resolve names only refers to others.
            if !response.recursion_available && !response.authoritative && response.answers.is_empty() {
                return Err(format!("the name server does not resolve {name}").into());
            }
            addresses.extend(response.answers.iter().filter_map(|record| record.data.ip_addr()));
        }
        Ok(addresses)
    }

    /// Returns the closest enclosing name that has an SOA record.
    pub(super) async fn zone(&self, name: &Name) -> Outcome<Name> {
        let mut zone = name.clone();
        while !zone.is_root() {
            if !self.ask(&zone, RecordType::SOA).await?.is_empty() {
                return Ok(zone);
            }
            zone = zone.base_name();
        }
        Err(format!("no zone contains {name}").into())
    }

    /// Returns the addresses of a name server.
    async fn name_server(&self, host: &Name) -> Outcome<Self> {
        let mut addresses = self.ask(host, RecordType::A).await?;
        addresses.extend(self.ask(host, RecordType::AAAA).await?);
        let ips = addresses.iter().filter_map(RData::ip_addr);
        Ok(Self(ips.map(|ip| SocketAddr::new(ip, PORT)).collect()))
    }

    /// Asks a server of the zone that has the name's parent, and these resolvers only if that fails.
    async fn ask_uncached(&self, name: &Name, kind: RecordType) -> Outcome<Vec<RData>> {
        if let Ok(zone) = self.zone(&name.base_name()).await
            && let Ok(hosts) = self.ask(&zone, RecordType::NS).await
            && let Some(RData::NS(host)) = hosts.first()
            && let Ok(server) = self.name_server(&host.0).await
            && let Ok(records) = server.ask(name, kind).await
        {
            return Ok(records);
        }
        self.ask(name, kind).await
    }

    /// Returns the name's records of one type. Records that a CNAME leads to are left out.
    async fn ask(&self, name: &Name, kind: RecordType) -> Outcome<Vec<RData>> {
        let mut response = self.response(name, kind).await?;
        // A zone's server returns the NS records of a delegation in the authority section.
        if kind == RecordType::NS && response.answers.is_empty() {
            response.answers = std::mem::take(&mut response.authorities);
        }
        response
            .answers
            .retain(|record| record.name == *name && record.record_type() == kind);
        Ok(response.answers.into_iter().map(|record| record.data).collect())
    }

    /// Returns the response of the first server that answers.
    async fn response(&self, name: &Name, kind: RecordType) -> Outcome<Message> {
        let mut request = Message::query();
        request.metadata.recursion_desired = true;
        request.add_query(Query::query(name.clone(), kind));
        // This is the error if there is no server to ask. Otherwise the last server's error is returned.
        let mut problem = "it has no address".to_owned();
        for server in &self.0 {
            let reason = match timeout(DNS_QUERY_TIMEOUT, query(*server, &request)).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "timed out".to_owned(),
            };
            problem = format!("failed to ask {server} for the {kind} record of {name}: {reason}");
        }
        Err(problem.into())
    }
}

/// Returns the address in a `nameserver` line of `resolv.conf`.
fn parse_nameserver_line(line: &str) -> Option<IpAddr> {
    let address = line.strip_prefix("nameserver")?.split_whitespace().next()?;
    address.parse().ok()
}

/// Asks over UDP, and again over TCP if the response is truncated or invalid.
async fn query(server: SocketAddr, request: &Message) -> Outcome<Message> {
    let bytes = request.to_vec()?;
    let any: IpAddr = if server.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(&bytes).await?;
    // A response without EDNS has at most this size.
    let mut buffer = [0; 512];
    let length = socket.recv(&mut buffer).await?;
    let response = match Message::from_vec(&buffer[..length]) {
        Ok(response) if response.id == request.id && !response.truncation => response,
        Ok(_) | Err(_) => Message::from_vec(&exchange_over_tcp(&[server], &bytes).await?)?,
    };
    match response.response_code {
        ResponseCode::NoError | ResponseCode::NXDomain => Ok(response),
        code => Err(code.to_string().into()),
    }
}

pub(super) async fn exchange_over_tcp(servers: &[SocketAddr], request: &[u8]) -> Outcome<Vec<u8>> {
    let mut stream = TcpStream::connect(servers).await?;
    // Over TCP, each message follows its length.
    let length = u16::try_from(request.len())?.to_be_bytes();
    stream.write_all(&[&length, request].concat()).await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    Ok(response)
}
