//! Parses the DNS defaults of containers, which replace the corresponding lines of the host's `resolv.conf`.

use std::net::IpAddr;

use shoal_proto::model::DnsConfig;

use super::error::SettingsError;
use super::value::Values;

pub(super) fn parse(values: &Values) -> Result<DnsConfig, SettingsError> {
    let read = |flag: &str, is_valid: fn(&str) -> bool, remedy: &str| {
        let all = values.all(flag);
        if let Some(value) = all.iter().find(|value| !is_valid(value)) {
            return Err(SettingsError::invalid(flag, value, remedy));
        }
        Ok(all)
    };
    Ok(DnsConfig {
        nameservers: read(
            "dns",
            |text| text.parse::<IpAddr>().is_ok(),
            "expected one IP address, without a port",
        )?,
        search: read("dns-search", is_word, "expected one domain, or . for none")?,
        options: read("dns-opt", is_word, "expected one resolv.conf option, such as ndots:2")?,
    })
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.contains(|character: char| character.is_whitespace() || character.is_control())
}
