//! Parses query parameters the way Docker does.

use axum::extract::Query;
use shoal_syntax::duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::types::{Filters, Timestamp};
use crate::{ApiError, PruneQuery, TerminalSize};

/// A request's query parameters, in order. A name may appear more than once.
#[derive(Debug, Default)]
pub(super) struct Params(Vec<(String, String)>);

impl Params {
    pub(super) fn of(uri: &axum::http::Uri) -> Self {
        Query::try_from_uri(uri)
            .map(|Query(pairs)| Self(pairs))
            .unwrap_or_default()
    }

    /// Returns the first value of a parameter, or an empty string if it is absent.
    pub(super) fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    /// Returns every value of a parameter that may be repeated.
    pub(super) fn all(&self, name: &str) -> Vec<String> {
        self.0
            .iter()
            .filter(|(key, _)| key == name)
            .map(|(_, value)| value.clone())
            .collect()
    }

    /// Returns false if the parameter is absent, empty, `0`, `no`, `false` or `none`, and true otherwise.
    pub(super) fn flag(&self, name: &str) -> bool {
        self.flag_or(name, false)
    }

    /// Like [`Self::flag`], but returns `absent` if the parameter is absent.
    pub(super) fn flag_or(&self, name: &str, absent: bool) -> bool {
        self.get(name).map_or(absent, |value| {
            !matches!(
                value.trim().to_ascii_lowercase().as_str(),
                "" | "0" | "no" | "false" | "none"
            )
        })
    }

    /// Parses an integer. Returns `None` if the parameter is absent or empty.
    pub(super) fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, ApiError> {
        match self.text(name) {
            "" => Ok(None),
            value => value.parse().map(Some).map_err(|_| {
                ApiError::invalid_parameter(format!("invalid value {value:?} for {name}: expected a whole number"))
            }),
        }
    }

    /// Parses the parameters `h` and `w` of a resize request.
    pub(super) fn terminal_size(&self) -> Result<TerminalSize, ApiError> {
        let dimension = |name, what| {
            let value = self.text(name);
            let reason = if value.parse::<i128>().is_ok() {
                "value out of range"
            } else {
                "invalid syntax"
            };
            value.parse().map_err(|_| {
                ApiError::invalid_parameter(format!(
                    "invalid resize {what} {value:?}: {reason}: set {name} to a number from 0 to 65535"
                ))
            })
        };
        Ok(TerminalSize {
            rows: dimension("h", "height")?,
            columns: dimension("w", "width")?,
        })
    }

    /// Parses the object version that an update is based on.
    pub(super) fn object_version(&self, object: &str) -> Result<u64, ApiError> {
        let value = self.text("version");
        value.parse().map_err(|_| {
            ApiError::invalid_parameter(format!(
                "invalid {object} version '{value}': use the Version.Index that inspecting the {object} returns"
            ))
        })
    }

    /// Parses `filters`, rejecting keys that are not in `known`.
    pub(super) fn filters(&self, known: &[&str]) -> Result<Filters, ApiError> {
        let filters = Filters::parse(self.text("filters"))?;
        filters.allow_only(known)?;
        Ok(filters)
    }

    /// Parses the `filters` of a prune request, rejecting keys that are not in `known`.
    pub(super) fn prune_query(&self, known: &[&str]) -> Result<PruneQuery, ApiError> {
        let filters = self.filters(known)?;
        let until = filters.values("until").next().map(parse_until);
        Ok(PruneQuery {
            until: until.transpose()?,
            filters,
        })
    }

    /// Parses a Unix timestamp with an optional fraction. Returns `None` if the parameter is absent or empty.
    pub(super) fn time(&self, name: &str) -> Result<Option<Timestamp>, ApiError> {
        match self.text(name) {
            "" => Ok(None),
            value => unix_time(value).map(Some).ok_or_else(|| {
                ApiError::invalid_parameter(format!(
                    "invalid value {value:?} for {name}: expected a Unix timestamp, such as 1136073600.000000001"
                ))
            }),
        }
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }
}

/// Parses a value of the filter `until`.
pub(super) fn parse_until(text: &str) -> Result<Timestamp, ApiError> {
    parse_time(text, Timestamp(OffsetDateTime::now_utc())).ok_or_else(|| {
        ApiError::invalid_parameter(format!(
            "invalid filter 'until={text}': expected a duration such as 24h, an RFC 3339 time or a Unix timestamp"
        ))
    })
}

/// Parses an RFC 3339 time, a Unix timestamp, or a duration before `now` (`24h`, `1h30m`).
pub(super) fn parse_time(text: &str, now: Timestamp) -> Option<Timestamp> {
    if let Ok(time) = OffsetDateTime::parse(text, &Rfc3339) {
        return Some(Timestamp(time));
    }
    if let Some(time) = unix_time(text) {
        return Some(time);
    }
    let age: time::Duration = duration::parse(text).ok()?.try_into().ok()?;
    now.0.checked_sub(age).map(Timestamp)
}

/// Parses `SECONDS[.FRACTION]`. The fraction has at most nine digits and is padded on the right.
fn unix_time(text: &str) -> Option<Timestamp> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let negative = seconds.starts_with('-');
    let seconds: i64 = seconds.parse().ok()?;
    if fraction.len() > 9 || !fraction.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let nanos: i128 = format!("{fraction:0<9}").parse().ok()?;
    let nanos = if negative { -nanos } else { nanos };
    Timestamp::from_unix_nanos(i128::from(seconds) * 1_000_000_000 + nanos)
}

#[cfg(test)]
mod tests {
    use axum::http::Uri;
    use proptest::prelude::*;

    use super::*;

    fn params(query: &str) -> Params {
        let uri: Uri = format!("/x?{query}").parse().unwrap();
        Params(Query::try_from_uri(&uri).unwrap().0)
    }

    #[test]
    fn parses_flags_like_docker() {
        for off in ["", "a", "a=", "a=0", "a=no", "a=False", "a=%20NONE%20"] {
            assert!(!params(off).flag("a"), "{off}");
        }
        for on in ["a=1", "a=true", "a=yes", "a=x"] {
            assert!(params(on).flag("a"), "{on}");
        }
        assert!(params("").flag_or("a", true));
        assert!(!params("a=").flag_or("a", true));
    }

    #[test]
    fn parses_docker_timestamps() {
        let nanos = |query| {
            params(query)
                .time("since")
                .map(|time| time.map(|time| time.unix_nanos()))
        };
        assert_eq!(nanos(""), Ok(None));
        assert_eq!(nanos("since=0"), Ok(Some(0)));
        assert_eq!(nanos("since=1136073600.000000001"), Ok(Some(1_136_073_600_000_000_001)));
        assert_eq!(nanos("since=1.5"), Ok(Some(1_500_000_000)));
        assert_eq!(nanos("since=-1.5"), Ok(Some(-1_500_000_000)));
        for broken in [
            "since=x",
            "since=1.0000000001",
            "since=1.-5",
            "since=99999999999999",
            "since=2026-01-01",
        ] {
            assert!(nanos(broken).unwrap_err().message.contains("for since"), "{broken}");
        }
    }

    #[test]
    fn parses_absolute_times_and_durations_before_now() {
        let now = Timestamp::from_unix_nanos(100_000 * 1_000_000_000).unwrap();
        let seconds = |text| parse_time(text, now).map(|time| time.unix_nanos() / 1_000_000_000);
        assert_eq!(seconds("1970-01-01T00:01:00Z"), Some(60));
        assert_eq!(seconds("77"), Some(77));
        assert_eq!(seconds("24h"), Some(13_600));
        assert_eq!(seconds("1h30m10s"), Some(94_590));
        for broken in [
            "",
            "h",
            "1d",
            "1h30",
            "-1h",
            "99999999999999999999h",
            "9223372036854775807h",
        ] {
            assert_eq!(seconds(broken), None, "{broken}");
        }
    }

    #[test]
    fn errors_name_parameter_and_value() {
        let error = params("version=x").object_version("service").unwrap_err().message;
        assert!(error.starts_with("invalid service version 'x'"), "{error}");
        let error = params("limit=x").number::<u64>("limit").unwrap_err().message;
        assert_eq!(error, "invalid value \"x\" for limit: expected a whole number");
    }

    proptest! {
        #[test]
        fn arbitrary_queries_never_panic(query in "[a-z0-9=&%+.\\-]{0,40}", name in "[a-z]{1,3}") {
            let params = params(&query);
            let _ = params.flag(&name);
            let _ = params.number::<u32>(&name);
            let _ = params.filters(&["a"]);
            let _ = params.object_version("node");
        }

        #[test]
        fn arbitrary_timestamps_never_panic(text in "\\PC{0,24}") {
            let _ = unix_time(&text);
        }

        #[test]
        fn timestamps_round_trip(seconds in 0_i64..4_000_000_000, nanos in 0_i64..1_000_000_000) {
            let time = unix_time(&format!("{seconds}.{nanos:09}")).unwrap();
            prop_assert_eq!(time.unix_nanos(), i128::from(seconds) * 1_000_000_000 + i128::from(nanos));
        }
    }
}
