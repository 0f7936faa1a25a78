//! `--default-network-opt`: driver options for new networks that do not set them.
//!
//! An option that Shoal does not support is ignored with a warning, unless it would restrict or encrypt traffic.

use std::collections::BTreeMap;

use shoal_api::types::NetworkCreateRequest;
use shoal_network::supports_option;
use shoal_proto::model::{Labels, LocalDriver};

use super::error::SettingsError;
use super::value::Values;

const FLAG: &str = "default-network-opt";
const ENABLE_IPV4: &str = "com.docker.network.enable_ipv4";
const ENABLE_IPV6: &str = "com.docker.network.enable_ipv6";
/// Parts of the names of options that protect a network.
const PROTECTIVE: [&str; 5] = [
    "enable_icc",
    "host_binding_ip",
    "inhibit_ipv4",
    "gateway_mode",
    "encrypted",
];

/// The default options, by driver.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkDefaults(BTreeMap<String, Labels>);

impl NetworkDefaults {
    pub(super) fn parse(values: &Values, warnings: &mut Vec<String>) -> Result<Self, SettingsError> {
        let mut defaults = Self::default();
        for text in values.all(FLAG).iter().filter(|text| !text.is_empty()) {
            let Some((driver, options)) = parse_options(text) else {
                warn_or_refuse(text.clone(), warnings)?;
                continue;
            };
            for (key, value) in options {
                if is_supported(driver, &key, &value) {
                    defaults.0.entry(driver.to_owned()).or_default().insert(key, value);
                } else {
                    warn_or_refuse(format!("{driver}={key}={value}"), warnings)?;
                }
            }
        }
        Ok(defaults)
    }

    /// Adds the defaults of the request's driver. The ingress network, config-only networks and the networks created
    /// from those get none.
    pub fn apply(&self, request: &mut NetworkCreateRequest) {
        let has_template = request
            .config_from
            .as_ref()
            .is_some_and(|from| !from.network.is_empty());
        if request.ingress || request.config_only || has_template {
            return;
        }
        let driver = if request.driver.is_empty() {
            "bridge"
        } else {
            request.driver.as_str()
        };
        for (key, value) in self.0.get(driver).into_iter().flatten() {
            if request.options.contains_key(key) {
                continue;
            }
            match key.as_str() {
                ENABLE_IPV4 => request.enable_ipv4 = request.enable_ipv4.or(value.parse().ok()),
                ENABLE_IPV6 => request.enable_ipv6 = request.enable_ipv6.or(value.parse().ok()),
                _ => {
                    request.options.insert(key.clone(), value.clone());
                }
            }
        }
    }
}

/// Reads `DRIVER=KEY=VALUE` from the command line, or `DRIVER={"KEY":"VALUE"}` from the configuration file.
fn parse_options(text: &str) -> Option<(&str, Labels)> {
    let (driver, options) = text.split_once('=')?;
    if options.starts_with('{') {
        return Some((driver, serde_json::from_str(options).ok()?));
    }
    let (key, value) = options.split_once('=').unwrap_or((options, ""));
    Some((driver, [(key.to_owned(), value.to_owned())].into()))
}

fn is_supported(driver: &str, key: &str, value: &str) -> bool {
    if [ENABLE_IPV4, ENABLE_IPV6].contains(&key) {
        return value.parse::<bool>().is_ok();
    }
    match LocalDriver::from_name(driver) {
        Some(driver) => supports_option(driver, key, value),
        None => driver == "overlay" && matches!(key, "encrypted" | "com.docker.network.driver.mtu"),
    }
}

/// Warns about an unsupported option, or fails if the option would protect a network.
fn warn_or_refuse(value: String, warnings: &mut Vec<String>) -> Result<(), SettingsError> {
    if PROTECTIVE.iter().any(|name| value.contains(name)) {
        let missing = "does not have this option or value for that driver";
        return Err(SettingsError::Unsupported {
            flag: FLAG,
            key: "default-network-opts",
            value,
            missing,
        });
    }
    warnings.push(format!(
        "ignoring --{FLAG} '{value}': expected DRIVER=KEY=VALUE with an option that Shoal supports"
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_fill_in_what_the_request_leaves_out() {
        let flags = r#"--default-network-opt bridge=com.docker.network.driver.mtu=1400 --default-network-opt bridge=odd=1
            --default-network-opt bridge={"com.docker.network.enable_ipv6":"true","com.docker.network.bridge.enable_icc":"false"}
            --default-network-opt overlay=encrypted=true"#;
        let mut warnings = Vec::new();
        let defaults = NetworkDefaults::parse(&Values::from_arguments(flags), &mut warnings).unwrap();
        assert!(
            matches!(&warnings[..], [warning] if warning.contains("bridge=odd=1")),
            "{warnings:?}"
        );
        let options = [("com.docker.network.driver.mtu".to_owned(), "1300".to_owned())].into();
        let mut request = NetworkCreateRequest {
            options,
            ..NetworkCreateRequest::default()
        };
        defaults.apply(&mut request);
        assert_eq!(request.options.values().collect::<Vec<_>>(), ["false", "1300"]);
        assert_eq!(request.enable_ipv6, Some(true));
    }

    #[test]
    fn an_unsupported_restriction_is_refused() {
        let flag = "--default-network-opt=bridge=com.docker.network.bridge.inhibit_ipv4=true";
        let error = NetworkDefaults::parse(&Values::from_arguments(flag), &mut Vec::new())
            .unwrap_err()
            .to_string();
        assert!(error.starts_with(flag) && error.contains("not supported"), "{error}");
    }
}
