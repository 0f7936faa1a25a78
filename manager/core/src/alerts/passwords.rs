//! Masks the passwords in a quoted log line. Many programs print their connection string if they cannot use it.
//!
//! Only the forms of URLs and of `name=value` settings are known. Any other secret stays in the line.

const MASK: &str = "***";

/// The ends of the names of settings and query parameters that hold a secret, in lower case.
const SECRET_NAMES: [&str; 5] = ["password=", "secret=", "token=", "api_key=", "apikey="];

pub(super) fn without_passwords(line: &str) -> String {
    let mut masked = String::new();
    for piece in line.split_inclusive(ends_word) {
        let word = piece.trim_end_matches(ends_word);
        for parameter in without_credentials(word).split_inclusive('&') {
            masked += &without_secret_value(parameter);
        }
        masked += &piece[word.len()..];
    }
    masked
}

fn ends_word(character: char) -> bool {
    matches!(character, ' ' | '"' | '\'')
}

/// Masks the password of a URL, or its user name if that stands alone in an HTTP URL, where it is a token.
fn without_credentials(word: &str) -> String {
    // A log in JSON may escape the slashes.
    let Some((scheme, rest)) = word.split_once("://").or_else(|| word.split_once(r":\/\/")) else {
        return word.to_owned();
    };
    let Some((credentials, host)) = rest.rsplit_once('@') else {
        return word.to_owned();
    };
    let start = &word[..word.len() - rest.len()];
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    // A password in base64 may have slashes, so only a port before the first one shows that a path has the @.
    let has_port = password
        .split_once('/')
        .is_some_and(|(port, _)| port.parse::<u16>().is_ok());
    if user.contains('/') || has_port {
        word.to_owned()
    } else if !password.is_empty() {
        format!("{start}{user}:{MASK}@{host}")
    } else if scheme.contains("http") {
        format!("{start}{MASK}@{host}")
    } else {
        word.to_owned()
    }
}

/// `parameter` may end with the `&` that separates it from the next.
fn without_secret_value(parameter: &str) -> String {
    let lower = parameter.to_ascii_lowercase();
    let value_starts = SECRET_NAMES
        .iter()
        .filter_map(|name| Some(lower.find(name)? + name.len()));
    // A value in quotes is another word, and a mask would falsely suggest that it is gone.
    let Some(start) = value_starts.min().filter(|start| *start < parameter.len()) else {
        return parameter.to_owned();
    };
    let separator = if parameter.ends_with('&') { "&" } else { "" };
    format!("{}{MASK}{separator}", &parameter[..start])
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
            "postgres://app@db/shop",
            r#"{"url":"https://api.test:8443","user":"bob@shop.test"}"#,
            "größe  überschritten & 'zurück'",
        ] {
            assert_eq!(without_passwords(line), line);
        }
    }
}
