//! The values of `plugin set`. Only user-set values are stored, so an upgrade applies the new defaults. No I/O.

use std::collections::BTreeMap;
use std::mem::discriminant;

use shoal_api::types::{PluginConfig, PluginSettings};

use super::error::ManagedPluginError as Error;

/// The user's values, by the name of the setting.
pub(super) type Overrides = BTreeMap<String, String>;

/// A setting, with its index in the configuration.
#[derive(Debug, Clone, Copy)]
enum Setting {
    Env(usize),
    Mount(usize),
    Device(usize),
    Args,
}

impl Setting {
    /// Returns the one field of this kind of setting that `plugin set` can change.
    fn field(self) -> &'static str {
        match self {
            Self::Env(_) | Self::Args => "value",
            Self::Mount(_) => "source",
            Self::Device(_) => "path",
        }
    }

    /// Returns whether the configuration lets the user change that field.
    fn is_settable(self, config: &PluginConfig) -> bool {
        let settable = match self {
            Self::Env(at) => &config.env[at].settable,
            Self::Mount(at) => &config.mounts[at].settable,
            Self::Device(at) => &config.linux.devices[at].settable,
            Self::Args => &config.args.settable,
        };
        settable.iter().any(|field| field == self.field())
    }
}

/// Parses `NAME[.FIELD]=VALUE` and returns the name and the value. Fails unless the configuration allows it.
pub(super) fn parse_assignment(config: &PluginConfig, text: &str) -> Result<(String, String), Error> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    if key.is_empty() || text.contains('\0') {
        return Err(Error::Setting(format!(
            "invalid format, must be <name>[.<field>][=<value>]: {key:?}"
        )));
    }
    // A setting's name may itself contain a dot, so the key is split only if it is not a name as a whole.
    let (name, field) = match key.rsplit_once('.') {
        Some((name, field)) if find(config, key).is_none() => (name, Some(field)),
        _ => (key, None),
    };
    let Some(setting) = find(config, name) else {
        return Err(Error::Setting(format!(
            "setting {name:?} not found in the plugin configuration: 'plugin inspect' lists the settings"
        )));
    };
    let names_other_field = field.is_some_and(|field| field != setting.field());
    if !setting.is_settable(config) || names_other_field {
        return Err(Error::Setting(format!("{key:?} is not settable")));
    }
    Ok((name.into(), value.into()))
}

/// Returns whether the user's value for a setting applies after an upgrade. It must be of the same kind: a variable that
/// became a mount's source would grant a host path that no prompt has shown.
pub(super) fn survives_upgrade(old: &PluginConfig, new: &PluginConfig, name: &str) -> bool {
    match (find_settable(old, name), find_settable(new, name)) {
        (Some(old), Some(new)) => discriminant(&old) == discriminant(&new),
        _ => false,
    }
}

/// Returns the configuration's values, with the user's in place of the defaults.
pub(super) fn resolve(config: &PluginConfig, overrides: &Overrides) -> PluginSettings {
    let mut env = config.env.clone();
    let mut args = config.args.value.clone();
    let mut mounts = config.mounts.clone();
    let mut devices = config.linux.devices.clone();
    for (name, value) in overrides {
        match find_settable(config, name) {
            Some(Setting::Env(at)) => env[at].value = Some(value.clone()),
            Some(Setting::Mount(at)) => mounts[at].source = Some(value.clone()),
            Some(Setting::Device(at)) => devices[at].path = Some(value.clone()),
            Some(Setting::Args) => {
                args = value
                    .split(' ')
                    .filter(|word| !word.is_empty())
                    .map(Into::into)
                    .collect()
            }
            None => {}
        }
    }
    let env = env
        .into_iter()
        .filter_map(|variable| Some(format!("{}={}", variable.name, variable.value?)))
        .collect();
    PluginSettings {
        args,
        devices,
        env,
        mounts,
    }
}

/// Returns the first setting of this name.
fn find(config: &PluginConfig, name: &str) -> Option<Setting> {
    if let Some(at) = config.env.iter().position(|variable| variable.name == name) {
        return Some(Setting::Env(at));
    }
    if let Some(at) = config.mounts.iter().position(|mount| mount.name == name) {
        return Some(Setting::Mount(at));
    }
    if let Some(at) = config.linux.devices.iter().position(|device| device.name == name) {
        return Some(Setting::Device(at));
    }
    (config.args.name == name).then_some(Setting::Args)
}

fn find_settable(config: &PluginConfig, name: &str) -> Option<Setting> {
    find(config, name).filter(|setting| setting.is_settable(config))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::plugins::config::tests::parse_with;

    fn config() -> PluginConfig {
        let extra = json!({
            "env": [{"name": "DEBUG", "settable": ["value"], "value": "0"}, {"name": "a.b", "settable": ["value"]},
                    {"name": "FIXED", "value": "1"}, {"name": "UNSET"}],
            "mounts": [{"name": "state", "settable": ["source"], "source": "/a", "destination": "/b", "type": "bind"}],
            "linux": {"devices": [{"name": "disk", "settable": ["path"], "path": "/dev/sda"}]},
            "args": {"name": "args", "settable": ["value"], "value": ["-q"]}
        });
        parse_with(extra).unwrap()
    }

    #[test]
    fn each_kind_of_setting_replaces_its_default() {
        let config = config();
        assert_eq!(resolve(&config, &Overrides::new()).env, ["DEBUG=0", "FIXED=1"]);
        let texts = [
            "DEBUG.value=x=y",
            "a.b=c",
            "state.source=/new",
            "disk=/dev/sdb",
            "args=-v --all",
        ];
        let settings = resolve(
            &config,
            &texts.map(|text| parse_assignment(&config, text).unwrap()).into(),
        );
        assert_eq!(settings.env, ["DEBUG=x=y", "a.b=c", "FIXED=1"]);
        assert_eq!(settings.mounts[0].source.as_deref(), Some("/new"));
        assert_eq!(settings.devices[0].path.as_deref(), Some("/dev/sdb"));
        assert_eq!(settings.args, ["-v", "--all"]);
    }

    #[test]
    fn an_upgrade_keeps_only_settings_of_the_same_kind() {
        let new = parse_with(json!({
            "env": [{"name": "a.b", "settable": ["value"]}],
            "mounts": [{"name": "DEBUG", "settable": ["source"], "destination": "/b", "type": "bind"}]
        }));
        let old = config();
        let new = new.unwrap();
        assert_eq!(
            ["a.b", "DEBUG", "disk"].map(|name| survives_upgrade(&old, &new, name)),
            [true, false, false]
        );
    }

    #[test]
    fn other_assignments_are_refused() {
        for (text, reason) in [
            ("=1", "invalid format"),
            ("FIXED=2", r#""FIXED" is not settable"#),
            ("state.destination=/c", r#""state.destination" is not settable"#),
            ("OTHER=1", r#"setting "OTHER" not found in the plugin configuration"#),
        ] {
            let error = parse_assignment(&config(), text).unwrap_err().to_string();
            assert!(error.starts_with(reason), "{error}");
        }
    }
}
