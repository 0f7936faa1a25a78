//! A small DNS client: it follows CNAMEs, finds zones, and asks their authoritative servers.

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

/// Equivalent servers, which are tried in turn.
pub(super) struct Servers(pub(super) Vec<SocketAddr>);

/// Returns the name at the end of the CNAMEs that begin at `name`. Neither has a final dot.
pub(crate) async fn follow_cnames(provider: &Provider, name: &str) -> Outcome<String> {
    let resolvers = Servers::resolvers(provider).await?;
    let mut current = absolute(name)?;
    for _ in 0..=CNAME_CHAIN_MAX {
        match resolvers.ask(&current, RecordType::CNAME).await?.pop() {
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
    let zone = resolvers.zone(&name).await?;
    let hosts = resolvers.ask(&zone, RecordType::NS).await?;
    if hosts.is_empty() {
        return Err(format!("the zone {zone} has no NS record").into());
    }
    for host in hosts {
        let RData::NS(host) = host else { continue };
        let mut addresses = resolvers.ask(&host.0, RecordType::A).await?;
        addresses.extend(resolvers.ask(&host.0, RecordType::AAAA).await?);
        let ips = addresses.iter().filter_map(RData::ip_addr);
        let server = Servers(ips.map(|ip| SocketAddr::new(ip, PORT)).collect());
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
        let text = tokio::fs::read_to_string("/etc/resolv.conf").await.unwrap_or_default();
        let found: Vec<SocketAddr> = text
            .lines()
            .filter_map(parse_nameserver_line)
            .map(|address| (address, PORT).into())
            .collect();
        if found.is_empty() {
            return Err("/etc/resolv.conf has no name server: set DNS_RESOLVER in the provider's secret".into());
        }
        Ok(Self(found))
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

    /// Returns the name's records of one type, from the first server that answers. Records that a CNAME leads to are
    /// left out.
    async fn ask(&self, name: &Name, kind: RecordType) -> Outcome<Vec<RData>> {
        let mut request = Message::query();
        request.metadata.recursion_desired = true;
        request.add_query(Query::query(name.clone(), kind));
        // This is the error if there is no server to ask. Otherwise the last server's error is returned.
        let mut problem = "it has no address".to_owned();
        for server in &self.0 {
            let reason = match timeout(DNS_QUERY_TIMEOUT, query(*server, &request)).await {
                Ok(Ok(mut response)) => {
                    response
                        .answers
                        .retain(|record| record.name == *name && record.record_type() == kind);
                    return Ok(response.answers.into_iter().map(|record| record.data).collect());
                }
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
