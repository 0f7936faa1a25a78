//! Image references: Docker's grammar, normalization and familiar (short) forms.
//!
//! No I/O. Invariant: a [`Reference`] is always normalized (it has a registry, and a tag or digest), so later code need
//! not check. Error messages match Docker's because clients display and match them.

use std::{fmt, str::FromStr};

use shoal_syntax::reference::{NAME_BYTES_MAX, Parts, is_tag};

use super::digest::Digest;

/// A normalized image reference, such as `docker.io/library/alpine:latest` or `host:5000/team/web@sha256:...`.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Reference {
    registry: String,
    repository: String,
    tag: Option<String>,
    digest: Option<Digest>,
}

impl Reference {
    /// Parses a reference as a user writes it. The tag defaults to `latest` if there is neither a tag nor a digest.
    pub fn parse(text: &str) -> Result<Self, ReferenceError> {
        let mut reference = Self::parse_without_default_tag(text)?;
        if reference.tag.is_none() && reference.digest.is_none() {
            reference.tag = Some(DEFAULT_TAG.into());
        }
        Ok(reference)
    }

    /// As [`Reference::parse`], but leaves a bare name without a tag; such a value names a repository.
    pub(super) fn parse_without_default_tag(text: &str) -> Result<Self, ReferenceError> {
        if text.is_empty() {
            return Err(ReferenceError::Format);
        }
        if text.len() == 64 && text.bytes().all(super::digest::is_lower_hex) {
            return Err(ReferenceError::Identifier(text.into()));
        }
        let parts = Parts::split(text);
        let registry = parts
            .registry
            .filter(|registry| *registry != LEGACY_REGISTRY)
            .unwrap_or(DEFAULT_REGISTRY);
        let is_official = registry == DEFAULT_REGISTRY && !parts.path.contains('/');
        let repository = format!("{}{}", if is_official { OFFICIAL_PREFIX } else { "" }, parts.path);
        if repository.chars().any(char::is_uppercase) {
            return Err(ReferenceError::UpperCase(repository));
        }
        if !parts.is_valid() {
            return Err(ReferenceError::Format);
        }
        if repository.len() > NAME_BYTES_MAX {
            return Err(ReferenceError::TooLong);
        }
        let digest = parts
            .digest
            .map(str::parse)
            .transpose()
            .map_err(|_| ReferenceError::Format)?;
        Ok(Self {
            registry: registry.into(),
            repository,
            tag: parts.tag.map(str::to_owned),
            digest,
        })
    }

    /// Returns whether the text names a whole repository, because it has neither a tag nor a digest.
    #[must_use]
    pub fn is_repository(text: &str) -> bool {
        Self::parse_without_default_tag(text).is_ok_and(|name| name.tag.is_none() && name.digest.is_none())
    }

    /// The registry's name, `docker.io` or `host:port`.
    #[must_use]
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// The path in the registry, `library/alpine`.
    #[must_use]
    pub fn repository(&self) -> &str {
        &self.repository
    }

    #[must_use]
    pub fn tag(&self) -> Option<&str> {
        self.tag.as_deref()
    }

    /// Returns the digest, if any. It takes precedence over the tag.
    #[must_use]
    pub fn digest(&self) -> Option<&Digest> {
        self.digest.as_ref()
    }

    /// Registry and path, without tag and digest: `docker.io/library/alpine`.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}/{}", self.registry, self.repository)
    }

    /// Returns the familiar name without tag or digest, such as `alpine`.
    #[must_use]
    pub fn familiar_name(&self) -> String {
        if self.registry != DEFAULT_REGISTRY {
            return self.name();
        }
        match self.repository.strip_prefix(OFFICIAL_PREFIX) {
            Some(rest) if !rest.contains('/') => rest.into(),
            _ => self.repository.clone(),
        }
    }

    /// Returns the full familiar reference, such as `alpine:latest`.
    #[must_use]
    pub fn familiar(&self) -> String {
        self.with_suffix(self.familiar_name())
    }

    /// The same repository at `digest`, without a tag.
    #[must_use]
    pub fn at_digest(&self, digest: Digest) -> Self {
        Self {
            tag: None,
            digest: Some(digest),
            ..self.clone()
        }
    }

    /// Returns a reference to the same repository with `tag` and no digest. Fails if `tag` is malformed.
    pub fn at_tag(&self, tag: &str) -> Result<Self, ReferenceError> {
        if !is_tag(tag) {
            return Err(ReferenceError::Tag(tag.into()));
        }
        Ok(Self {
            tag: Some(tag.into()),
            digest: None,
            ..self.clone()
        })
    }

    fn with_suffix(&self, mut text: String) -> String {
        if let Some(tag) = &self.tag {
            text.push(':');
            text.push_str(tag);
        }
        if let Some(digest) = &self.digest {
            text.push('@');
            text.push_str(digest.as_str());
        }
        text
    }
}

impl FromStr for Reference {
    type Err = ReferenceError;

    fn from_str(text: &str) -> Result<Self, ReferenceError> {
        Self::parse(text)
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.with_suffix(self.name()))
    }
}

impl fmt::Debug for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Error from parsing an image reference. The wording is Docker's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReferenceError {
    #[error("invalid reference format")]
    Format,
    /// The repository's name has capital letters.
    #[error("invalid reference format: repository name ({0}) must be lowercase")]
    UpperCase(String),
    #[error("invalid reference format: repository name must not be more than {NAME_BYTES_MAX} characters")]
    TooLong,
    /// The name looks like an image ID.
    #[error("invalid repository name ({0}), cannot specify 64-byte hexadecimal strings")]
    Identifier(String),
    /// A tag alone is malformed.
    #[error("invalid tag format: {0:?}")]
    Tag(String),
}

const DEFAULT_REGISTRY: &str = "docker.io";
const LEGACY_REGISTRY: &str = "index.docker.io";
const OFFICIAL_PREFIX: &str = "library/";
const DEFAULT_TAG: &str = "latest";

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HEX: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    #[test]
    fn names_are_normalised_as_docker_does() {
        let cases = [
            ("alpine", "docker.io/library/alpine:latest", "alpine:latest"),
            ("alpine:3.20", "docker.io/library/alpine:3.20", "alpine:3.20"),
            ("team/web", "docker.io/team/web:latest", "team/web:latest"),
            ("docker.io/alpine", "docker.io/library/alpine:latest", "alpine:latest"),
            ("index.docker.io/team/web:1", "docker.io/team/web:1", "team/web:1"),
            ("localhost/web", "localhost/web:latest", "localhost/web:latest"),
            ("localhost:5000/web:1", "localhost:5000/web:1", "localhost:5000/web:1"),
            (
                "127.0.0.1:5000/a/b/c",
                "127.0.0.1:5000/a/b/c:latest",
                "127.0.0.1:5000/a/b/c:latest",
            ),
            (
                "[2001:db8::1]:5000/web",
                "[2001:db8::1]:5000/web:latest",
                "[2001:db8::1]:5000/web:latest",
            ),
            ("Host/web", "Host/web:latest", "Host/web:latest"),
            ("a--b/c__d:x", "docker.io/a--b/c__d:x", "a--b/c__d:x"),
        ];
        for (text, whole, familiar) in cases {
            let reference = Reference::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(
                (reference.to_string().as_str(), reference.familiar().as_str()),
                (whole, familiar),
                "{text}"
            );
        }
    }

    #[test]
    fn reference_may_have_both_tag_and_digest() {
        let reference = Reference::parse(&format!("web:1@sha256:{HEX}")).unwrap();
        assert_eq!(reference.tag(), Some("1"));
        assert_eq!(reference.digest().unwrap().hex(), HEX);
        assert_eq!(reference.to_string(), format!("docker.io/library/web:1@sha256:{HEX}"));
        assert_eq!(reference.at_tag("2").unwrap().familiar(), "web:2");
        let bare = Reference::parse(&format!("h:1/web@sha256:{HEX}")).unwrap();
        assert_eq!((bare.tag(), bare.familiar()), (None, format!("h:1/web@sha256:{HEX}")));
    }

    #[test]
    fn malformed_names_are_rejected_with_docker_messages() {
        for text in [
            "",
            ":1",
            "a:",
            "a::1",
            "-a",
            "a..b",
            "a_-b",
            "a/",
            "/a",
            "a//b",
            "a b",
            "a@",
            "a@sha256:1",
            "h:x/a",
            "a:.x",
            "é",
        ] {
            assert_eq!(
                Reference::parse(text).unwrap_err().to_string(),
                "invalid reference format",
                "{text:?}"
            );
        }
        assert_eq!(
            Reference::parse("Web").unwrap_err().to_string(),
            "invalid reference format: repository name (library/Web) must be lowercase"
        );
        assert_eq!(
            Reference::parse(HEX).unwrap_err().to_string(),
            format!("invalid repository name ({HEX}), cannot specify 64-byte hexadecimal strings")
        );
        assert_eq!(
            Reference::parse(&format!("a/{}", "b".repeat(256))).unwrap_err(),
            ReferenceError::TooLong
        );
        assert!(Reference::parse(&format!("a:{}", "b".repeat(129))).is_err());
    }

    proptest! {
        #[test]
        fn any_text_is_rejected_or_round_trips(text in "[a-zA-Z0-9._:/@\\-\\[\\]é ]{0,80}") {
            if let Ok(reference) = Reference::parse(&text) {
                prop_assert_eq!(&Reference::parse(&reference.to_string()).unwrap(), &reference);
                prop_assert_eq!(&Reference::parse(&reference.familiar()).unwrap(), &reference);
                prop_assert!(reference.tag().is_some() || reference.digest().is_some());
                prop_assert!(!reference.repository().contains(".."));
            }
        }

        #[test]
        fn well_formed_names_are_accepted(
            host in "([a-z][a-z0-9]{0,8}\\.[a-z]{2,3}|localhost|10\\.0\\.0\\.[0-9]{1,2})(:[0-9]{1,5})?",
            path in "[a-z0-9]{1,8}([._]|__|-{1,3})[a-z0-9]{1,8}(/[a-z0-9]{1,8}){0,3}",
            tag in "[A-Za-z0-9_][A-Za-z0-9_.-]{0,20}",
        ) {
            let reference = Reference::parse(&format!("{host}/{path}:{tag}")).unwrap();
            prop_assert_eq!(reference.registry(), host);
            prop_assert_eq!(reference.repository(), path);
            prop_assert_eq!(reference.tag(), Some(tag.as_str()));
        }
    }
}
