//! Finds the entry point that a router's routes replace. Routes listen only for HTTP on port 80 and HTTPS on port 443.

use crate::config::Config;
use crate::obstacle::Obstacle;
use crate::settings::{Settings, is_true, list, section};

/// The entry points on which one router listens.
pub(crate) struct EntryPoints {
    names: Vec<String>,
    /// The static configuration of each. It is empty for a name that Traefik's configuration lacks.
    settings: Vec<Settings>,
    /// Whether the router names them itself, instead of relying on the defaults.
    are_named: bool,
    router_has_tls: bool,
}

/// The entry point that the routes replace.
pub(crate) struct EntryPoint<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) is_tls: bool,
}

impl EntryPoints {
    pub(crate) fn of_router(router: &Settings, config: &Config) -> Self {
        let all = section(&config.statics, "entrypoints.");
        let named = list(router.get("entrypoints"));
        let are_named = !named.is_empty();
        let names = if are_named { named } else { default_names(&all) };
        let settings_of = |name: &String| section(&all, &format!("{}.", name.to_lowercase()));
        Self {
            settings: names.iter().map(settings_of).collect(),
            names,
            are_named,
            router_has_tls: is_present(router, "tls"),
        }
    }

    pub(crate) fn has_https_port(&self) -> bool {
        self.on_port("443").is_some()
    }

    /// Returns whether the static configuration gives the address of every one of these entry points.
    pub(crate) fn are_all_known(&self) -> bool {
        self.settings.iter().all(|entry| entry.contains_key("address"))
    }

    /// Chooses HTTPS on port 443, or else HTTP on port 80.
    pub(crate) fn choose(&self) -> Result<EntryPoint<'_>, Obstacle> {
        let has_tls = |entry: &Settings| self.router_has_tls || is_present(entry, "http.tls");
        let http = self.on_port("80");
        if let Some(settings) = self.on_port("443") {
            // The TLS settings of an entry point from `--entrypoint` are unknown. A router that names port 443 and not
            // port 80 is therefore taken to use TLS.
            let names_only_https_port = self.are_named && http.is_none();
            if has_tls(settings) || names_only_https_port {
                return Ok(EntryPoint { settings, is_tls: true });
            }
        }
        if let Some(settings) = http
            && !has_tls(settings)
        {
            return Ok(EntryPoint {
                settings,
                is_tls: false,
            });
        }
        let names = self.names.join(",");
        Err(Obstacle(format!(
            "entry point {names} is neither HTTP on :80 nor HTTPS on :443: see --entrypoint"
        )))
    }

    /// Returns the settings of the first entry point that listens on this TCP port of all addresses.
    fn on_port(&self, port: &str) -> Option<&Settings> {
        self.settings.iter().find(|entry| {
            let address = entry.get("address").map_or("", String::as_str);
            let host = address.trim_end_matches("/tcp").strip_suffix(port);
            matches!(host, Some(":" | "0.0.0.0:" | "[::]:"))
        })
    }
}

impl EntryPoint<'_> {
    /// Returns whether it redirects all requests to another entry point.
    pub(crate) fn redirects(&self) -> bool {
        self.settings.contains_key("http.redirections.entrypoint.to")
    }
}

/// Returns the entry points of a router that names none: those marked `asDefault`, or else all.
fn default_names(all: &Settings) -> Vec<String> {
    let enabled_keys = all.iter().filter(|(_, value)| is_true(value)).map(|(key, _)| key);
    let marked: Vec<String> = enabled_keys
        .filter_map(|key| key.strip_suffix(".asdefault"))
        .map(str::to_owned)
        .collect();
    if !marked.is_empty() {
        return marked;
    }
    all.keys()
        .filter_map(|key| key.strip_suffix(".address"))
        .map(str::to_owned)
        .collect()
}

/// Returns whether a section such as `tls` is switched on, either by its own key or by a setting below it.
fn is_present(settings: &Settings, key: &str) -> bool {
    let is_on = settings.get(key).is_some_and(|value| value != "false");
    is_on || !section(settings, &format!("{key}.")).is_empty()
}
