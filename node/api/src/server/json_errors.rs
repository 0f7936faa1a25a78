//! Error messages for JSON bodies that cannot be decoded. Each starts with dockerd's text, which is that of Go's
//! decoder.

use crate::types::{DecodeError, invalid_enum_message};

/// Describes why `document` could not be decoded.
pub(super) fn describe(error: &DecodeError, document: &[u8]) -> String {
    match error {
        DecodeError::Syntax(_) if document.trim_ascii().is_empty() => {
            "invalid JSON: got EOF while reading request body".to_owned()
        }
        DecodeError::Syntax(source) if source.is_eof() => {
            format!("invalid JSON: unexpected EOF after {} bytes: {source}", document.len())
        }
        DecodeError::Syntax(source) if source.to_string().starts_with("trailing characters") => {
            format!("unexpected content after JSON: {source}")
        }
        DecodeError::Syntax(source) => match invalid_character(source, document) {
            Some(problem) => format!("invalid JSON: {problem}: {source}"),
            None => format!("invalid JSON: {source}"),
        },
        DecodeError::Field { path, source } => {
            // Do not suggest the empty string, which Go clients send for an unset value.
            let problem = source.to_string().replace("expected one of ``, ", "expected one of ");
            invalid_enum(path, &problem)
                .or_else(|| wrong_type(path, &problem))
                .unwrap_or_else(|| format!("invalid JSON: field {path}: {problem}"))
        }
    }
}

/// Translates a syntax error of `serde_json` to Go's wording, such as `invalid character 'x' after object key`. Returns
/// `None` if there is no known equivalent.
fn invalid_character(error: &serde_json::Error, document: &[u8]) -> Option<String> {
    let line_index = error.line().checked_sub(1)?;
    let column_index = error.column().checked_sub(1)?;
    let line = document.split(|byte| *byte == b'\n').nth(line_index)?;
    let character = *line.get(column_index)?;
    let message = error.to_string();
    let problem = message.split(" at line ").next()?;
    let context = match (problem, character) {
        ("key must be a string", _) | ("trailing comma", b'}') => " looking for beginning of object key string",
        ("expected value" | "trailing comma", _) => " looking for beginning of value",
        ("expected `:`", _) => " after object key",
        ("expected `,` or `}`", _) => " after object key:value pair",
        ("expected `,` or `]`", _) => " after array element",
        ("expected ident", _) => " in literal",
        _ => return None,
    };
    Some(format!("invalid character {:?}{context}", char::from(character)))
}

/// Translates serde's "unknown variant" error to dockerd's wording, or returns `None` for another error. Users see this
/// one, because the Docker CLI passes an enum's value on exactly as they typed it.
fn invalid_enum(path: &str, problem: &str) -> Option<String> {
    let (value, expected) = problem.strip_prefix("unknown variant `")?.rsplit_once("`, expected ")?;
    Some(format!(
        "{}: field {path} takes {expected}",
        invalid_enum_message(path.rsplit('.').next()?, value)
    ))
}

/// Translates serde's error for a value of the wrong type to Go's wording, or returns `None` for another error.
fn wrong_type(path: &str, problem: &str) -> Option<String> {
    let found = problem
        .strip_prefix("invalid type: ")
        .or_else(|| problem.strip_prefix("invalid value: "))?;
    let kind = match found.split([' ', ',']).next()? {
        "string" => "string",
        "integer" | "floating" => "number",
        "boolean" => "bool",
        "sequence" => "array",
        "map" => "object",
        _ => return None,
    };
    let target = if path == "." {
        "Go value".to_owned()
    } else {
        format!("Go struct field {path}")
    };
    Some(format!(
        "invalid JSON: json: cannot unmarshal {kind} into {target}: {problem}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ContainerCreateRequest, decode};

    #[test]
    fn messages_start_with_dockers_text() {
        for (document, expected) in [
            (" \n", "got EOF while reading request body"),
            (r#"{"Image": "#, "unexpected EOF"),
            ("x", "invalid character 'x' looking for beginning of value"),
            (
                "{\n Image",
                "invalid character 'I' looking for beginning of object key string",
            ),
            (
                r#"{"Tty": true,}"#,
                "invalid character '}' looking for beginning of object key string",
            ),
            (r#"{"Tty" true}"#, "invalid character 't' after object key"),
            (
                r#"{"Tty": true "User": ""}"#,
                r#"invalid character '"' after object key:value pair"#,
            ),
            (
                r#"{"Tty": "yes"}"#,
                "json: cannot unmarshal string into Go struct field Tty",
            ),
            (
                r#"{"Env": {}}"#,
                "json: cannot unmarshal object into Go struct field Env",
            ),
            ("[]", "json: cannot unmarshal array into Go value"),
        ] {
            let error = decode::<ContainerCreateRequest>(document.as_bytes()).unwrap_err();
            let message = describe(&error, document.as_bytes());
            assert!(
                message.starts_with(&format!("invalid JSON: {expected}")),
                "{document}: {message}"
            );
        }
    }
}
