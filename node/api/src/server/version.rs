//! The supported API versions, and the optional `/v1.NN` prefix of every path.

use std::fmt;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use crate::ApiError;

/// The highest supported version. Also used for paths without a version prefix.
pub(super) const MAX: ApiVersion = ApiVersion { major: 1, minor: 55 };

/// The highest version of a request to another node, because release a3011dc4 refuses later ones. The endpoints that are
/// relayed must therefore not depend on a later version.
pub(super) const RELAYED_MAX: ApiVersion = ApiVersion { major: 1, minor: 51 };

/// The lowest supported version.
pub(super) const MIN: ApiVersion = ApiVersion { major: 1, minor: 24 };

/// The API version of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ApiVersion {
    major: u32,
    minor: u32,
}

/// The requested API version is not supported.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum UnsupportedVersion {
    TooOld(ApiVersion),
    TooNew(ApiVersion),
}

impl ApiVersion {
    /// Returns whether this version is older than 1.`minor`.
    pub(super) fn before(self, minor: u32) -> bool {
        self < Self { major: 1, minor }
    }

    /// Parses a version such as `1.41`. A missing minor number is 0, and further numbers are ignored.
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('.').map(str::parse::<u32>);
        let major = numbers.next()?.ok()?;
        let minor = numbers.next().unwrap_or(Ok(0)).ok()?;
        numbers.all(|number| number.is_ok()).then_some(Self { major, minor })
    }
}

impl fmt::Display for ApiVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// Splits `/v1.41/info` into version and path, and collapses repeated slashes.
pub(super) fn split_version(path: &str) -> Result<(ApiVersion, String), UnsupportedVersion> {
    let (version, rest) = match split(path) {
        Some((version, _)) if version < MIN => return Err(UnsupportedVersion::TooOld(version)),
        Some((version, _)) if version > MAX => return Err(UnsupportedVersion::TooNew(version)),
        Some(found) => found,
        None => (MAX, path),
    };
    let mut clean = String::with_capacity(rest.len());
    for letter in rest.chars() {
        let is_repeated_slash = letter == '/' && clean.ends_with('/');
        if !is_repeated_slash {
            clean.push(letter);
        }
    }
    Ok((version, clean))
}

/// Splits off a prefix such as `/v1.41`. Returns `None` if the path has none.
fn split(path: &str) -> Option<(ApiVersion, &str)> {
    let after = path.strip_prefix("/v")?;
    let end = after.find('/')?;
    Some((ApiVersion::parse(&after[..end])?, &after[end..]))
}

impl IntoResponse for UnsupportedVersion {
    fn into_response(self) -> Response {
        match self {
            // Clients before 1.24 do not read errors as JSON.
            Self::TooOld(version) => (
                StatusCode::BAD_REQUEST,
                format!(
                    "client version {version} is too old. Minimum supported API version is {MIN}, please upgrade \
                     your client to a newer version\n"
                ),
            )
                .into_response(),
            Self::TooNew(version) => ApiError::invalid_parameter(format!(
                "client version {version} is too new. Maximum supported API version is {MAX}"
            ))
            .into_response(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn splits_version_from_path() {
        let version = |minor| ApiVersion { major: 1, minor };
        assert_eq!(split_version("/info"), Ok((MAX, "/info".into())));
        assert_eq!(split_version("/v1.41/info"), Ok((version(41), "/info".into())));
        assert_eq!(
            split_version("/v1.24//containers//web/json"),
            Ok((version(24), "/containers/web/json".into()))
        );
        assert_eq!(split_version("/volumes"), Ok((MAX, "/volumes".into())));
        assert_eq!(split_version("/v1.x/info"), Ok((MAX, "/v1.x/info".into())));
        assert_eq!(split_version("/v1.9/info"), Err(UnsupportedVersion::TooOld(version(9))));
        assert_eq!(
            split_version("/v1.99/info"),
            Err(UnsupportedVersion::TooNew(version(99)))
        );
        assert!(version(9).before(40) && !version(40).before(40));
    }

    proptest! {
        #[test]
        fn arbitrary_paths_are_split_or_rejected(path in "/[v0-9./a-z%-]{0,20}") {
            if let Ok((_, rest)) = split_version(&path) {
                prop_assert!(rest.starts_with('/'));
            }
        }
    }
}
