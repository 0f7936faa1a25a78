//! What persons wish of networks of this host, as it is kept on disk, and the subnets that come of it.
//!
//! A configuration is the wish for a network that nobody is ever on: others are made by it. Leaves the words of options to
//! `driver_options`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use serde::{Deserialize, Serialize};
use shoal_network::{LocalMedium, LocalNetwork, LocalSubnet};
use shoal_proto::model::{AddressFamilies, Cidr, IpamConfig, Labels, LocalDriver, NetworkId, Timestamp};

use super::PersonsError;
use super::driver_options::DriverOptions;

/// A network of this host, as a person wishes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalNetworkSpec {
    /// Unique among this host's own.
    pub name: String,
    /// The network's labels.
    pub labels: Labels,
    /// What carries it.
    pub driver: LocalDriver,
    /// The driver's options, as given.
    pub options: Labels,
    /// All its addresses, or the first part of them; `None`: from the default pools.
    pub subnet: Option<Cidr>,
    /// The part that containers get addresses from.
    pub range: Option<Cidr>,
    /// The host's own address.
    pub gateway: Option<IpAddr>,
    /// The other parts.
    pub further: Vec<IpamConfig>,
    /// Which addresses it has, beside those of the subnets above.
    pub families: AddressFamilies,
    /// Addresses that containers do not get by themselves, and whose they are.
    pub reserved: BTreeMap<String, IpAddr>,
    /// No way out, and none in.
    pub internal: bool,
    /// As given; every network of this host is.
    pub attachable: bool,
    /// It is a configuration.
    pub config_only: bool,
    /// The configuration that the fields above were taken from.
    pub config_from: Option<String>,
}

/// A network of this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalNetworkRecord {
    /// Identity.
    pub id: NetworkId,
    /// When it was made.
    pub created_at: Timestamp,
    /// The wish.
    pub spec: LocalNetworkSpec,
    /// Its addresses, or the first part of them, chosen; a configuration has none.
    pub subnet: Option<Cidr>,
    /// The way out there.
    pub gateway: Option<IpAddr>,
    /// The other parts.
    #[serde(default)]
    pub further: Vec<LocalSubnet>,
}

impl LocalNetworkSpec {
    /// Whether its name can be, and its fields go together.
    pub(super) fn check(&self) -> Result<(), PersonsError> {
        let begins = self.name.starts_with(|letter: char| letter.is_ascii_alphanumeric());
        let letters = self.name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
        if !begins || !letters || self.name.len() > NAME_LENGTH_MAX {
            let remedy = "letters, digits, '_', '.' and '-' are expected, at most 63, a letter or digit first";
            return Err(PersonsError::invalid("network name", &self.name, remedy));
        }
        if self.config_only && (self.internal || self.attachable) {
            let reason = "configuration network can only contain network specific fields. Network operator fields like [ \
                          ingress | internal | attachable | scope ] are not supported.";
            return Err(PersonsError::Configuration(reason.to_owned()));
        }
        Ok(())
    }

    /// The same with what its configuration says.
    pub(super) fn configured(&self, configuration: &Self) -> Result<Self, PersonsError> {
        if self.config_only {
            let reason = "a configuration network cannot depend on another configuration network";
            return Err(PersonsError::Configuration(reason.to_owned()));
        }
        let with = |rest: Self| Self {
            name: self.name.clone(),
            driver: self.driver,
            internal: self.internal,
            attachable: self.attachable,
            config_from: self.config_from.clone(),
            config_only: false,
            ..rest
        };
        if *self != with(Self::default()) {
            let reason =
                "user specified configurations are not supported if the network depends on a configuration network";
            return Err(PersonsError::Configuration(reason.to_owned()));
        }
        Ok(with(configuration.clone()))
    }

    /// The subnets that were named, those of IPv4 first.
    #[must_use]
    pub fn named_subnets(&self) -> Vec<IpamConfig> {
        let first = self.subnet.map(|subnet| IpamConfig { subnet, range: self.range, gateway: self.gateway });
        let mut named: Vec<IpamConfig> = first.into_iter().chain(self.further.iter().cloned()).collect();
        named.sort_by_key(|config| config.subnet.address.is_ipv6());
        named
    }

    /// Whether it has addresses of a family.
    #[must_use]
    pub fn has_family(&self, ipv4: bool) -> bool {
        let is_asked = match self.families {
            AddressFamilies::Ipv4 => ipv4,
            AddressFamilies::Ipv6 => !ipv4,
            AddressFamilies::Both => true,
        };
        is_asked || self.names_family(ipv4)
    }

    /// Whether it should have addresses of a family, and no subnet for them was named.
    pub(super) fn lacks(&self, ipv4: bool) -> bool {
        self.has_family(ipv4) && !self.names_family(ipv4)
    }

    fn names_family(&self, ipv4: bool) -> bool {
        self.named_subnets().iter().any(|config| config.subnet.address.is_ipv4() == ipv4)
    }

    /// All its subnets: those named, and the given ones for families that lack them.
    pub(super) fn subnets(&self, free: Option<Cidr>, free6: Option<Cidr>) -> Vec<LocalSubnet> {
        let named = self.named_subnets();
        let chosen = |subnet: Cidr| IpamConfig { subnet, range: None, gateway: None };
        let all = free.map(chosen).into_iter().chain(named).chain(free6.map(chosen));
        let placed = all.filter_map(|IpamConfig { subnet, range, gateway }| {
            let subnet = subnet.network();
            let gateway = gateway.or_else(|| subnet.numbered(subnet.bounds().0 + 1))?;
            Some(LocalSubnet { subnet, range, gateway })
        });
        placed.collect()
    }
}

impl LocalNetworkRecord {
    pub(super) fn new(id: NetworkId, created_at: Timestamp, spec: LocalNetworkSpec, subnets: &[LocalSubnet]) -> Self {
        let (first, further) = match subnets {
            [first, further @ ..] => (Some(first), further.to_vec()),
            [] => (None, Vec::new()),
        };
        // The range of the first is where it always was.
        let range = first.map_or(spec.range, |first| first.range);
        let spec = LocalNetworkSpec { range, ..spec };
        let (subnet, gateway) = (first.map(|first| first.subnet), first.map(|first| first.gateway));
        Self { id, created_at, spec, subnet, gateway, further }
    }

    /// All its parts, those of IPv4 first; a configuration has none.
    pub fn subnets(&self) -> impl Iterator<Item = LocalSubnet> {
        let first = self.subnet.zip(self.gateway);
        let first = first.map(|(subnet, gateway)| LocalSubnet { subnet, range: self.spec.range, gateway });
        first.into_iter().chain(self.further.iter().copied())
    }

    /// The way out for an address of a family.
    pub(super) fn gateway_in(&self, ipv4: bool) -> Option<IpAddr> {
        let is_closed = self.spec.internal || DriverOptions::read(&self.spec).is_ok_and(|options| options.is_closed());
        let mut own = self.subnets().filter(|part| part.subnet.address.is_ipv4() == ipv4);
        own.next().map(|part| part.gateway).filter(|_| !is_closed)
    }

    /// What the data path has to make.
    pub(super) fn wish(&self) -> Result<LocalNetwork, PersonsError> {
        let options = DriverOptions::read(&self.spec)?;
        let mut subnets = self.subnets();
        let LocalSubnet { subnet, range, gateway } =
            subnets.next().ok_or_else(|| PersonsError::NoSuchNetwork(self.spec.name.clone()))?;
        Ok(LocalNetwork {
            id: self.id,
            subnet,
            range,
            gateway,
            further: subnets.collect(),
            reserved: self.spec.reserved.values().copied().collect(),
            internal: self.spec.internal || options.medium == LocalMedium::Apart,
            isolated: !options.communication,
            masquerade: options.masquerade,
            mtu: options.mtu,
            bridge_name: options.name,
            medium: options.medium,
        })
    }
}

/// A subnet that nobody else is likely to have (RFC 4193), for whoever draws these bits.
pub(super) fn drawn_ipv6_subnet(bits: u64) -> Cidr {
    let site = u128::from(bits >> 8 | 0xfd << 56) << 64;
    Cidr { address: IpAddr::V6(Ipv6Addr::from(site)), prefix: 64 }
}

/// What a label of DNS holds: containers are found as `NAME.NETWORK`.
const NAME_LENGTH_MAX: usize = 63;

#[cfg(test)]
mod tests {
    use super::*;

    fn config(subnet: &str) -> IpamConfig {
        IpamConfig { subnet: subnet.parse().unwrap(), range: None, gateway: None }
    }

    #[test]
    fn families_without_a_subnet_get_one() {
        let shown = |spec: &LocalNetworkSpec| -> Vec<String> {
            let free = spec.lacks(true).then(|| "172.18.0.0/16".parse().unwrap());
            let free6 = spec.lacks(false).then(|| drawn_ipv6_subnet(u64::MAX));
            let subnets = spec.subnets(free, free6);
            subnets.iter().map(|part| format!("{} by {}", part.subnet, part.gateway)).collect()
        };
        let both = LocalNetworkSpec { families: AddressFamilies::Both, ..LocalNetworkSpec::default() };
        let drawn = "fdff:ffff:ffff:ffff::/64 by fdff:ffff:ffff:ffff::1";
        assert_eq!(shown(&both), ["172.18.0.0/16 by 172.18.0.1", drawn]);
        let named = LocalNetworkSpec { further: vec![config("fd07::/64"), config("10.7.0.0/24")], ..both.clone() };
        assert_eq!(shown(&named), ["10.7.0.0/24 by 10.7.0.1", "fd07::/64 by fd07::1"]);
        let alone = LocalNetworkSpec { families: AddressFamilies::Ipv6, ..both };
        assert_eq!(shown(&alone), [drawn]);
        assert_eq!(shown(&LocalNetworkSpec::default()), ["172.18.0.0/16 by 172.18.0.1"]);
    }

    #[test]
    fn a_configuration_says_all_or_nothing() {
        let configuration = LocalNetworkSpec {
            name: "c".to_owned(),
            config_only: true,
            further: vec![config("10.7.0.0/24")],
            ..Default::default()
        };
        let wish = LocalNetworkSpec {
            name: "lan".to_owned(),
            driver: LocalDriver::Macvlan,
            config_from: Some("c".to_owned()),
            ..LocalNetworkSpec::default()
        };
        let made = wish.configured(&configuration).unwrap();
        assert_eq!((made.name.as_str(), made.driver, made.config_only), ("lan", LocalDriver::Macvlan, false));
        assert_eq!(made.further, configuration.further);
        let more = LocalNetworkSpec { labels: [("a".to_owned(), "b".to_owned())].into(), ..wish.clone() };
        assert!(more.configured(&configuration).unwrap_err().to_string().contains("user specified configurations"));
        let twice = LocalNetworkSpec { config_only: true, ..wish };
        assert!(twice.configured(&configuration).unwrap_err().to_string().contains("cannot depend on another"));
    }
}
