//! Merges stack files. Maps are merged by key, list entries are replaced by their identity (such as a mount's target),
//! and other values are overridden. If a value has two syntaxes, both sides are normalized first.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::DECLARATIONS;
use super::document::{entries, texts};

/// Returns `base` with `overlay` merged over it. As in Docker, a network, volume, secret or config that is declared
/// again replaces the earlier declaration as a whole.
pub(super) fn merge_documents(mut base: Value, overlay: Value) -> Value {
    for section in DECLARATIONS {
        if let Some(Value::Object(earlier)) = base.get_mut(section)
            && let Some(later) = overlay[section].as_object()
        {
            earlier.retain(|name, _| !later.contains_key(name));
        }
    }
    merge_value(NO_RULE, base, overlay, Rules::Stack)
}

/// Returns the keys of declarations that are lost because a later document declares the object again without them.
pub fn replaced_keys(documents: &[Value]) -> Vec<String> {
    let mut lost = Vec::new();
    for section in DECLARATIONS {
        let mut declared = BTreeMap::new();
        for document in documents {
            for (name, later) in entries(&document[section]) {
                let Some(earlier) = declared.insert(name, later) else {
                    continue;
                };
                for (key, _) in entries(earlier) {
                    if later.get(key).is_none() {
                        lost.push(format!("{section}.{name}.{key}"));
                    }
                }
            }
        }
    }
    lost
}

/// Like [`merge_documents`], but by the rules of Compose, in which declarations are merged too. It also merges two
/// services.
pub fn merge_projects(base: Value, overlay: Value) -> Value {
    merge_value(NO_RULE, base, overlay, Rules::Project)
}

/// Keeps only the last of the entries in a service's lists that have the same target, as Compose does.
pub(super) fn remove_repeats(service: &mut Value) {
    for key in ["volumes", "secrets", "configs", "tmpfs"] {
        let Some(entries) = service.get_mut(key).and_then(Value::as_array_mut) else {
            continue;
        };
        // In the reversed list, the first entry for each target is the one to keep.
        let mut seen_targets = BTreeSet::new();
        entries.reverse();
        entries.retain(|entry| match target(key, entry) {
            Some(target) => seen_targets.insert(target),
            None => true,
        });
        entries.reverse();
    }
}

/// Returns the path in the container that an entry of the list `key` is for.
fn target(key: &str, entry: &Value) -> Option<String> {
    let target = match entry.as_str() {
        // `TARGET[:OPTIONS]`
        Some(text) if key == "tmpfs" => text.split(':').next()?,
        // `SOURCE:TARGET[:OPTIONS]`, or a single path or name.
        Some(text) => text.split(':').nth(1).unwrap_or(text),
        // The long syntax, in which the target defaults to the source.
        None => entry["target"]
            .as_str()
            .filter(|target| !target.is_empty())
            .or(entry["source"].as_str())?,
    };
    // A secret's or config's target can be relative to its default directory. Removing that directory makes both
    // spellings equal.
    let directory = if key == "secrets" { "/run/secrets/" } else { "/" };
    let relative = target.strip_prefix(directory).unwrap_or(target);
    Some(relative.trim_end_matches('/').to_owned())
}

/// Removes the value at `path`. The last key may name an entry in a list of `KEY=VALUE`.
pub fn cut(value: &mut Value, path: &[String]) {
    match (value, path) {
        (Value::Object(entries), [key]) => {
            entries.shift_remove(key);
        }
        (Value::Array(pairs), [key]) => {
            pairs.retain(|pair| pair.as_str().and_then(|pair| pair.split('=').next()) != Some(key))
        }
        (value, [key, rest @ ..]) => {
            if let Some(inner) = value.get_mut(key) {
                cut(inner, rest);
            }
        }
        (_, []) => {}
    }
}

/// Converts a `build` that is only a path to the long syntax.
pub(super) fn long_build(build: Value) -> Value {
    if build.is_string() {
        serde_json::json!({"context": build})
    } else {
        build
    }
}

/// Whose rules a merge follows: those of `docker stack deploy`, or those of Compose.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rules {
    Stack,
    Project,
}

/// Stands in for the key of a value that has no special rule for merging.
const NO_RULE: &str = "";

/// Merges the two values that the files have for `key`, which selects the rule. The first arms handle null, and bring
/// values that have two syntaxes into one. The last arms merge mappings and lists, and override single values.
fn merge_value(key: &str, base: Value, overlay: Value, rules: Rules) -> Value {
    let is_project = rules == Rules::Project;
    match (base, overlay) {
        // In Compose, null resets a command to the image's. For any other key, it changes nothing.
        (_, Value::Null) if is_project && matches!(key, "command" | "entrypoint" | "test") => Value::Null,
        (base, Value::Null) => base,
        // A host name can have several addresses, so only an equal entry is replaced. `=` and `:` mean the same.
        (base, overlay) if is_project && key == "extra_hosts" => {
            merge_strings(pair_list(base), pair_list(overlay), |host| Some(host.replace('=', ":")))
        }
        // A list of names stands for the default condition, which replaces an earlier file's condition.
        (base, Value::Array(names)) if is_project && key == "depends_on" => {
            let started = |name| (name, serde_json::json!({"condition": "service_started"}));
            let long_syntax: Value = names.iter().flat_map(texts).map(started).collect();
            merge_value(key, base, long_syntax, rules)
        }
        (base, overlay) if key == "build" && base.is_string() != overlay.is_string() => {
            merge_value(key, long_build(base), long_build(overlay), rules)
        }
        // Build arguments that are a list in one file and a mapping in the other are merged like variables.
        (base, overlay) if key == "args" && base.is_array() != overlay.is_array() => {
            merge_value("environment", base, overlay, rules)
        }
        (base, overlay) if KEYS_WITH_PAIRS.contains(&key) => {
            merge_strings(pair_list(base), pair_list(overlay), pair_key)
        }
        (base, overlay) if KEYS_WITH_STRING_OR_LIST.contains(&key) => {
            merge_strings(one_or_more(base), one_or_more(overlay), whole_text)
        }
        (base @ Value::Array(_), overlay @ Value::Object(_)) if matches!(key, "networks" | "depends_on") => {
            merge_value(key, list_to_map(base), overlay, rules)
        }
        (base @ Value::Object(_), overlay @ Value::Array(_)) if matches!(key, "networks" | "depends_on") => {
            merge_value(key, base, list_to_map(overlay), rules)
        }
        (Value::Object(base), Value::Object(overlay)) if key == "logging" && is_other_driver(&base, &overlay) => {
            Value::Object(overlay)
        }
        (Value::Object(base), Value::Object(overlay)) => merge_mappings(key, base, overlay, rules),
        (Value::Array(base), Value::Array(overlay)) => match rules {
            Rules::Stack => merge_stack_lists(key, base, overlay),
            Rules::Project => merge_project_lists(key, base, overlay),
        },
        (_, overlay) => overlay,
    }
}

fn merge_mappings(key: &str, mut base: Map<String, Value>, overlay: Map<String, Value>, rules: Rules) -> Value {
    // A name that the user has chosen must not select a rule.
    let has_names = KEYS_WITH_USER_NAMES.contains(&key) || key == "depends_on";
    for (inner_key, value) in overlay {
        if let Some(earlier) = base.get_mut(&inner_key) {
            let rule = if has_names { NO_RULE } else { &inner_key };
            *earlier = merge_value(rule, earlier.take(), value, rules);
        } else {
            base.insert(inner_key, value);
        }
    }
    Value::Object(base)
}

fn merge_stack_lists(key: &str, base: Vec<Value>, overlay: Vec<Value>) -> Value {
    match key {
        "command" | "entrypoint" | "test" | "aliases" => Value::Array(overlay),
        "ports" => merge_lists(base, overlay, published_port),
        "volumes" => merge_entries(base, overlay, "target", |text| text.split(':').nth(1).or(Some(text))),
        "secrets" | "configs" => merge_entries(base, overlay, "source", |text| Some(text)),
        _ => merge_strings(base, overlay, whole_text),
    }
}

fn merge_project_lists(key: &str, mut base: Vec<Value>, overlay: Vec<Value>) -> Value {
    match key {
        "command" | "entrypoint" | "test" => Value::Array(overlay),
        "ports" => merge_lists(base, overlay, address_and_published_port),
        "volumes" | "secrets" | "configs" | "devices" => merge_lists(base, overlay, |entry| target(key, entry)),
        "pre_start" | "post_start" | "pre_stop" => {
            base.extend(overlay);
            Value::Array(base)
        }
        "config" => merge_subnets(&base, overlay),
        _ => merge_strings(base, overlay, whole_text),
    }
}

/// Merges a network's `ipam.config`. Only the subnets of `overlay` remain, each merged over its entry in `base`.
fn merge_subnets(base: &[Value], overlay: Vec<Value>) -> Value {
    let mut subnets = Vec::new();
    for later in overlay {
        let earlier = base.iter().find(|earlier| earlier["subnet"] == later["subnet"]);
        subnets.push(merge_projects(earlier.cloned().unwrap_or_default(), later));
    }
    Value::Array(subnets)
}

/// The identity of a port in Compose, where the same port can be published on several addresses.
fn address_and_published_port(port: &Value) -> Option<String> {
    let published = published_port(port)?;
    Some(format!("{} {published}", address(port)))
}

/// Returns the address that a port is published on. It is empty for all addresses.
fn address(port: &Value) -> &str {
    let address = match port.as_str() {
        // The short syntax is `ADDRESS:PUBLISHED:TARGET`.
        Some(text) => text.rsplitn(3, ':').nth(2),
        None => port["host_ip"].as_str(),
    };
    address
        .filter(|address| *address != "0.0.0.0")
        .unwrap_or_default()
        .trim_matches(['[', ']'])
}

/// Converts `{A: b, C: , D: [e, f]}` to `["A=b", "C", "D=e", "D=f"]`. A list is returned unchanged.
pub fn map_to_list(value: Value) -> Value {
    let Value::Object(map) = value else { return value };
    let pairs = |(name, value): (String, Value)| match value {
        Value::Null => vec![name],
        value => texts(&value).iter().map(|text| format!("{name}={text}")).collect(),
    };
    map.into_iter().flat_map(pairs).collect()
}

/// Converts `[front, back]` to `{front: , back: }`.
pub(super) fn list_to_map(value: Value) -> Value {
    let name = |element: Value| element.as_str().map(|name| (name.to_owned(), Value::Null));
    Value::Object(elements(value).into_iter().filter_map(name).collect())
}

/// Returns the `KEY=VALUE` entries of a value that is written as a mapping or as a list.
fn pair_list(value: Value) -> Vec<Value> {
    elements(map_to_list(value))
}

/// The identity of a `KEY=VALUE` entry, which replaces an entry with the same key.
fn pair_key(pair: &str) -> Option<String> {
    pair.split('=').next().map(str::to_owned)
}

/// The identity of an entry that replaces only an equal one.
fn whole_text(text: &str) -> Option<String> {
    Some(text.to_owned())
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
    if let Value::Array(elements) = value {
        elements
    } else {
        Vec::new()
    }
}

/// Returns the identity of a port: `PUBLISHED/PROTOCOL`. Returns `None` if the file leaves the published port to the
/// swarm.
fn published_port(entry: &Value) -> Option<String> {
    let (published, protocol) = match entry {
        Value::String(text) => {
            // `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]`
            let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
            (ports.rsplit(':').nth(1)?.to_owned(), protocol)
        }
        _ => (
            entry.get("published")?.to_string().replace('"', ""),
            entry["protocol"].as_str().unwrap_or("tcp"),
        ),
    };
    if matches!(published.as_str(), "" | "0" | "null") {
        return None;
    }
    Some(format!("{published}/{}", protocol.to_lowercase()))
}

/// Merges two lists, replacing entries with the same identity. `of_text` extracts the identity from the short syntax,
/// and `field` holds it in the long syntax.
fn merge_entries(base: Vec<Value>, overlay: Vec<Value>, field: &str, of_text: fn(&str) -> Option<&str>) -> Value {
    let identity = |entry: &Value| match entry {
        Value::Object(fields) => fields
            .get(field)
            .map(|value| value.to_string().trim_matches('"').to_owned()),
        Value::String(text) => of_text(text).map(str::to_owned),
        _ => None,
    };
    merge_lists(base, overlay, identity)
}

fn merge_strings(base: Vec<Value>, overlay: Vec<Value>, identity: fn(&str) -> Option<String>) -> Value {
    merge_lists(base, overlay, |entry| entry.as_str().and_then(identity))
}

/// What two list entries must have in common for one to replace the other.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum EntryKey {
    Identity(String),
    WholeEntry(String),
}

/// Appends `overlay` to the entries of `base` that it does not replace. An entry without an identity is compared as a
/// whole.
fn merge_lists(mut base: Vec<Value>, overlay: Vec<Value>, identity: impl Fn(&Value) -> Option<String>) -> Value {
    let key = |entry: &Value| match identity(entry) {
        Some(text) => EntryKey::Identity(text),
        None => EntryKey::WholeEntry(entry.to_string()),
    };
    // Only `base` is filtered, so entries of the same file never replace each other.
    let replaced: BTreeSet<_> = overlay.iter().map(key).collect();
    base.retain(|known| !replaced.contains(&key(known)));
    base.extend(overlay);
    Value::Array(base)
}

/// Keys whose values are maps with user-chosen names, which must not be interpreted as schema keys.
const KEYS_WITH_USER_NAMES: &[&str] = &[
    "services",
    "networks",
    "volumes",
    "secrets",
    "configs",
    "ulimits",
    "options",
    "driver_opts",
];

/// Keys whose values can be either a map or a list of `KEY=VALUE`, possibly differing between files.
const KEYS_WITH_PAIRS: &[&str] = &["environment", "labels", "sysctls", "extra_hosts"];

/// Keys whose values are a string or a list of strings.
const KEYS_WITH_STRING_OR_LIST: &[&str] = &["dns", "dns_search", "tmpfs", "env_file", "label_file"];
