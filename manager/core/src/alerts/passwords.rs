//! Masks the passwords in a quoted log line. Many programs print their connection string if they cannot use it.
//!
//! Only URLs, `name=value` settings and bearer tokens are known. Any other secret stays in the line.

const MASK: &str = "***";

/// These separate the parameters of a query, and those of an ODBC connection string.
const SEPARATORS: [char; 2] = ['&', ';'];

/// The ends of the names of settings and query parameters that hold a secret, in lower case.
const SECRET_NAMES: [&str; 5] = ["password=", "secret=", "token=", "api_key=", "apikey="];

pub(super) fn without_passwords(line: &str) -> String {
    let mut masked = String::new();
    let mut previous = "";
    for piece in line.split_inclusive(ends_word) {
        let word = piece.trim_end_matches(ends_word);
        if is_secret_after(previous, word) {
            masked += MASK;
        } else {
            for parameter in without_credentials(word).split_inclusive(SEPARATORS) {
                masked += &without_secret_value(parameter);
            }
        }
        masked += &piece[word.len()..];
        previous = piece;
    }
    masked
}

fn ends_word(character: char) -> bool {
    matches!(character, ' ' | '"' | '\'')
}

/// Returns whether a word is a bearer token or a quoted secret. `previous` includes the character that ends it.
fn is_secret_after(previous: &str, word: &str) -> bool {
    let previous = previous.to_ascii_lowercase();
    if previous.ends_with("bearer ") {
        // A sentence about such a token goes on with an ordinary word.
        return word.contains(|character: char| character.is_ascii_digit() || character.is_ascii_uppercase());
    }
    let Some(before_quote) = previous.strip_suffix(['"', '\'']) else {
        return false;
    };
    let name = before_quote.trim_end_matches('\\');
    // In JSON, the quote may instead end a string.
    let is_value = !word.is_empty() && !word.starts_with([',', '}']);
    is_value && SECRET_NAMES.iter().any(|known| name.ends_with(known))
}

/// A word can have several URLs, as in a list or in another's query.
fn without_credentials(word: &str) -> String {
    // A log in JSON may escape the slashes.
    let separator = if word.contains("://") { "://" } else { r":\/\/" };
    let mut parts = word.split(separator);
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_http = masked.ends_with("http") || masked.ends_with("https");
        masked += separator;
        masked += &match split_credentials(part) {
            Some((credentials, rest)) => match credentials.split_once(':') {
                Some((user, _)) => format!("{user}:{MASK}@{rest}"),
                // A user name without a password is a token here.
                None if is_http => format!("{MASK}@{rest}"),
                None => part.to_owned(),
            },
            None => part.to_owned(),
        };
    }
    masked
}

/// Splits a URL without its scheme at the `@` that ends its credentials.
fn split_credentials(url: &str) -> Option<(&str, &str)> {
    let authority = url.split(['/', '\\', '?']).next()?;
    if let Some(at) = authority.rfind('@') {
        return Some((&url[..at], &url[at + 1..]));
    }
    // A password in base64 may have a slash, which then follows something other than a port.
    let (_, port) = authority.rsplit_once(':')?;
    if authority.starts_with('[') || port.parse::<u16>().is_ok() {
        return None;
    }
    url.split_once('@')
}

/// `parameter` may end with the character that separates it from the next.
fn without_secret_value(parameter: &str) -> String {
    let setting = parameter.trim_end_matches(SEPARATORS);
    let lower = setting.to_ascii_lowercase();
    let value_starts = SECRET_NAMES
        .iter()
        .filter_map(|name| Some(lower.find(name)? + name.len()));
    match value_starts.min() {
        // A value in quotes is another word.
        Some(start) if !matches!(&setting[start..], "" | "\\") => {
            format!("{}{MASK}{}", &setting[..start], &parameter[setting.len()..])
        }
        Some(_) | None => parameter.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_passwords_of_connection_strings_are_masked() {
        for (line, masked) in [
            ("dsn 'postgres://app:p@ss@db/shop'", "dsn 'postgres://app:***@db/shop'"),
            ("redis://:pw@one redis://:pw@two", "redis://:***@one redis://:***@two"),
            ("postgres://app:a/b+c==@db", "postgres://app:***@db"),
            (r"mysql:\/\/app:pw@db\/shop", r"mysql:\/\/app:***@db\/shop"),
            (
                "https://app:pw@npm.test/@shop/cart",
                "https://app:***@npm.test/@shop/cart",
            ),
            ("http://api:80/x,amqp://u:pw@mq", "http://api:80/x,amqp://u:***@mq"),
            ("password='pw' user='app'", "password='***' user='app'"),
            ("header b'Bearer a1' is invalid", "header b'Bearer ***' is invalid"),
            ("authorization:bearer eyJh", "authorization:bearer ***"),
            ("Password=pw;Database=shop", "Password=***;Database=shop"),
            (r#"password=\"pw\" x"#, r#"password=\"***" x"#),
            ("https://token@git.test/x", "https://***@git.test/x"),
            ("jdbc://db?password=pw&ssl=1", "jdbc://db?password=***&ssl=1"),
            ("host=db PGPASSWORD=pw failed", "host=db PGPASSWORD=*** failed"),
        ] {
            assert_eq!(without_passwords(line), masked);
        }
    }

    #[test]
    fn other_text_stays() {
        for line in [
            "http://api:80/users/ann@shop.test",
            "http://api/users/ann@shop.test",
            "http://api:8080?email=ann@shop.test",
            "http://[::1]:80/users/ann@shop.test",
            "postgres://app@db/shop",
            "Missing Bearer token in header",
            r#"{"url":"/r?token=","status":500}"#,
            r#"{"url":"https://api.test:8443","user":"bob@shop.test"}"#,
            "größe  überschritten & 'zurück'",
        ] {
            assert_eq!(without_passwords(line), line);
        }
    }
}
