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

/// Parses `NAME[.FIELD]=VALUE` and returns the name and the value. Fails unless the configuration allows it.
pub(super) fn parse_assignment(config: &PluginConfig, text: &str) -> Result<(String, String), Error> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    if key.is_empty() || text.contains('\0') {
        return Err(Error::Setting(format!(
            "invalid format, must be <name>[.<field>][=<value>]: {key:?}"
        )));
    }
    let (name, field) = match key.rsplit_once('.') {
        Some((name, field)) if find(config, key).is_none() => (name, Some(field)),
        _ => (key, None),
    };
    match find(config, name) {
        None => Err(Error::Setting(format!(
            "setting {name:?} not found in the plugin configuration: 'plugin inspect' lists the settings"
        ))),
        Some((_, Some(settable))) if field.is_none_or(|field| field == settable) => Ok((name.into(), value.into())),
        Some(_) => Err(Error::Setting(format!("{key:?} is not settable"))),
    }
}

/// Returns whether the user's value for a setting applies after an upgrade. It must be of the same kind: a variable that
/// became a mount's source would grant a host path that no prompt has shown.
pub(super) fn survives_upgrade(old: &PluginConfig, new: &PluginConfig, name: &str) -> bool {
    let kind = |config| find(config, name).and_then(|(setting, field)| field.map(|_| discriminant(&setting)));
    kind(new).is_some() && kind(new) == kind(old)
}

/// Returns the configuration's values, with the user's in place of the defaults.
pub(super) fn resolve(config: &PluginConfig, overrides: &Overrides) -> PluginSettings {
    let mut env = config.env.clone();
    let (mut args, mut mounts, mut devices) = (
        config.args.value.clone(),
        config.mounts.clone(),
        config.linux.devices.clone(),
    );
    for (name, value) in overrides {
        match find(config, name).and_then(|(setting, field)| field.map(|_| setting)) {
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

/// Returns the first setting of this name, and the name of its field if that is settable.
fn find(config: &PluginConfig, name: &str) -> Option<(Setting, Option<&'static str>)> {
    let env = config
        .env
        .iter()
        .enumerate()
        .map(|(at, it)| (&it.name, &it.settable, Setting::Env(at), "value"));
    let mounts = config
        .mounts
        .iter()
        .enumerate()
        .map(|(at, it)| (&it.name, &it.settable, Setting::Mount(at), "source"));
    let devices = config.linux.devices.iter().enumerate();
    let devices = devices.map(|(at, it)| (&it.name, &it.settable, Setting::Device(at), "path"));
    let args = (&config.args.name, &config.args.settable, Setting::Args, "value");
    let (_, settable, setting, field) = env.chain(mounts).chain(devices).chain([args]).find(|it| it.0 == name)?;
    Some((setting, settable.iter().any(|it| it == field).then_some(field)))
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
        let (old, new) = (config(), new.unwrap());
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
