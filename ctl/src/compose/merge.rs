//! Merges stack files. Maps are merged by key, list entries are replaced by their identity (such as a mount's target),
//! and other values are overridden. If a value has two syntaxes, both sides are normalized first.

use serde_json::{Map, Value};
use shoal_collections::{SortedMap, SortedSet};

use super::DECLARATIONS;

/// Returns `base` with `overlay` merged over it. As in Docker, a network, volume, secret or config that is declared
/// again replaces the earlier declaration as a whole.
pub(super) fn merge_documents(mut base: Value, overlay: Value) -> Value {
    for section in DECLARATIONS {
        if let (Some(Value::Object(earlier)), Some(later)) = (base.get_mut(section), overlay[section].as_object()) {
            earlier.retain(|name, _| !later.contains_key(name));
        }
    }
    merge_value("", base, overlay)
}

/// Returns the keys of declarations that are lost because a later document declares the object again without them.
pub(crate) fn replaced_keys(documents: &[Value]) -> Vec<String> {
    let mut lost = Vec::new();
    for section in DECLARATIONS {
        let mut declared = SortedMap::new();
        for (name, later) in documents.iter().filter_map(|document| document[section].as_object()).flatten() {
            let earlier = declared.insert(name, later).and_then(Value::as_object);
            let keys = earlier.into_iter().flat_map(Map::keys).filter(|key| later.get(key).is_none());
            lost.extend(keys.map(|key| format!("{section}.{name}.{key}")));
        }
    }
    lost
}

/// Like [`merge_documents`], but declarations are merged too, as in Compose.
pub(crate) fn merge_projects(base: Value, overlay: Value) -> Value {
    merge_value("", base, overlay)
}

/// Removes the value at `path`. The last key may name an entry in a list of `KEY=VALUE`.
pub(crate) fn cut(value: &mut Value, path: &[String]) {
    match (value, path) {
        (Value::Object(entries), [key]) => drop(entries.shift_remove(key)),
        (Value::Array(pairs), [key]) => {
            pairs.retain(|pair| pair.as_str().and_then(|pair| pair.split('=').next()) != Some(key))
        }
        (value, [key, rest @ ..]) => value.get_mut(key).into_iter().for_each(|inner| cut(inner, rest)),
        (_, []) => {}
    }
}

pub(super) fn long_build(build: Value) -> Value {
    if build.is_string() { serde_json::json!({"context": build}) } else { build }
}

fn merge_value(key: &str, base: Value, overlay: Value) -> Value {
    match (base, overlay) {
        (base, Value::Null) => base,
        (base, overlay) if key == "build" && base.is_string() != overlay.is_string() => {
            merge_value(key, long_build(base), long_build(overlay))
        }
        (base, overlay) if key == "args" && base.is_array() != overlay.is_array() => {
            merge_value("environment", base, overlay)
        }
        (base, overlay) if PAIRS.contains(&key) => {
            merge_strings(elements(map_to_list(base)), elements(map_to_list(overlay)), |pair| {
                pair.split('=').next().map(str::to_owned)
            })
        }
        (base, overlay) if ONE_OR_MORE.contains(&key) => {
            merge_strings(one_or_more(base), one_or_more(overlay), |text| Some(text.to_owned()))
        }
        (base @ Value::Array(_), overlay @ Value::Object(_)) if matches!(key, "networks" | "depends_on") => {
            merge_value(key, list_to_map(base), overlay)
        }
        (base @ Value::Object(_), overlay @ Value::Array(_)) if matches!(key, "networks" | "depends_on") => {
            merge_value(key, base, list_to_map(overlay))
        }
        (Value::Object(base), Value::Object(overlay)) if key == "logging" && is_other_driver(&base, &overlay) => {
            Value::Object(overlay)
        }
        (Value::Object(mut base), Value::Object(overlay)) => {
            let has_names = NAMED.contains(&key);
            for (key, value) in overlay {
                match base.get_mut(&key) {
                    Some(before) => {
                        *before = merge_value(if has_names { "" } else { &key }, std::mem::take(before), value);
                    }
                    None => drop(base.insert(key, value)),
                }
            }
            Value::Object(base)
        }
        (Value::Array(base), Value::Array(overlay)) => match key {
            "command" | "entrypoint" | "test" | "aliases" => Value::Array(overlay),
            "ports" => merge_lists(base, overlay, published_port),
            "volumes" => merge_entries(base, overlay, "target", |text| text.split(':').nth(1).or(Some(text))),
            "secrets" | "configs" => merge_entries(base, overlay, "source", |text| Some(text)),
            _ => merge_strings(base, overlay, |text| Some(text.to_owned())),
        },
        (_, overlay) => overlay,
    }
}

/// Converts `{A: b, C: }` to `["A=b", "C"]`. A list is returned unchanged.
pub(super) fn map_to_list(value: Value) -> Value {
    let Value::Object(map) = value else { return value };
    let pair = |(name, value): (String, Value)| match value {
        Value::Null => Value::String(name),
        Value::String(text) => Value::String(format!("{name}={text}")),
        value => Value::String(format!("{name}={value}")),
    };
    Value::Array(map.into_iter().map(pair).collect())
}

/// Converts `[front, back]` to `{front: , back: }`.
pub(super) fn list_to_map(value: Value) -> Value {
    let name = |element: Value| element.as_str().map(|name| (name.to_owned(), Value::Null));
    Value::Object(elements(value).into_iter().filter_map(name).collect())
}

fn one_or_more(value: Value) -> Vec<Value> {
    match value {
        Value::Array(elements) => elements,
        Value::Null => Vec::new(),
        one => vec![one],
    }
}

/// Returns whether the two logging sections use different drivers, whose options must not be merged.
fn is_other_driver(base: &Map<String, Value>, overlay: &Map<String, Value>) -> bool {
    matches!((base.get("driver"), overlay.get("driver")), (Some(base), Some(overlay)) if base != overlay)
}

fn elements(value: Value) -> Vec<Value> {
    if let Value::Array(elements) = value { elements } else { Vec::new() }
}

/// Returns the identity of a port: `PUBLISHED/PROTOCOL`.
fn published_port(entry: &Value) -> Option<String> {
    let (published, protocol) = match entry {
        Value::String(text) => {
            let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
            (ports.rsplit(':').nth(1)?.to_owned(), protocol)
        }
        _ => (entry.get("published")?.to_string().replace('"', ""), entry["protocol"].as_str().unwrap_or("tcp")),
    };
    (!matches!(published.as_str(), "" | "0" | "null")).then(|| format!("{published}/{}", protocol.to_lowercase()))
}

/// Merges two lists, replacing entries with the same identity. `of_text` extracts the identity from the short syntax,
/// and `field` holds it in the long syntax.
fn merge_entries(base: Vec<Value>, overlay: Vec<Value>, field: &str, of_text: fn(&str) -> Option<&str>) -> Value {
    let identity = |entry: &Value| match entry {
        Value::Object(fields) => fields.get(field).map(|value| value.to_string().trim_matches('"').to_owned()),
        Value::String(text) => of_text(text).map(str::to_owned),
        _ => None,
    };
    merge_lists(base, overlay, identity)
}

fn merge_strings(base: Vec<Value>, overlay: Vec<Value>, identity: fn(&str) -> Option<String>) -> Value {
    merge_lists(base, overlay, |entry| entry.as_str().and_then(identity))
}

fn merge_lists(mut base: Vec<Value>, overlay: Vec<Value>, identity: impl Fn(&Value) -> Option<String>) -> Value {
    // An entry replaces only entries of earlier files, never one beside it.
    let key = |entry: &Value| identity(entry).ok_or_else(|| entry.to_string());
    let replaced: SortedSet<_> = overlay.iter().map(key).collect();
    base.retain(|known| !replaced.contains(&key(known)));
    base.extend(overlay);
    Value::Array(base)
}

/// Keys whose values are maps with user-chosen names, which must not be interpreted as schema keys.
const NAMED: &[&str] = &["services", "networks", "volumes", "secrets", "configs", "ulimits", "options", "driver_opts"];

/// Keys whose values can be either a map or a list of `KEY=VALUE`, possibly differing between files.
const PAIRS: &[&str] = &["environment", "labels", "sysctls", "extra_hosts"];

/// Keys whose values are a string or a list of strings.
const ONE_OR_MORE: &[&str] = &["dns", "dns_search", "tmpfs", "env_file"];
