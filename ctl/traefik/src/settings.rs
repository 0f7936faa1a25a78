//! Traefik's settings as flat keys in lower case, whether they come from labels, arguments, variables or files.

use std::collections::BTreeMap;

use serde_json::Value;
use shoal_compose::texts;

use crate::obstacle::Obstacle;

/// Keys such as `tls.certresolver`. A list of texts is joined with commas, as in labels.
pub(crate) type Settings = BTreeMap<String, String>;

/// Keeps both values of a repeated key, so that no middleware is lost.
pub(crate) fn add(settings: &mut Settings, key: String, value: &str) {
    let known = settings.entry(key).or_insert_with(|| value.to_owned());
    if known != value {
        *known = format!("{known},{value}");
    }
}

/// Adds the values of a file below `key`.
pub(crate) fn flatten(key: &str, value: &Value, settings: &mut Settings) {
    match value {
        Value::Object(members) if !members.is_empty() => {
            for (name, member) in members {
                // The third part of a key is an object's name, which can have dots in a file.
                let name = if key.matches('.').count() == 1 {
                    name.replace('.', " ")
                } else {
                    name.clone()
                };
                flatten(
                    format!("{key}.{}", name.to_lowercase()).trim_start_matches('.'),
                    member,
                    settings,
                );
            }
        }
        Value::Object(_) => add(settings, key.to_owned(), "true"),
        other => add(settings, key.to_owned(), &texts(other).join(",")),
    }
}

/// Returns the settings whose keys have a prefix, without it.
pub(crate) fn section(settings: &Settings, prefix: &str) -> Settings {
    settings
        .iter()
        .filter_map(|(key, value)| Some((key.strip_prefix(prefix)?.to_owned(), value.clone())))
        .collect()
}

/// Reads a boolean as Traefik does.
pub(crate) fn is_true(value: &str) -> bool {
    matches!(value.to_ascii_lowercase().as_str(), "true" | "t" | "1")
}

/// Splits a value at its commas.
pub(crate) fn list(value: Option<&String>) -> Vec<String> {
    let items = value.into_iter().flat_map(|value| value.split(',')).map(str::trim);
    items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// Fails if a setting is not in `known`, which is separated by spaces. A known key includes those below it.
/// Only a list of objects can have indexes, because a list of texts is read from its own key.
pub(crate) fn check_known(settings: &Settings, known: &str) -> Result<(), Obstacle> {
    let is_known = |key: &str| {
        known
            .split(' ')
            .filter_map(|it| key.strip_prefix(it))
            .any(|rest| rest.is_empty() || rest.starts_with('.') || (rest.starts_with('[') && rest.contains("].")))
    };
    match settings
        .iter()
        .find(|(key, value)| !is_known(key) || value.contains("{{"))
    {
        Some((key, _)) if is_known(key) => Err(Obstacle(format!("{key} has a template: write its value"))),
        Some((key, _)) => Err(Obstacle(format!("Shoal has no equivalent of {key}"))),
        None => Ok(()),
    }
}
