//! Turns the `proxies` setting of `config.json` into environment variables for containers and arguments for builds.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use shoal_console::error::Error;

use crate::endpoint::Endpoint;

#[derive(Default, Deserialize)]
struct Settings {
    /// By the daemon's address, or `default`.
    proxies: Option<BTreeMap<String, Value>>,
}

impl Endpoint {
    /// Adds the proxy settings for this daemon to `variables`, which are `NAME=VALUE` entries. For example, `httpProxy`
    /// becomes `HTTP_PROXY` and `http_proxy`. A name that `variables` already has keeps its value.
    pub fn with_proxy_variables(&self, mut variables: Vec<String>) -> Result<Vec<String>, Error> {
        let proxies = self.config.settings::<Settings>()?.proxies.unwrap_or_default();
        let Some(proxy) = proxies.get(&self.host.to_string()).or(proxies.get("default")) else {
            return Ok(variables);
        };
        for kind in ["http", "https", "ftp", "all", "no"] {
            let Some(value) = proxy[format!("{kind}Proxy")].as_str().filter(|value| !value.is_empty()) else {
                continue;
            };
            let lower = format!("{kind}_proxy");
            for name in [lower.to_ascii_uppercase(), lower] {
                let is_set = variables
                    .iter()
                    .any(|variable| variable.split('=').next() == Some(&name));
                if !is_set {
                    variables.push(format!("{name}={value}"));
                }
            }
        }
        Ok(variables)
    }
}
