//! Parses a secret with credentials as `NAME=VALUE` lines. Errors never quote a value, or a line that may be a password.

use std::collections::BTreeMap;

use shoal_proto::model::Sensitive;

use crate::limits::CREDENTIALS_BYTES;

/// Returns the variables by name. `allowed` lists the names that may be set, separated by spaces, and `fix` is the
/// advice for any other name.
pub(crate) fn parse(data: &[u8], allowed: &str, fix: &str) -> Result<BTreeMap<String, Sensitive>, String> {
    if data.len() > CREDENTIALS_BYTES {
        return Err("it can have at most 16 KiB".to_owned());
    }
    let text = shoal_syntax::text::decode(data).map_err(|error| error.to_string())?;
    let mut variables = BTreeMap::new();
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, value) = line
            .strip_prefix("export ")
            .unwrap_or(line)
            .split_once('=')
            .unwrap_or_default();
        let name = name.trim();
        let is_valid_name = !name.is_empty()
            && name
                .bytes()
                .all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'));
        if !is_valid_name || line.contains('\r') {
            let example = allowed.split(' ').next().unwrap_or_default();
            return Err(format!("line {number} is not NAME=VALUE, such as {example}=..."));
        }
        if !allowed.split(' ').any(|known| known == name) {
            return Err(format!("{name} on line {number} is not allowed: {fix}"));
        }
        let value = value.trim();
        let unquoted = ['"', '\'']
            .into_iter()
            .find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
        // Refuse a value that could be read in two ways, so that the user knows exactly which password is used.
        let has_comment_or_open_quote = value.contains(" #") || value.starts_with(['"', '\'']);
        if unquoted.is_none() && has_comment_or_open_quote {
            return Err(format!(
                "the value on line {number} is ambiguous: quote all of it, and put comments on their own lines"
            ));
        }
        let earlier = variables.insert(name.to_owned(), Sensitive(unquoted.unwrap_or(value).to_owned()));
        if earlier.is_some() {
            return Err(format!("it sets {name} twice: remove one line"));
        }
    }
    Ok(variables)
}
