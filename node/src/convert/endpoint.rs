//! Converts a container's settings for one network, and shows its endpoints in inspect and in the container list.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::str::FromStr;

use shoal_api::types::{EndpointIpamConfig, EndpointSettings};
use shoal_engine::{ContainerRecord, ContainerSpec, ContainerView};
use shoal_network::{AttachmentNetwork, ContainerInterface, EndpointConfig, MacAddress};
use shoal_proto::model::SHORT_ID;

use super::container_checks::reject_control_characters;
use super::container_create::link;
use super::validation::{ValidationError, non_empty};

/// Converts a client's endpoint settings for one network.
///
/// # Errors
/// Fails if an alias or address is invalid.
pub fn standalone_endpoint_spec(
    network: AttachmentNetwork,
    settings: &EndpointSettings,
) -> Result<EndpointConfig, ValidationError> {
    const FIELD: &str = "EndpointConfig";
    reject_control_characters(&format!("{FIELD}.Aliases"), settings.aliases.iter().flatten())?;
    reject_control_characters(&format!("{FIELD}.Links"), settings.links.iter().flatten())?;
    let mac: Option<MacAddress> = parse_optional(
        "MacAddress",
        settings.mac_address.clone(),
        "expected an address such as 02:42:ac:11:00:02",
    )?;
    // Settings copied from inspect output carry the MAC address that was generated from the old IP address. Reusing it
    // would clash with the next container that gets that IP address, so it is dropped.
    let old_address = settings
        .ip_address
        .parse::<IpAddr>()
        .or_else(|_| settings.global_ipv6_address.parse::<IpAddr>());
    let generated_mac = old_address.ok().map(MacAddress::from_ip);
    let mac = if mac == generated_mac { None } else { mac };
    let ipam = settings.ipam_config.clone().unwrap_or_default();
    let link_local = ipam.link_local_ips.iter().map(|text| link_local_address(text));
    Ok(EndpointConfig {
        network,
        aliases: settings.aliases.clone().unwrap_or_default(),
        address: parse_optional("IPAMConfig.IPv4Address", ipam.ipv4_address, "expected an IPv4 address")?,
        address6: parse_optional("IPAMConfig.IPv6Address", ipam.ipv6_address, "expected an IPv6 address")?,
        link_local: link_local.collect::<Result<_, _>>()?,
        mac,
        options: settings.driver_opts.clone().unwrap_or_default().into_iter().collect(),
        links: settings
            .links
            .iter()
            .flatten()
            .map(|text| link(text))
            .collect::<Result<_, _>>()?,
        gateway_priority: settings.gw_priority,
    })
}

fn link_local_address(text: &str) -> Result<IpAddr, ValidationError> {
    match text.parse() {
        Ok(IpAddr::V4(address)) if address.is_link_local() => Ok(address.into()),
        Ok(IpAddr::V6(address)) if address.is_unicast_link_local() => Ok(address.into()),
        _ => Err(ValidationError::new(
            "EndpointConfig.IPAMConfig.LinkLocalIPs",
            text,
            "expected an address in 169.254.0.0/16 or fe80::/10",
        )),
    }
}

/// Parses an endpoint settings field. Returns `None` if it is empty.
fn parse_optional<T: FromStr>(field: &str, text: String, remedy: &str) -> Result<Option<T>, ValidationError> {
    let read = |text: String| {
        text.parse()
            .map_err(|_| ValidationError::new(&format!("EndpointConfig.{field}"), &text, remedy))
    };
    non_empty(text).map(read).transpose()
}

/// Returns a container's endpoints by network name. Only a standalone container has a `spec`.
pub(super) fn api_endpoints(
    view: &ContainerView,
    spec: Option<&ContainerSpec>,
    network_name: &dyn Fn(AttachmentNetwork) -> Option<String>,
) -> BTreeMap<String, EndpointSettings> {
    let record = &view.record;
    let mode = &record.network.mode;
    if matches!(mode.as_str(), "host" | "none") {
        let settings = EndpointSettings {
            network_id: mode.clone(),
            ..EndpointSettings::default()
        };
        return BTreeMap::from([(mode.clone(), settings)]);
    }
    let Some(spec) = spec else {
        return task_endpoints(record);
    };
    let mut endpoints = BTreeMap::new();
    for config in &spec.networks {
        let mut settings = requested_settings(config);
        // The record keeps the interfaces of the latest run.
        let interface = record
            .network
            .interfaces
            .iter()
            .find(|interface| interface.network == settings.network_id);
        let name = network_name(config.network)
            .or_else(|| interface.map(|interface| interface.name.clone()))
            .unwrap_or_else(|| settings.network_id.clone());
        if let Some(interface) = interface
            && view.state.is_running()
        {
            settings = with_addresses(settings, interface, record);
        }
        endpoints.insert(name, settings);
    }
    endpoints
}

/// Returns the endpoints of a task's container. The bridge is listed only if it is the task's sole network, because
/// otherwise it only provides egress.
fn task_endpoints(record: &ContainerRecord) -> BTreeMap<String, EndpointSettings> {
    let all = &record.network.interfaces;
    let endpoint = |interface: &ContainerInterface| {
        let settings = EndpointSettings {
            network_id: interface.network.clone(),
            aliases: (!interface.aliases.is_empty()).then(|| interface.aliases.clone()),
            ..EndpointSettings::default()
        };
        (interface.name.clone(), with_addresses(settings, interface, record))
    };
    all.iter()
        .filter(|interface| all.len() == 1 || interface.network != "bridge")
        .map(endpoint)
        .collect()
}

fn requested_settings(config: &EndpointConfig) -> EndpointSettings {
    let ipam = EndpointIpamConfig {
        ipv4_address: text_or_empty(config.address),
        ipv6_address: text_or_empty(config.address6),
        link_local_ips: config.link_local.iter().map(ToString::to_string).collect(),
    };
    EndpointSettings {
        network_id: match config.network {
            AttachmentNetwork::Bridge => "bridge".to_owned(),
            AttachmentNetwork::Overlay(id) | AttachmentNetwork::Local(id) => id.to_string(),
        },
        ipam_config: (ipam != EndpointIpamConfig::default()).then_some(ipam),
        aliases: (!config.aliases.is_empty()).then(|| config.aliases.clone()),
        links: (!config.links.is_empty()).then(|| config.links.clone()),
        gw_priority: config.gateway_priority,
        mac_address: text_or_empty(config.mac),
        driver_opts: (!config.options.is_empty()).then(|| config.options.clone()),
        ..EndpointSettings::default()
    }
}

fn with_addresses(
    settings: EndpointSettings,
    interface: &ContainerInterface,
    record: &ContainerRecord,
) -> EndpointSettings {
    // The argument of `address_in` and `gateway_in` is true for IPv4 and false for IPv6.
    let ipv4 = interface.address_in(true);
    let ipv6 = interface.address_in(false);
    EndpointSettings {
        endpoint_id: record.id.clone(),
        gateway: text_or_empty(interface.gateway_in(true)),
        ipv6_gateway: text_or_empty(interface.gateway_in(false)),
        ip_address: text_or_empty(ipv4.map(|cidr| cidr.address)),
        ip_prefix_len: ipv4.map_or(0, |cidr| cidr.prefix),
        global_ipv6_address: text_or_empty(ipv6.map(|cidr| cidr.address)),
        global_ipv6_prefix_len: ipv6.map_or(0, |cidr| cidr.prefix),
        mac_address: interface.mac().to_string(),
        dns_names: (interface.network != "bridge").then(|| dns_names(record, settings.aliases.as_deref())),
        ..settings
    }
}

fn dns_names(record: &ContainerRecord, aliases: Option<&[String]>) -> Vec<String> {
    let short_id_and_hostname = [record.id.chars().take(SHORT_ID).collect(), record.hostname.clone()];
    let mut names = vec![record.name.clone()];
    for name in aliases.into_iter().flatten().chain(&short_id_and_hostname) {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
    names
}

fn text_or_empty(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn convert(settings: Value) -> Result<EndpointConfig, String> {
        standalone_endpoint_spec(AttachmentNetwork::Bridge, &serde_json::from_value(settings).unwrap())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn settings_are_shown_as_they_were_requested() {
        let ipam = json!({ "IPv4Address": "10.9.0.5", "LinkLocalIPs": ["169.254.0.7"] });
        let settings = json!({
            "Aliases": ["db"], "IPAMConfig": ipam, "MacAddress": "02:00:00:00:00:07", "NetworkID": "bridge",
            "Links": ["cache:store"], "GwPriority": -2,
        });
        let config = convert(settings.clone()).unwrap();
        assert_eq!(config.address, "10.9.0.5".parse().ok());
        assert_eq!(requested_settings(&config), serde_json::from_value(settings).unwrap());
    }

    #[test]
    fn invalid_addresses_are_refused() {
        for (settings, expected) in [
            (json!({ "IPAMConfig": { "IPv4Address": "10.9" } }), "'10.9'"),
            (
                json!({ "IPAMConfig": { "LinkLocalIPs": ["10.9.0.5"] } }),
                "169.254.0.0/16",
            ),
            (json!({ "MacAddress": "03:42:00:00:00:01" }), "MacAddress"),
            (json!({ "Links": ["a:b:c"] }), "bad format for links"),
        ] {
            assert!(convert(settings).unwrap_err().contains(expected), "{expected}");
        }
    }
}
