//! The output of `inspect`: a JSON array, one JSON line per object, or a template applied to each object.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::ser::{PrettyFormatter, Serializer};
use shoal_console::error::Error;
use shoal_console::escape;

use super::template::Template;
use crate::failure::TemplateError;

/// The output format for inspected objects. A template is parsed before any API request, so that an invalid one fails
/// early.
#[derive(Debug)]
pub(crate) enum Inspection {
    Pretty,
    JsonLines,
    Template(Template),
}

impl Inspection {
    /// Parses the value of `--format`.
    pub(crate) fn new(format: Option<&str>) -> Result<Self, TemplateError> {
        Ok(match format {
            None | Some("") => Self::Pretty,
            Some("json") => Self::JsonLines,
            Some(template) => Self::Template(Template::parse(template)?),
        })
    }

    /// Like [`Self::new`], for a command that prints its own text unless `--format` is given.
    pub(crate) fn if_given(format: Option<&str>) -> Result<Option<Self>, TemplateError> {
        if format.is_none() {
            return Ok(None);
        }
        Self::new(format).map(Some)
    }

    /// Like `render`, but a template field that type `T` does not have is an error.
    pub(crate) fn render_as<T: DeserializeOwned>(&self, objects: &[Value]) -> Result<String, TemplateError> {
        match self {
            Self::Template(template) => objects
                .iter()
                .map(|object| Ok(template.render_as::<T>(object)? + "\n"))
                .collect(),
            _ => self.render(objects),
        }
    }

    /// Renders all objects as newline-terminated text.
    pub(crate) fn render(&self, objects: &[Value]) -> Result<String, TemplateError> {
        match self {
            Self::Pretty => Ok(escape::text(&indented(&Value::Array(objects.to_vec())))),
            Self::JsonLines => Ok(objects
                .iter()
                .map(|object| escape::text(&format!("{object}\n")))
                .collect()),
            Self::Template(template) => objects
                .iter()
                .map(|object| Ok(template.render(object)? + "\n"))
                .collect(),
        }
    }
}

/// Formats JSON with a four-space indent, as Docker does.
fn indented(value: &Value) -> String {
    let mut bytes = Vec::new();
    let mut serializer = Serializer::with_formatter(&mut bytes, PrettyFormatter::with_indent(b"    "));
    match value.serialize(&mut serializer) {
        Ok(()) => String::from_utf8_lossy(&bytes).into_owned() + "\n",
        // Serializing a JSON value to memory cannot fail. Fall back to the equivalent compact form.
        Err(_) => format!("{value}\n"),
    }
}

/// Decodes a response for human-readable output, and escapes the control characters in its strings. The result no
/// longer equals the daemon's object, so never send it back.
pub(crate) fn decode_for_display<T: DeserializeOwned>(response: Value, action: &'static str) -> Result<T, Error> {
    serde_json::from_value(escape::strings(response)).map_err(|source| Error::InvalidResponse {
        action,
        source: source.into(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn objects_print_as_an_array_as_lines_or_by_template() {
        let objects = [json!({"ID": "a"}), json!({"ID": "b"})];
        let rendered = |format| Inspection::new(format).unwrap().render(&objects).unwrap();
        assert_eq!(
            rendered(None),
            "[\n    {\n        \"ID\": \"a\"\n    },\n    {\n        \"ID\": \"b\"\n    }\n]\n"
        );
        assert_eq!(rendered(Some("json")), "{\"ID\":\"a\"}\n{\"ID\":\"b\"}\n");
        assert_eq!(rendered(Some("{{.ID}}")), "a\nb\n");
        assert_eq!(Inspection::new(None).unwrap().render(&[]).unwrap(), "[]\n");
    }
}
