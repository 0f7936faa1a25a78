//! Recognizes the URLs that `ADD` and remote contexts can name. No I/O.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

pub(crate) fn is_http(source: &str) -> bool {
    source.starts_with("http://") || source.starts_with("https://")
}

/// Returns whether Docker would clone this source.
pub(crate) fn is_git(source: &str) -> bool {
    let has_git_scheme = ["git://", "ssh://"].iter().any(|scheme| source.starts_with(scheme));
    let is_http_repository = is_http(source) && without_query(source).ends_with(".git");
    has_git_scheme || is_scp_style(source) || is_http_repository
}

/// Returns whether the daemon fetches this source itself.
#[must_use]
pub fn is_url(source: &str) -> bool {
    is_http(source) || is_git(source)
}

/// Recognizes `USER@HOST:PATH`.
fn is_scp_style(source: &str) -> bool {
    let is_name = |name: &str| {
        name.starts_with(|char: char| char.is_ascii_alphanumeric())
            && name
                .chars()
                .all(|char| char.is_ascii_alphanumeric() || "-_.".contains(char))
    };
    let address = source.split_once(':').and_then(|(address, _)| address.split_once('@'));
    address.is_some_and(|(user, host)| is_name(user) && is_name(host))
}

/// Returns an HTTP URL without its `USER[:PASSWORD]@`, and that part.
pub(crate) fn split_user_info(url: &str) -> Option<(String, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    let authority = rest.split('/').next()?;
    let (user_info, _) = authority.rsplit_once('@')?;
    // Only the end of the scheme is compared, because `redact` passes words in which a quote or other text precedes the
    // URL.
    let is_http = scheme.ends_with("http") || scheme.ends_with("https");
    is_http.then(|| (format!("{scheme}://{}", &rest[user_info.len() + 1..]), user_info))
}

/// Removes the credentials from the URLs in a text.
pub(crate) fn redact(text: &str) -> String {
    let words = text.split_inclusive(char::is_whitespace);
    words
        .map(|word| split_user_info(word).map_or_else(|| word.to_owned(), |(url, _)| url))
        .collect()
}

/// Returns the name under which `ADD` stores a download in a directory.
pub(crate) fn file_name(url: &str) -> String {
    // The path follows the third slash of `SCHEME://HOST/PATH`.
    let path = without_query(url).splitn(4, '/').nth(3).unwrap_or_default();
    // Decoding comes first, so that an escaped slash or dot cannot be part of the name.
    let path = percent_decode(path).unwrap_or_else(|| path.to_owned());
    path.rsplit('/')
        .find(|name| !matches!(*name, "" | "." | ".."))
        .unwrap_or("__unnamed__")
        .to_owned()
}

/// Returns `None` if an escape is malformed, or the result cannot be a path.
pub(crate) fn percent_decode(text: &str) -> Option<String> {
    let begins_with_hex_pair =
        |rest: &str| matches!(rest.as_bytes(), [high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit());
    let is_well_formed = text.split('%').skip(1).all(begins_with_hex_pair);
    if !is_well_formed || text.contains("%00") {
        return None;
    }
    percent_decode_str(text).decode_utf8().ok().map(Cow::into_owned)
}

fn without_query(url: &str) -> &str {
    url.split(['?', '#']).next().unwrap_or(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn git_urls_and_file_names_are_recognized() {
        for url in [
            "git@host:a/b",
            "git://host/a",
            "ssh://host/a",
            "https://host/a.git#main:dir",
        ] {
            assert!(is_git(url), "{url}");
        }
        assert!(!is_git("https://host/a.git/archive.tar") && !is_git("vendor/a.git"));
        assert_eq!(file_name("https://host/a/b.tar?c=/d"), "b.tar");
        assert_eq!(file_name("https://host/.."), "__unnamed__");
        for (path, name) in [
            ("a%20b%2B1.deb", "a b+1.deb"),
            ("..%2Fa/%2e%2e", "a"),
            ("a%00", "a%00"),
            ("5%", "5%"),
        ] {
            assert_eq!(file_name(&format!("https://host/{path}")), name);
        }
    }
}
