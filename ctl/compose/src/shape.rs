//! Checks a document against the [`schema`](super::schema), so that every key at every depth is known.
//!
//! The check also normalizes the document. Afterwards it has no extension (`x-`) or ignored keys, every single value is
//! a string, and a null remains only where it means the same as an absent key.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::merge::map_to_list;
use super::schema::{FILE, Field, IGNORED_KEYS, OTHER_VERSION_KEYS, PROJECT_KEYS, Shape};
use super::scope::Dialect;
use super::yaml::child;
use crate::error::StackError;

/// Checks and normalizes a document. Returns the keys in it that have no effect in a swarm.
pub(super) fn normalize(document: &mut Value, dialect: Dialect) -> Result<BTreeSet<String>, StackError> {
    let checker = Checker {
        dialect,
        ..Checker::default()
    };
    check_document(document, checker)
}

/// Checks one of several files. Another file may supply a required key.
pub(super) fn check_part(mut document: Value, dialect: Dialect) -> Result<(), StackError> {
    let checker = Checker {
        is_part: true,
        dialect,
        ..Checker::default()
    };
    check_document(&mut document, checker).map(drop)
}

/// Like [`normalize`], for the part of a document at `path`.
pub(super) fn normalize_at(path: &str, value: &mut Value, shape: &Shape) -> Result<BTreeSet<String>, StackError> {
    let mut checker = Checker::default();
    checker.check_value(path, value, shape)?;
    Ok(checker.ignored)
}

fn check_document(document: &mut Value, mut checker: Checker) -> Result<BTreeSet<String>, StackError> {
    if !document.is_object() {
        return Err(StackError::NoMapping);
    }
    if checker.dialect != Dialect::Project {
        check_version(&document["version"])?;
    }
    checker.check_value("", document, &FILE)?;
    Ok(checker.ignored)
}

/// Accepts versions 2 and 3, which the Compose specification combines, and a file without a version.
fn check_version(version: &Value) -> Result<(), StackError> {
    let version = scalar(version).unwrap_or_default();
    let is_known = version.is_empty() || matches!(version.split('.').next(), Some("2" | "3"));
    if is_known {
        Ok(())
    } else {
        Err(StackError::Version(version))
    }
}

/// Walks a document together with the schema.
#[derive(Default)]
struct Checker {
    /// The document is one of several files, so a required key may be in another.
    is_part: bool,
    dialect: Dialect,
    /// The keys found so far that have no effect in a swarm.
    ignored: BTreeSet<String>,
}

impl Checker {
    /// Checks the value at `path` against `shape`, and normalizes it in place.
    fn check_value(&mut self, path: &str, value: &mut Value, shape: &Shape) -> Result<(), StackError> {
        let Some(form) = shape.form_of(value) else {
            return Err(StackError::at(
                path,
                format!("expected {}, found {}", shape.describe(), describe(value)),
            ));
        };
        match (form, &mut *value) {
            (Shape::List(shape), Value::Array(elements)) => {
                for (index, element) in elements.iter_mut().enumerate() {
                    self.check_value(&format!("{path}[{index}]"), element, shape)?;
                }
            }
            (Shape::Named(shape), Value::Object(entries)) => self.check_named_entries(path, entries, shape)?,
            (Shape::Variables, Value::Object(entries)) => {
                for (name, entry) in entries.iter_mut().filter(|(_, entry)| !entry.is_null()) {
                    self.check_value(&child(path, name), entry, &Shape::Text)?;
                }
                *value = map_to_list(value.take());
            }
            (Shape::Fields(fields), Value::Object(entries)) => self.check_fields(path, entries, fields)?,
            (_, single) => self.check_scalar(path, single, form)?,
        }
        Ok(())
    }

    /// Checks a string, a number or a boolean, and replaces it with its normalized text.
    fn check_scalar(&self, path: &str, value: &mut Value, shape: &Shape) -> Result<(), StackError> {
        let mut text = scalar(value).unwrap_or_default();
        if self.dialect == Dialect::Project && path.ends_with(".restart_policy.condition") {
            // Compose also takes the values of `restart` here.
            match text.as_str() {
                "always" | "unless-stopped" => "any".clone_into(&mut text),
                "no" => "none".clone_into(&mut text),
                _ => {}
            }
        }
        let invalid = |reason: String| StackError::at(path, format!("invalid value {text:?}: {reason}"));
        *value = normalize_text(&text, shape).map_err(invalid)?;
        Ok(())
    }

    /// Checks a mapping whose keys the user chooses, and whose values all have this `shape`.
    fn check_named_entries(
        &mut self,
        path: &str,
        entries: &mut Map<String, Value>,
        shape: &Shape,
    ) -> Result<(), StackError> {
        if matches!(path, "networks" | "volumes") {
            // Here, a name that starts with `x-` can be a real declaration, or an extension that only holds a YAML
            // anchor. An entry that is not a valid declaration is taken for an extension, and removed.
            let is_valid = |entry: &Value| Self::default().check_value("", &mut entry.clone(), shape).is_ok();
            entries.retain(|name, entry| !name.starts_with("x-") || entry.is_null() || is_valid(entry));
        }
        // Unlike a label or a driver option, an entry of these mappings means nothing without a value.
        let needs_values = [".options", ".sysctls", ".ulimits", ".extra_hosts"]
            .iter()
            .any(|key| path.ends_with(key));
        if needs_values {
            let unset = entries.iter().filter(|(_, entry)| entry.is_null());
            self.ignored.extend(unset.map(|(name, _)| child(path, name)));
            entries.retain(|_, entry| !entry.is_null());
        }
        for (name, entry) in entries {
            if entry.is_null() {
                *entry = if matches!(shape, Shape::Text) {
                    "".into()
                } else {
                    Map::new().into()
                };
            }
            self.check_value(&child(path, name), entry, shape)?;
        }
        Ok(())
    }

    /// Checks a mapping with fixed keys. It empties the mapping, and puts back only the keys that have an effect.
    fn check_fields(
        &mut self,
        path: &str,
        entries: &mut Map<String, Value>,
        fields: &[Field],
    ) -> Result<(), StackError> {
        let is_project = self.dialect == Dialect::Project;
        let project_fields = if is_project && is_service(fields) {
            PROJECT_KEYS
        } else {
            &[]
        };
        for (key, mut value) in std::mem::take(entries) {
            let mut known_fields = fields.iter().chain(project_fields);
            let Some((_, shape)) = known_fields.find(|(name, _)| *name == key) else {
                if !key.starts_with("x-") {
                    self.check_other_key(path, key, fields)?;
                }
                continue;
            };
            let needs_project = matches!(shape, Shape::InProject(_));
            if matches!(shape, Shape::Ignored) || (needs_project && !is_project) {
                self.ignored.insert(child(path, &key));
                continue;
            }
            // Null and an empty list mean the same as an absent key.
            if value.is_null() || value.as_array().is_some_and(Vec::is_empty) {
                continue;
            }
            self.check_value(&child(path, &key), &mut value, shape)?;
            entries.insert(key, value);
        }
        let is_missing = |(name, shape): &&Field| matches!(shape, Shape::Required(_)) && !entries.contains_key(*name);
        match fields.iter().find(is_missing) {
            Some((name, _)) if !self.is_part => Err(StackError::at(path, format!("{name} is missing"))),
            _ => Ok(()),
        }
    }

    /// Fails for a key that is not among `fields`, unless it is a service key that a swarm is known to ignore.
    fn check_other_key(&mut self, path: &str, key: String, fields: &[Field]) -> Result<(), StackError> {
        let location = path.to_owned();
        let is_service = is_service(fields);
        if is_service && IGNORED_KEYS.contains(&key.as_str()) {
            self.ignored.insert(key);
            return Ok(());
        }
        if is_service && let Some((_, instead)) = OTHER_VERSION_KEYS.iter().find(|(name, _)| *name == key) {
            return Err(StackError::OtherVersion { location, key, instead });
        }
        let ignored = if is_service { IGNORED_KEYS } else { &[] };
        let known = fields.iter().map(|(name, _)| *name).chain(ignored.iter().copied());
        let similar = most_similar(&key, known);
        Err(StackError::Key { location, key, similar })
    }
}

/// Returns whether these are the fields of a service, which alone have the key `deploy`.
fn is_service(fields: &[Field]) -> bool {
    fields.iter().any(|(name, _)| *name == "deploy")
}

/// Returns the known key that `key` is most likely a misspelling of.
fn most_similar(key: &str, known: impl Iterator<Item = &'static str>) -> Option<&'static str> {
    let edits_max = (key.len() / 3).clamp(1, 2);
    let candidates = known.filter(|name| name.len().abs_diff(key.len()) <= edits_max);
    let (edits, name) = candidates.map(|name| (strsim::osa_distance(key, name), name)).min()?;
    (edits <= edits_max).then_some(name)
}

/// Validates a single value. An empty choice, such as one from an unset variable, selects the default.
fn normalize_text(text: &str, shape: &Shape) -> Result<Value, String> {
    match shape {
        Shape::Checked(check) => check(text).map(|()| text.into()),
        Shape::Choice(_) if text.is_empty() => Ok(Value::Null),
        Shape::Choice(choices) => match choices.iter().find(|choice| choice.eq_ignore_ascii_case(text)) {
            Some(choice) => Ok((*choice).into()),
            None => Err(format!("use one of {}", choices.join(", "))),
        },
        _ => Ok(text.into()),
    }
}

impl Shape {
    /// Unwraps `Either`, `Required` and `InProject` to the shape whose kind `value` has: a single value, a list or a
    /// mapping. Returns `None` if the schema does not allow that kind.
    fn form_of(&self, value: &Value) -> Option<&Self> {
        let fits = match self {
            Self::Either(first, second) => return first.form_of(value).or_else(|| second.form_of(value)),
            Self::Required(shape) | Self::InProject(shape) => return shape.form_of(value),
            Self::List(_) => value.is_array(),
            Self::Named(_) | Self::Variables | Self::Fields(_) => value.is_object(),
            Self::Text | Self::Checked(_) | Self::Choice(_) | Self::Ignored => scalar(value).is_some(),
        };
        fits.then_some(self)
    }

    fn describe(&self) -> String {
        match self {
            Self::Either(first, second) => format!("{} or {}", first.describe(), second.describe()),
            Self::Required(shape) | Self::InProject(shape) => shape.describe(),
            Self::List(_) => "a list".to_owned(),
            Self::Named(_) | Self::Variables | Self::Fields(_) => "a mapping".to_owned(),
            Self::Text | Self::Checked(_) | Self::Choice(_) | Self::Ignored => "a single value".to_owned(),
        }
    }
}

/// Names the kind of a value but not its content, which may be a password.
fn describe(value: &Value) -> &'static str {
    match value {
        Value::Null => "nothing",
        Value::Array(_) => "a list",
        Value::Object(_) => "a mapping (KEY: VALUE)",
        _ => "a single value",
    }
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}
