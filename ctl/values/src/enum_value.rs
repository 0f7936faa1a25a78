//! Parses flag values into the API's enums, using the API's spelling.

use serde::de::DeserializeOwned;
use serde_json::Value;

#[derive(Debug, thiserror::Error)]
#[error("{}", choices(.0))]
pub struct EnumValueError(serde_json::Error);

/// Parses a value of an API enum. The error lists the valid values.
pub fn parse_enum<T: DeserializeOwned>(text: &str) -> Result<T, EnumValueError> {
    serde_json::from_value(Value::String(text.to_owned())).map_err(EnumValueError)
}

/// Extracts the valid values from serde's error, omitting the empty string, which the API treats as the default.
fn choices(error: &serde_json::Error) -> String {
    // The error reads: unknown variant `x`, expected one of ``, `a`, `b`
    let text = error.to_string().replace("``, ", "").replace(", ``", "");
    match text.rsplit_once(", expected ") {
        Some((_, values)) => format!("use {values}"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::types::RestartCondition;

    use super::*;

    #[test]
    fn error_lists_the_valid_values() {
        assert_eq!(
            parse_enum::<RestartCondition>("on-failure").unwrap(),
            RestartCondition::OnFailure
        );
        let message = parse_enum::<RestartCondition>("maybe").unwrap_err().to_string();
        assert!(message.starts_with("use one of `none`, `on-failure`, "), "{message}");
    }
}
