//! Determines which fields an object's type has, and how Go prints them. The JSON alone is not enough: it omits empty
//! fields, and encodes times and bytes differently from Go's output.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shoal_api::types::{Timestamp, decode_exact};
use shoal_console::human::timestamp;
use shoal_values::duration::Nanoseconds;

use super::field_name::find_key;

/// Returns the zero value of the field at `path` in the object's type. Returns `None` if the type has no such field and
/// the parent is not a map, which may have any key.
pub(super) type EmptyField = fn(object: &Value, path: &[String]) -> Option<Value>;

/// Implements [`EmptyField`] for the type `T`. Serde cannot list a type's fields, so this probes the type: it inserts
/// test values at `path`, and looks at whether the object can still be decoded.
pub(super) fn empty_field<T: DeserializeOwned>(object: &Value, path: &[String]) -> Option<Value> {
    let (_, parent) = path.split_last()?;
    if !has_field::<T>(object, path) {
        return None;
    }
    // No struct has a field named `-`, so a parent that has one is a map.
    let impossible_field = [parent, &["-".to_owned()]].concat();
    let is_in_map = has_field::<T>(object, &impossible_field);
    if is_in_map {
        return Some(Value::Null);
    }
    // The field's zero value is the one that its type accepts. That of a list, a map or a struct is null.
    let zeros = [json!(false), json!(0), json!("")];
    let zero = zeros.into_iter().find(|zero| accepts::<T>(object, path, zero));
    Some(zero.unwrap_or(Value::Null))
}

/// Returns whether `T` has a field at `path`. Decoding ignores an unknown field, whatever its value. A real field has a
/// type, so it rejects at least one of a fraction and a boolean.
fn has_field<T: DeserializeOwned>(object: &Value, path: &[String]) -> bool {
    !accepts::<T>(object, path, &json!(0.5)) || !accepts::<T>(object, path, &json!(true))
}

/// Returns whether the object can be decoded as `T` with `value` at `path`.
fn accepts<T: DeserializeOwned>(object: &Value, path: &[String], value: &Value) -> bool {
    let probe = with_value_at(object, path, value.clone());
    decode_exact::<T>(probe.to_string().as_bytes()).is_ok()
}

/// Formats a swarm object's field as Go prints it, if that differs from its JSON form.
pub(super) fn printed(field: &str, value: &Value) -> Option<String> {
    match field {
        "CreatedAt" | "UpdatedAt" | "StartedAt" | "CompletedAt" | "Timestamp" | "LastExecution" => {
            serde_json::from_value(value.clone())
                .ok()
                .map(|Timestamp(at)| timestamp(at))
        }
        "Delay" | "Monitor" | "Window" | "StopGracePeriod" | "Interval" | "Timeout" | "StartPeriod"
        | "StartInterval" => value.as_i64().map(|nanoseconds| Nanoseconds(nanoseconds).to_string()),
        "Data" => {
            let bytes = STANDARD.decode(value.as_str()?).ok()?;
            Some(String::from_utf8_lossy(&bytes).into_owned())
        }
        _ => None,
    }
}

/// Returns a copy of the object with `value` inserted at `path`.
fn with_value_at(object: &Value, path: &[String], value: Value) -> Value {
    let mut changed = object.clone();
    let mut slot = &mut changed;
    for name in path {
        let Value::Object(members) = slot else { return changed };
        let key = find_key(members, name).unwrap_or(name).to_owned();
        slot = members.entry(key).or_insert(Value::Null);
    }
    *slot = value;
    changed
}

#[cfg(test)]
mod tests {
    use shoal_api::types::Service;

    use super::super::Template;
    use super::*;

    #[test]
    fn values_are_printed_according_to_their_go_types() {
        let spec = json!({"Data": "aGk=", "TaskTemplate": {"ContainerSpec": {}}, "UpdateConfig": {"Monitor": 5_000_000_000_i64}});
        let service = json!({"Version": {}, "CreatedAt": "2026-01-02T03:04:05Z", "Spec": spec});
        for (template, text) in [
            ("{{.CreatedAt}}", "2026-01-02 03:04:05 +0000 UTC"),
            (
                "{{.Spec.UpdateConfig.Monitor}} {{json .Spec.UpdateConfig.Monitor}}",
                "5s 5000000000",
            ),
            (
                "{{.Spec.TaskTemplate.ContainerSpec.ReadOnly}} {{.Spec.UpdateConfig.Delay}}",
                "false 0s",
            ),
            (r#"{{printf "%s" .Spec.Data}}"#, "hi"),
        ] {
            assert_eq!(
                Template::parse(template)
                    .unwrap()
                    .render_as::<Service>(&service)
                    .unwrap(),
                text
            );
        }
    }

    #[test]
    fn rejects_fields_that_the_type_does_not_have() {
        let service = json!({"ID": "s1", "Spec": {"Name": "web", "Labels": {"a": "1"}, "Mode": {"Global": {}}}});
        let render = |template: &str| {
            Template::parse(template)
                .unwrap()
                .render_as::<Service>(&service)
                .map_err(|error| error.to_string())
        };
        for template in [
            "{{.Nope}}",
            "{{.Spec.Nope}}",
            "{{$.spec.Nope}}",
            "{{if .ID}}{{.Spec.Mode.Nope}}{{end}}",
        ] {
            assert!(
                render(template).unwrap_err().starts_with("unknown field .Nope; "),
                "{template}"
            );
        }
        let empty = [
            "{{.PreviousSpec}}",
            "{{.UpdateStatus.State}}",
            "{{.Spec.Labels.nope}}",
            "{{.Spec.Mode.Replicated}}",
            "{{.Spec.TaskTemplate}}",
            "{{.Spec.UpdateConfig}}",
        ];
        for template in empty {
            assert_eq!(render(template).as_deref(), Ok("<no value>"), "{template}");
        }
        assert_eq!(render("{{.Spec.Name}} {{.spec.labels.a}}").as_deref(), Ok("web 1"));
    }
}
