//! Parses the flags for local bridges: address pools, the default bridge, and IP forwarding.

use std::net::{IpAddr, Ipv4Addr};

use shoal_network::{AddressPool, BridgeSettings};
use shoal_proto::model::Cidr;

use super::error::SettingsError;
use super::value::Values;

/// A subnet needs addresses for the network, the gateway, broadcast and some containers.
const HOST_BITS_MIN: u8 = 3;

pub(super) fn parse(values: &Values) -> Result<BridgeSettings, SettingsError> {
    let host_ip = values.text("ip").map(parse_host_ip).transpose()?;
    Ok(BridgeSettings {
        address_pools: values
            .all("default-address-pool")
            .iter()
            .map(|pool| parse_pool(pool))
            .collect::<Result<_, _>>()?,
        has_default_network: values.text("bridge") != Some("none"),
        bridge_address: values.text("bip").map(parse_bridge_address).transpose()?,
        default_host_ip: host_ip.filter(|address| *address != Ipv4Addr::UNSPECIFIED),
        inter_container: values.flag_or("icc", true)?,
        enable_forwarding: values.flag_or("ip-forward", true)?,
        drop_foreign_forwarding: !values.flag("ip-forward-no-drop")?,
        // As in dockerd, zero means the default.
        mtu: values
            .text("mtu")
            .filter(|text| *text != "0")
            .map(parse_mtu)
            .transpose()?,
    })
}

fn parse_mtu(text: &str) -> Result<u32, SettingsError> {
    let mtu = text.parse().ok().filter(|mtu| (68..=65_535).contains(mtu));
    mtu.ok_or_else(|| SettingsError::invalid("mtu", text, "expected a number of bytes from 68 to 65535"))
}

fn parse_host_ip(text: &str) -> Result<IpAddr, SettingsError> {
    text.parse()
        .map_err(|_| SettingsError::invalid("ip", text, "expected an IP address, such as 127.0.0.1"))
}

fn parse_bridge_address(text: &str) -> Result<Cidr, SettingsError> {
    let is_host_address = |cidr: &Cidr| {
        let (network, broadcast) = cidr.bounds();
        // `bounds` returns numbers. Both bounds of a single-host subnet are the address itself.
        let (address, _) = Cidr::host(cidr.address).bounds();
        cidr.address.is_ipv4() && network < address && address < broadcast
    };
    let remedy = "expected the bridge's own IPv4 address and prefix length, such as 172.26.0.1/16";
    text.parse()
        .ok()
        .filter(is_host_address)
        .ok_or_else(|| SettingsError::invalid("bip", text, remedy))
}

fn parse_pool(text: &str) -> Result<AddressPool, SettingsError> {
    let remedy = "expected base=ADDRESS/PREFIX,size=PREFIX, such as base=172.30.0.0/16,size=24";
    let invalid = || SettingsError::invalid("default-address-pool", text, remedy);
    let mut base = None;
    let mut size = None;
    for part in text.to_ascii_lowercase().split(',') {
        match part.trim().split_once('=') {
            Some(("base", value)) => base = value.parse::<Cidr>().ok(),
            Some(("size", value)) => size = value.parse::<u8>().ok(),
            _ => return Err(invalid()),
        }
    }
    let (base, size) = base.zip(size).ok_or_else(invalid)?;
    // Only IPv4 subnets must leave room for hosts, because dockerd accepts IPv6 pools of any size.
    let host_bits = if base.address.is_ipv4() { HOST_BITS_MIN } else { 0 };
    let longest_prefix = Cidr::host(base.address).prefix - host_bits;
    if (base.prefix..=longest_prefix).contains(&size) {
        Ok(AddressPool { base, size })
    } else {
        Err(invalid())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_is_read() {
        assert_eq!(
            parse(&Values::from_arguments("--ip 0.0.0.0 --bip= --mtu 0")).unwrap(),
            BridgeSettings::default()
        );
        let flags = "--ip 127.0.0.1 --icc=false --bip 10.60.0.1/24 --ip-forward=false --ip-forward-no-drop \
                     --default-address-pool Base=10.61.0.0/16,Size=24 --mtu 1400 --bridge none";
        let expected = BridgeSettings {
            address_pools: vec![AddressPool {
                base: "10.61.0.0/16".parse().unwrap(),
                size: 24,
            }],
            has_default_network: false,
            bridge_address: "10.60.0.1/24".parse().ok(),
            default_host_ip: Some(Ipv4Addr::LOCALHOST.into()),
            inter_container: false,
            enable_forwarding: false,
            drop_foreign_forwarding: false,
            mtu: Some(1400),
        };
        assert_eq!(parse(&Values::from_arguments(flags)).unwrap(), expected);
    }
}
