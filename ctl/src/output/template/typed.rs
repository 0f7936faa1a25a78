//! Which fields an object's type has, and how Go prints them. The object itself does not tell: it leaves out those that are
//! empty, and has times and bytes as JSON does.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shoal_api::types::{Timestamp, decode_exact};

use super::evaluate::key;
use crate::flags::duration::Nanoseconds;
use crate::output::human::moment;

/// Tells of a path in an object what its type has there when nothing is said. `None`: no field, nor a map, which may have any.
pub(super) type EmptyField = fn(object: &Value, path: &[String]) -> Option<Value>;

/// Tries values there: a field refuses at least one of them, and what is no field is passed over.
pub(super) fn empty_field<T: DeserializeOwned>(object: &Value, path: &[String]) -> Option<Value> {
    let takes = |path: &[String], value: &Value| {
        decode_exact::<T>(with(object, path, value.clone()).to_string().as_bytes()).is_ok()
    };
    let is_there = |path: &[String]| [json!(0.5), json!(true)].iter().any(|value| !takes(path, value));
    let is_in_map = is_there(&[path.split_last()?.1, &["-".to_owned()]].concat());
    let zero = [json!(false), json!(0), json!("")].into_iter().find(|zero| !is_in_map && takes(path, zero));
    is_there(path).then(|| zero.unwrap_or_default())
}

/// A field of an object of the swarm as Go prints it, where that is not as JSON has it.
pub(super) fn printed(field: &str, value: &Value) -> Option<String> {
    match field {
        "CreatedAt" | "UpdatedAt" | "StartedAt" | "CompletedAt" | "Timestamp" | "LastExecution" => {
            serde_json::from_value(value.clone()).ok().map(|Timestamp(at)| moment(at))
        }
        "Delay" | "Monitor" | "Window" | "StopGracePeriod" | "Interval" | "Timeout" | "StartPeriod"
        | "StartInterval" => value.as_i64().map(|nanoseconds| Nanoseconds(nanoseconds).to_string()),
        "Data" => Some(String::from_utf8_lossy(&STANDARD.decode(value.as_str()?).ok()?).into_owned()),
        _ => None,
    }
}

/// The object with a value at a path whose last part it has not.
fn with(object: &Value, path: &[String], value: Value) -> Value {
    let mut changed = object.clone();
    let mut place = &mut changed;
    for name in path {
        let Value::Object(members) = place else { return changed };
        let key = key(members, name).unwrap_or(name).to_owned();
        place = members.entry(key).or_insert(Value::Null);
    }
    *place = value;
    changed
}

#[cfg(test)]
mod tests {
    use shoal_api::types::Service;

    use super::super::Template;
    use super::*;

    #[test]
    fn values_are_printed_as_their_types_are() {
        let spec = json!({"Data": "aGk=", "TaskTemplate": {"ContainerSpec": {}}, "UpdateConfig": {"Monitor": 5_000_000_000_i64}});
        let service = json!({"Version": {}, "CreatedAt": "2026-01-02T03:04:05Z", "Spec": spec});
        for (template, text) in [
            ("{{.CreatedAt}}", "2026-01-02 03:04:05 +0000 UTC"),
            ("{{.Spec.UpdateConfig.Monitor}} {{json .Spec.UpdateConfig.Monitor}}", "5s 5000000000"),
            ("{{.Spec.TaskTemplate.ContainerSpec.ReadOnly}} {{.Spec.UpdateConfig.Delay}}", "false 0s"),
            (r#"{{printf "%s" .Spec.Data}}"#, "hi"),
        ] {
            assert_eq!(Template::parse(template).unwrap().render_as::<Service>(&service).unwrap(), text);
        }
    }

    #[test]
    fn a_field_that_the_type_has_not_is_refused() {
        let service = json!({"ID": "s1", "Spec": {"Name": "web", "Labels": {"a": "1"}, "Mode": {"Global": {}}}});
        let shown = |template: &str| {
            Template::parse(template).unwrap().render_as::<Service>(&service).map_err(|error| error.to_string())
        };
        for template in ["{{.Nope}}", "{{.Spec.Nope}}", "{{$.spec.Nope}}", "{{if .ID}}{{.Spec.Mode.Nope}}{{end}}"] {
            assert!(shown(template).unwrap_err().starts_with("there is no field .Nope; "), "{template}");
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
            assert_eq!(shown(template).as_deref(), Ok("<no value>"), "{template}");
        }
        assert_eq!(shown("{{.Spec.Name}} {{.spec.labels.a}}").as_deref(), Ok("web 1"));
    }
}
