//! The IPAM flags of a new network. Each range, gateway and auxiliary address is assigned to the subnet that contains
//! it.

use std::net::IpAddr;

use clap::Args;
use shoal_api::types::IpamConfig;

use super::network_address::cidr;
use super::pair::{Pair, to_map};
use crate::failure::SubnetError;

#[derive(Args, Debug)]
pub(crate) struct SubnetFlags {
    /// Subnet in CIDR format that represents a network segment; repeatable
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    subnet: Vec<String>,
    /// IPv4 or IPv6 gateway for a subnet
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    gateway: Vec<String>,
    /// Allocate container IP addresses from a sub-range
    #[arg(long, value_name = "strings", value_delimiter = ',')]
    ip_range: Vec<String>,
    /// Auxiliary addresses that are not allocated to containers ("name=address")
    #[arg(long, value_name = "map")]
    aux_address: Vec<Pair>,
}

impl SubnetFlags {
    pub(crate) fn into_configs(self) -> Result<Vec<IpamConfig>, SubnetError> {
        if self.subnet.len() < self.gateway.len().max(self.ip_range.len()) {
            return Err(SubnetError::TooFew);
        }
        let mut configs: Vec<IpamConfig> = Vec::new();
        for subnet in self.subnet {
            if cidr(&subnet).is_none() {
                return Err(SubnetError::Form(subnet));
            }
            if configs
                .iter()
                .any(|other| subnet_contains(&other.subnet, &subnet) || subnet_contains(&subnet, &other.subnet))
            {
                return Err(SubnetError::Overlap);
            }
            configs.push(IpamConfig {
                subnet,
                ..IpamConfig::default()
            });
        }
        for range in self.ip_range {
            let IpamConfig { subnet, ip_range, .. } = containing_subnet(&mut configs, "range", &range)?;
            if !ip_range.is_empty() {
                return Err(SubnetError::Ranges {
                    first: ip_range.clone(),
                    second: range,
                    subnet: subnet.clone(),
                });
            }
            *ip_range = range;
        }
        for address in self.gateway {
            let IpamConfig { subnet, gateway, .. } = containing_subnet(&mut configs, "gateway", &address)?;
            if !gateway.is_empty() {
                return Err(SubnetError::Gateways {
                    first: gateway.clone(),
                    second: address,
                    subnet: subnet.clone(),
                });
            }
            *gateway = address;
        }
        for (name, address) in to_map(&self.aux_address) {
            containing_subnet(&mut configs, "aux-address", &address)?
                .auxiliary_addresses
                .insert(name, address);
        }
        Ok(configs)
    }
}

/// Finds the subnet that contains `part`, which is an address or a range. `kind` says what it is in the error.
fn containing_subnet<'a>(
    configs: &'a mut [IpamConfig],
    kind: &'static str,
    part: &str,
) -> Result<&'a mut IpamConfig, SubnetError> {
    let found = configs.iter_mut().find(|config| subnet_contains(&config.subnet, part));
    found.ok_or_else(|| SubnetError::Outside(kind, part.to_owned()))
}

/// Returns whether the subnet contains an address, or the first address of a range.
fn subnet_contains(subnet: &str, part: &str) -> bool {
    let first = part.split('/').next().unwrap_or(part);
    match (cidr(subnet), first.parse::<IpAddr>()) {
        (Some(subnet), Ok(address)) => subnet.contains(&address),
        _ => false,
    }
}
