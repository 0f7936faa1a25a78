//! Case-insensitive keys for JSON files that Docker reads with Go's `encoding/json`.
//!
//! Without this, a seccomp profile with `Syscalls` would have no rules, and an image with `user` would run as root.

use serde_json::Value;

/// Renames every key that differs from one of `fields` only in ASCII case to that field, at any depth.
///
/// `maps` names the fields whose values are maps, such as `Labels`. These fields are renamed too, but the keys inside
/// them are data and keep their case. The value of an unknown field is left as it is. As in Go, a later duplicate wins.
pub fn normalize(value: &mut Value, fields: &[&str], maps: &[&str]) {
    match value {
        Value::Array(items) => {
            for item in items {
                normalize(item, fields, maps);
            }
        }
        Value::Object(members) => {
            for (key, mut member) in std::mem::take(members) {
                let known_name = fields.iter().chain(maps).find(|field| field.eq_ignore_ascii_case(&key));
                let Some(name) = known_name else {
                    members.insert(key, member);
                    continue;
                };
                if !maps.contains(name) {
                    normalize(&mut member, fields, maps);
                }
                members.insert((*name).to_owned(), member);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_are_renamed_and_map_keys_are_not() {
        let mut value = json!({"CONFIG": [{"user": "a", "labels": {"user": "b"}}], "other": 1});
        normalize(&mut value, &["config", "User"], &["Labels"]);
        assert_eq!(
            value,
            json!({"config": [{"User": "a", "Labels": {"user": "b"}}], "other": 1})
        );
    }
}
