//! The long syntax of structured flags: `key=value,key=value`, where a quoted field may contain commas.

/// Errors common to all long-syntax flags. Each flag adds its own.
#[derive(Debug, thiserror::Error)]
pub enum CsvError {
    #[error("unclosed quote")]
    OpenQuote,
    #[error("invalid field '{0}' must be a key=value pair")]
    NoValue(String),
    #[error("unexpected key '{key}' in '{field}'")]
    Key { key: String, field: String },
    #[error("invalid value for {key}: {value} ({expected})")]
    Value {
        key: String,
        value: String,
        expected: &'static str,
    },
}

/// Splits a line into fields by CSV rules.
pub fn fields(line: &str) -> Result<Vec<String>, CsvError> {
    let mut fields = Vec::new();
    let mut rest = line;
    loop {
        let (field, after_field) = match rest.strip_prefix('"') {
            Some(quoted) => quoted_field(quoted)?,
            None => {
                let end = rest.find(',').unwrap_or(rest.len());
                (rest[..end].to_owned(), &rest[end..])
            }
        };
        fields.push(field);
        match after_field.strip_prefix(',') {
            Some(next_fields) => rest = next_fields,
            None if after_field.is_empty() => return Ok(fields),
            None => return Err(CsvError::OpenQuote),
        }
    }
}

/// Splits a field into its lower-case key and optional value.
pub fn key_value(field: &str) -> (String, Option<&str>) {
    match field.split_once('=') {
        Some((key, value)) => (key.trim().to_ascii_lowercase(), Some(value)),
        None => (field.trim().to_ascii_lowercase(), None),
    }
}

/// Returns the value of a key that requires one.
pub fn required<'a>(field: &str, value: Option<&'a str>) -> Result<&'a str, CsvError> {
    value.ok_or_else(|| CsvError::NoValue(field.to_owned()))
}

/// Parses a boolean value. A key without a value is true.
pub fn boolean(key: &str, value: Option<&str>) -> Result<bool, CsvError> {
    let Some(text) = value else { return Ok(true) };
    shoal_syntax::boolean::parse(text).ok_or_else(|| invalid_value(key, text, "write true or false"))
}

pub fn invalid_value(key: &str, value: &str, expected: &'static str) -> CsvError {
    CsvError::Value {
        key: key.to_owned(),
        value: value.to_owned(),
        expected,
    }
}

/// Reads a quoted field from `text`, which starts after the opening quote. Two quotes in a row stand for one. Returns
/// the field and the text after its closing quote.
fn quoted_field(text: &str) -> Result<(String, &str), CsvError> {
    let mut field = String::new();
    let mut rest = text;
    loop {
        let quote = rest.find('"').ok_or(CsvError::OpenQuote)?;
        field.push_str(&rest[..quote]);
        rest = &rest[quote + 1..];
        match rest.strip_prefix('"') {
            Some(after_escape) => {
                field.push('"');
                rest = after_escape;
            }
            None => return Ok((field, rest)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_fields_may_contain_commas() {
        assert_eq!(
            fields(r#"type=volume,"volume-opt=o=a,b",x"#).unwrap(),
            ["type=volume", "volume-opt=o=a,b", "x"]
        );
        assert_eq!(fields(r#""a""b""#).unwrap(), ["a\"b"]);
        assert!(matches!(fields("\"open"), Err(CsvError::OpenQuote)));
    }
}
