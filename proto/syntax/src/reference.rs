//! Docker's grammar of image references: `[host[:port]/]path[:tag][@digest]`.
//!
//! This module splits and validates. Filling in the default registry and tag is left to the image store.

/// The longest repository name that registries accept.
pub const NAME_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;

/// The parts of an image reference, as written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Parts<'a> {
    /// The host and optional port.
    pub registry: Option<&'a str>,
    pub path: &'a str,
    pub tag: Option<&'a str>,
    pub digest: Option<&'a str>,
}

impl<'a> Parts<'a> {
    /// Splits any text, without validating the parts.
    ///
    /// As in Docker, the first component is a registry if it has a dot, a port or a capital letter, or is `localhost`.
    #[must_use]
    pub fn split(text: &'a str) -> Self {
        let is_host =
            |first: &str| first.contains(['.', ':']) || first == "localhost" || first.chars().any(char::is_uppercase);
        let (registry, rest) = match text.split_once('/') {
            Some((first, rest)) if is_host(first) => (Some(first), rest),
            _ => (None, text),
        };
        let (path_and_tag, digest) = split_suffix(rest, '@');
        let (path, tag) = split_suffix(path_and_tag, ':');
        Self {
            registry,
            path,
            tag,
            digest,
        }
    }

    /// Returns whether every part matches the grammar. The length of the name is not checked.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.registry.is_none_or(is_registry)
            && is_repository(self.path)
            && self.tag.is_none_or(is_tag)
            && self.digest.is_none_or(is_digest)
    }
}

/// Splits `text` at the first `separator`. Without a separator, there is no suffix.
fn split_suffix(text: &str, separator: char) -> (&str, Option<&str>) {
    match text.split_once(separator) {
        Some((start, suffix)) => (start, Some(suffix)),
        None => (text, None),
    }
}

/// Returns whether `text` is a valid reference whose name, including the registry, is not too long.
#[must_use]
pub fn is_reference(text: &str) -> bool {
    let parts = Parts::split(text);
    let registry_and_slash_bytes = parts.registry.map_or(0, |registry| registry.len() + 1);
    parts.is_valid() && registry_and_slash_bytes + parts.path.len() <= NAME_BYTES_MAX
}

/// Returns whether `text` is a SHA-256 or SHA-512 digest in the form `algorithm:hex`.
#[must_use]
pub fn is_digest(text: &str) -> bool {
    let Some((algorithm, hex)) = text.split_once(':') else {
        return false;
    };
    matches!((algorithm, hex.len()), ("sha256", 64) | ("sha512", 128))
        && hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Accepts `HOST[:PORT]`, where the host is a name or an IPv6 address in brackets.
fn is_registry(text: &str) -> bool {
    if let Some(after_bracket) = text.strip_prefix('[') {
        let Some((address, port)) = after_bracket.split_once(']') else {
            return false;
        };
        let is_ipv6 = !address.is_empty() && address.bytes().all(|b| b.is_ascii_hexdigit() || b == b':');
        return is_ipv6 && (port.is_empty() || port.strip_prefix(':').is_some_and(is_port));
    }
    let (host, port) = split_suffix(text, ':');
    port.is_none_or(is_port) && host.split('.').all(is_host_component)
}

fn is_port(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

fn is_host_component(text: &str) -> bool {
    !text.is_empty()
        && !text.starts_with('-')
        && !text.ends_with('-')
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
}

fn is_repository(text: &str) -> bool {
    text.split('/').all(is_path_component)
}

/// Accepts runs of lowercase letters and digits separated by one dot, one or two underscores, or any number of dashes.
fn is_path_component(text: &str) -> bool {
    let is_word = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let bytes = text.as_bytes();
    let has_valid_ends = bytes.first().copied().is_some_and(is_word) && bytes.last().copied().is_some_and(is_word);
    let mut separators = text
        .split(|c: char| c.is_ascii() && is_word(c as u8))
        .filter(|run| !run.is_empty());
    has_valid_ends && separators.all(|run| matches!(run, "." | "_" | "__") || run.bytes().all(|b| b == b'-'))
}

/// Returns whether `text` is a valid tag.
#[must_use]
pub fn is_tag(text: &str) -> bool {
    let is_word = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    let bytes = text.as_bytes();
    bytes.len() <= TAG_BYTES_MAX
        && bytes.first().copied().is_some_and(is_word)
        && bytes.iter().all(|&b| is_word(b) || matches!(b, b'.' | b'-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_valid_references() {
        let digest = format!("a/b@sha256:{}", "0a".repeat(32));
        let good = [
            "nginx",
            "a/b:1",
            "r.example:5000/a_b/c-d:V1.2_x",
            "localhost/x",
            "127.0.0.1:5000/web:1",
            &digest,
        ];
        for text in good.into_iter().chain(["[::1]:5000/a", "Host/a", "a__b", "a--b.c"]) {
            assert!(is_reference(text), "{text}");
        }
        let bad = [
            "",
            "Nginx",
            "a:",
            "a/b:-x",
            "a//b",
            "/a",
            "a/",
            "a b",
            "a@sha256:12",
            "a._b",
            "h.x:p/a",
            "a@b",
        ];
        for text in bad {
            assert!(!is_reference(text), "{text}");
        }
    }
}
