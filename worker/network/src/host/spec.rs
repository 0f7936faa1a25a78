//! The stored form of a local network, and the choice of its subnets and gateways.
//!
//! A config-only network has no containers. It is a template from which other networks take their settings.
//!
//! A spec's *first* subnet is the one in its `subnet` field. A record's *primary* subnet leads the list of all
//! subnets, specified or chosen, with IPv4 before IPv6. They differ if the first is IPv6 and the network also has IPv4.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use serde::{Deserialize, Serialize};
use shoal_proto::model::{AddressFamilies, Cidr, IpamConfig, Labels, LocalDriver, NetworkId, Timestamp};
use shoal_syntax::label::MIGRATED_BRIDGE;

use super::driver_options::DriverOptions;
use super::error::HostNetworkError;
use crate::{LocalMedium, LocalNetwork, LocalSubnet};

/// A local network as the user requested it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalNetworkSpec {
    /// Unique among this host's local networks.
    pub name: String,
    pub labels: Labels,
    pub driver: LocalDriver,
    /// The driver's options, as the user gave them.
    pub options: Labels,
    /// The first subnet. With `None`, one is taken from the address pools.
    pub subnet: Option<Cidr>,
    /// The part of the first subnet from which addresses are allocated. In a record's spec, it belongs to the primary
    /// subnet instead, if there is one.
    pub range: Option<Cidr>,
    /// The gateway of the first subnet.
    pub gateway: Option<IpAddr>,
    #[serde(rename = "further")]
    pub extra_subnets: Vec<IpamConfig>,
    /// Options for the IPAM driver. As in Docker, the built-in one only reports them back.
    pub ipam_options: Labels,
    /// The IP versions to enable, in addition to those of the subnets above.
    pub families: AddressFamilies,
    /// Docker's auxiliary addresses, by host name. They are never allocated automatically.
    pub reserved: BTreeMap<String, IpAddr>,
    /// No traffic is routed into or out of the network.
    pub internal: bool,
    /// Only reported back: every local network is attachable.
    pub attachable: bool,
    pub config_only: bool,
    /// The config-only network that the settings were copied from.
    pub config_from: Option<String>,
}

/// A local network with its subnets chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalNetworkRecord {
    pub id: NetworkId,
    pub created_at: Timestamp,
    /// As requested, except that `new` replaces `range` with the primary subnet's.
    pub spec: LocalNetworkSpec,
    /// The primary subnet. A config-only network has none.
    pub subnet: Option<Cidr>,
    /// The gateway of the primary subnet.
    pub gateway: Option<IpAddr>,
    #[serde(default, rename = "further")]
    pub extra_subnets: Vec<LocalSubnet>,
}

impl LocalNetworkSpec {
    /// Validates what does not depend on the host or on its other networks.
    ///
    /// # Errors
    /// Fails if the name, an option or the combination of fields is invalid.
    pub fn validate(&self) -> Result<(), HostNetworkError> {
        self.check_name_and_flags()?;
        // A config-only network has the options, and the network that uses it has the driver. The options can be
        // parsed only after `with_config` has combined the two.
        if self.config_only || self.config_from.is_some() {
            Ok(())
        } else {
            DriverOptions::parse(self).map(drop)
        }
    }

    /// Validates the name, and that a config-only network is neither internal nor attachable.
    pub(super) fn check_name_and_flags(&self) -> Result<(), HostNetworkError> {
        let valid_start = self.name.starts_with(|letter: char| letter.is_ascii_alphanumeric());
        let valid_characters = self
            .name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_.- ".contains(&byte));
        if !valid_start || !valid_characters || self.name.len() > NAME_LENGTH_MAX {
            let remedy = "use at most 255 letters, digits, spaces, '_', '.' and '-', starting with a letter or digit";
            return Err(HostNetworkError::invalid("network name", &self.name, remedy));
        }
        if self.config_only && (self.internal || self.attachable) {
            let reason = "configuration network can only contain network specific fields. Network operator fields like [ \
                          ingress | internal | attachable | scope ] are not supported.";
            return Err(HostNetworkError::Configuration(reason.to_owned()));
        }
        Ok(())
    }

    /// Returns this spec with the settings of a config-only network. It must not specify any of those itself.
    pub(super) fn with_config(&self, config: &Self) -> Result<Self, HostNetworkError> {
        if self.config_only {
            let reason = "a configuration network cannot depend on another configuration network";
            return Err(HostNetworkError::Configuration(reason.to_owned()));
        }
        // Keeps the fields that a network may set for itself, and takes all others from `settings`.
        let with_settings_of = |settings: Self| Self {
            name: self.name.clone(),
            driver: self.driver,
            internal: self.internal,
            attachable: self.attachable,
            config_from: self.config_from.clone(),
            config_only: false,
            ..settings
        };
        let has_own_settings = *self != with_settings_of(Self::default());
        if has_own_settings {
            let reason =
                "user specified configurations are not supported if the network depends on a configuration network";
            return Err(HostNetworkError::Configuration(reason.to_owned()));
        }
        Ok(with_settings_of(config.clone()))
    }

    /// The subnets that the user specified, IPv4 first.
    #[must_use]
    pub fn specified_subnets(&self) -> Vec<IpamConfig> {
        let first = self.subnet.map(|subnet| IpamConfig {
            subnet,
            range: self.range,
            gateway: self.gateway,
        });
        let mut specified: Vec<IpamConfig> = first.into_iter().chain(self.extra_subnets.iter().cloned()).collect();
        specified.sort_by_key(|config| config.subnet.address.is_ipv6());
        specified
    }

    /// Whether the network has IPv4, or IPv6 if `is_ipv4` is false.
    #[must_use]
    pub fn has_family(&self, is_ipv4: bool) -> bool {
        let is_enabled = match self.families {
            AddressFamilies::Ipv4 => is_ipv4,
            AddressFamilies::Ipv6 => !is_ipv4,
            AddressFamilies::Both => true,
        };
        is_enabled || self.has_subnet(is_ipv4)
    }

    /// Whether a subnet must be chosen for this IP version.
    pub(super) fn needs_subnet(&self, is_ipv4: bool) -> bool {
        self.has_family(is_ipv4) && !self.has_subnet(is_ipv4)
    }

    fn has_subnet(&self, is_ipv4: bool) -> bool {
        self.specified_subnets()
            .iter()
            .any(|config| config.subnet.address.is_ipv4() == is_ipv4)
    }

    /// The specified subnets plus the chosen ones, IPv4 first, each with its gateway.
    pub(super) fn subnets(&self, chosen_ipv4: Option<Cidr>, chosen_ipv6: Option<Cidr>) -> Vec<LocalSubnet> {
        let specified = self.specified_subnets();
        let chosen = |subnet: Cidr| IpamConfig {
            subnet,
            range: None,
            gateway: None,
        };
        let chosen_ipv4 = chosen_ipv4.map(chosen);
        let chosen_ipv6 = chosen_ipv6.map(chosen);
        let all = chosen_ipv4.into_iter().chain(specified).chain(chosen_ipv6);
        let subnets = all.filter_map(|IpamConfig { subnet, range, gateway }| {
            let subnet = subnet.network();
            let (network_address, _) = subnet.bounds();
            // The default gateway is the subnet's first host address.
            let gateway = gateway.or_else(|| subnet.address_from_bits(network_address + 1))?;
            Some(LocalSubnet { subnet, range, gateway })
        });
        subnets.collect()
    }
}

impl LocalNetworkRecord {
    pub(super) fn new(id: NetworkId, created_at: Timestamp, spec: LocalNetworkSpec, subnets: &[LocalSubnet]) -> Self {
        let (primary, extra_subnets) = match subnets {
            [primary, extra_subnets @ ..] => (Some(primary), extra_subnets.to_vec()),
            [] => (None, Vec::new()),
        };
        // The stored format keeps the primary subnet's range in the spec.
        let range = primary.map_or(spec.range, |primary| primary.range);
        let spec = LocalNetworkSpec { range, ..spec };
        Self {
            id,
            created_at,
            spec,
            subnet: primary.map(|primary| primary.subnet),
            gateway: primary.map(|primary| primary.gateway),
            extra_subnets,
        }
    }

    /// All subnets, IPv4 first. A config-only network has none.
    pub fn subnets(&self) -> impl Iterator<Item = LocalSubnet> {
        let primary = self.subnet.zip(self.gateway);
        let primary = primary.map(|(subnet, gateway)| LocalSubnet {
            subnet,
            range: self.spec.range,
            gateway,
        });
        primary.into_iter().chain(self.extra_subnets.iter().copied())
    }

    /// The gateway for an IP version, or `None` if the network has no external access.
    pub(super) fn gateway_for(&self, is_ipv4: bool) -> Option<IpAddr> {
        let is_isolated =
            self.spec.internal || DriverOptions::parse(&self.spec).is_ok_and(|options| options.excludes_host());
        if is_isolated {
            return None;
        }
        let part = self.subnets().find(|part| part.subnet.address.is_ipv4() == is_ipv4)?;
        Some(part.gateway)
    }

    /// The desired state for the network actor.
    pub(super) fn desired(&self) -> Result<LocalNetwork, HostNetworkError> {
        let options = DriverOptions::parse(&self.spec)?;
        let mut subnets = self.subnets();
        let LocalSubnet { subnet, range, gateway } = subnets
            .next()
            .ok_or_else(|| HostNetworkError::NotFound(self.spec.name.clone()))?;
        Ok(LocalNetwork {
            id: self.id,
            subnet,
            range,
            gateway,
            extra_subnets: subnets.collect(),
            reserved: self.spec.reserved.values().copied().collect(),
            internal: self.spec.internal || options.medium == LocalMedium::Detached,
            isolated: !options.inter_container,
            masquerade: options.masquerade,
            source_addresses: options.source_addresses,
            interface_prefix: options.interface_prefix,
            mtu: options.mtu,
            bridge_name: options.bridge_name,
            is_migrated: options.medium == LocalMedium::Bridge && self.spec.labels.contains_key(MIGRATED_BRIDGE),
            medium: options.medium,
        })
    }
}

/// A unique local /64 (RFC 4193) built from the given bits.
pub(super) fn random_ipv6_subnet(bits: u64) -> Cidr {
    // The prefix is the byte 0xfd followed by 56 of the bits.
    let prefix_bits: u64 = (0xfd << 56) | (bits >> 8);
    let site = u128::from(prefix_bits) << 64;
    Cidr {
        address: IpAddr::V6(Ipv6Addr::from(site)),
        prefix: 64,
    }
}

/// Leaves room for generated names: those of act have a workflow's name, a job's name and a hash of 64 digits.
const NAME_LENGTH_MAX: usize = 255;

#[cfg(test)]
mod tests {
    use super::*;

    fn config(subnet: &str) -> IpamConfig {
        IpamConfig {
            subnet: subnet.parse().unwrap(),
            range: None,
            gateway: None,
        }
    }

    #[test]
    fn a_name_may_be_longer_than_a_dns_label() {
        for (length, is_valid) in [(64, true), (255, true), (256, false)] {
            let spec = LocalNetworkSpec {
                name: "n".repeat(length),
                ..LocalNetworkSpec::default()
            };
            assert_eq!(spec.check_name_and_flags().is_ok(), is_valid, "{length}");
        }
    }

    #[test]
    fn ip_versions_without_a_subnet_get_one() {
        let subnets_of = |spec: &LocalNetworkSpec| -> Vec<String> {
            let ipv4 = spec.needs_subnet(true).then(|| "172.18.0.0/16".parse().unwrap());
            let ipv6 = spec.needs_subnet(false).then(|| random_ipv6_subnet(u64::MAX));
            let subnets = spec.subnets(ipv4, ipv6);
            subnets
                .iter()
                .map(|part| format!("{} by {}", part.subnet, part.gateway))
                .collect()
        };
        let both = LocalNetworkSpec {
            families: AddressFamilies::Both,
            ..LocalNetworkSpec::default()
        };
        let random = "fdff:ffff:ffff:ffff::/64 by fdff:ffff:ffff:ffff::1";
        assert_eq!(subnets_of(&both), ["172.18.0.0/16 by 172.18.0.1", random]);
        let specified = LocalNetworkSpec {
            extra_subnets: vec![config("fd07::/64"), config("10.7.0.0/24")],
            ..both.clone()
        };
        assert_eq!(
            subnets_of(&specified),
            ["10.7.0.0/24 by 10.7.0.1", "fd07::/64 by fd07::1"]
        );
        let ipv6_only = LocalNetworkSpec {
            families: AddressFamilies::Ipv6,
            ..both
        };
        assert_eq!(subnets_of(&ipv6_only), [random]);
        assert_eq!(
            subnets_of(&LocalNetworkSpec::default()),
            ["172.18.0.0/16 by 172.18.0.1"]
        );
    }

    #[test]
    fn settings_come_from_the_config_only_network_alone() {
        let configuration = LocalNetworkSpec {
            name: "c".to_owned(),
            config_only: true,
            extra_subnets: vec![config("10.7.0.0/24")],
            ..Default::default()
        };
        let spec = LocalNetworkSpec {
            name: "lan".to_owned(),
            driver: LocalDriver::Macvlan,
            config_from: Some("c".to_owned()),
            ..LocalNetworkSpec::default()
        };
        let merged = spec.with_config(&configuration).unwrap();
        assert_eq!(
            (merged.name.as_str(), merged.driver, merged.config_only),
            ("lan", LocalDriver::Macvlan, false)
        );
        assert_eq!(merged.extra_subnets, configuration.extra_subnets);
        let more = LocalNetworkSpec {
            labels: [("a".to_owned(), "b".to_owned())].into(),
            ..spec.clone()
        };
        assert!(
            more.with_config(&configuration)
                .unwrap_err()
                .to_string()
                .contains("user specified configurations")
        );
        let twice = LocalNetworkSpec {
            config_only: true,
            ..spec
        };
        assert!(
            twice
                .with_config(&configuration)
                .unwrap_err()
                .to_string()
                .contains("cannot depend on another")
        );
    }
}
