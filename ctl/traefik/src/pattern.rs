//! Reads the regular expressions of `redirectregex` and `replacepathregex`. Shoal has no patterns, so only those that
//! exchange one literal prefix for another can be converted.

use crate::obstacle::Obstacle;

/// The obstacle for any other pattern.
pub(crate) const UNSUPPORTED_PATTERN: &str =
    "Shoal has no patterns, and only ^PREFIX(.*) with OTHER${1} for a whole route is converted";

/// The literal prefixes of a pattern `FROM(.*)` and its replacement `TO${1}`.
pub(crate) struct PrefixExchange {
    pub(crate) from: String,
    pub(crate) to: String,
}

impl PrefixExchange {
    /// Extracts the two prefixes. `regex` is without its leading `^`. Fails unless both are literal text, and either
    /// both or neither end with a slash.
    pub(crate) fn parse(regex: &str, replacement: &str) -> Result<Self, Obstacle> {
        let escaped = regex
            .trim_end_matches('$')
            .strip_suffix("(.*)")
            .ok_or(UNSUPPORTED_PATTERN)?;
        let from = escaped.replace("\\.", ".").replace("\\/", "/");
        let to = replacement
            .strip_suffix("${1}")
            .or(replacement.strip_suffix("$1"))
            .ok_or(UNSUPPORTED_PATTERN)?;
        let is_literal =
            !from.contains(['\\', '(', '[', '{', '*', '+', '?', '|', '^', '$']) && !to.contains(['$', '?']);
        let keeps_segments = from.ends_with('/') == to.ends_with('/');
        if !is_literal || !keeps_segments {
            return Err(UNSUPPORTED_PATTERN.into());
        }
        Ok(Self {
            from,
            to: to.to_owned(),
        })
    }
}
