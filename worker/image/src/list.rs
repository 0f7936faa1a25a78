//! Lists images with Docker's filters.
//!
//! Works on an index snapshot and does no I/O. As in Docker, an image must match one of the `reference` patterns, and
//! every value of the other filters.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{digest::ImageId, error::ImageError, record::ImageRecord, reference::Reference, store::ImageStore};

/// Which images to list; the default is all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageFilters {
    /// Patterns (`*`, `?`, `[a-z]`) of familiar or full names, with or without a tag.
    pub reference: Vec<String>,
    /// `true` selects only untagged images, `false` only those with a tag or a digest.
    pub dangling: Option<bool>,
    /// `key` or `key=value`.
    pub label: Vec<String>,
    /// Built before these images (names or IDs).
    pub before: Vec<String>,
    /// Built after these images (names or IDs).
    pub since: Vec<String>,
    /// Built before this Unix time, in nanoseconds.
    pub until: Option<i128>,
}

impl ImageStore {
    /// Returns the images that match the filters, newest first. With a `reference` filter, each record lists only the
    /// matching names.
    ///
    /// # Errors
    /// Fails if the image named by `before` or `since` does not exist.
    pub fn list(&self, filters: &ImageFilters) -> Result<Vec<ImageRecord>, ImageError> {
        let mut upper_limits = self.creation_times(&filters.before)?;
        if let Some(until) = filters.until {
            upper_limits.push(until);
        }
        let before = upper_limits.into_iter().min();
        let since = self.creation_times(&filters.since)?.into_iter().max();
        let snapshot = self.snapshot();
        let mut records: Vec<ImageRecord> = snapshot.records().collect();
        records.retain(|record| {
            let built = record.created_nanos().unwrap_or(0);
            let has_tag = !record.repo_tags.is_empty();
            let has_digest = !record.repo_digests.is_empty();
            let is_in_period = before.is_none_or(|limit| built < limit) && since.is_none_or(|limit| built > limit);
            let matches_dangling = match filters.dangling {
                Some(true) => !has_tag,
                Some(false) => has_tag || has_digest,
                None => true,
            };
            is_in_period && matches_dangling && filters.label.iter().all(|label| has_label(record, label))
        });
        records.retain_mut(|record| retain_matching_names(record, &filters.reference));
        records.sort_by_cached_key(|record| (Reverse(record.created_nanos()), record.id.clone()));
        Ok(records)
    }

    /// Returns the build times of the named images in Unix nanoseconds. Images without a build time are left out.
    fn creation_times(&self, names: &[String]) -> Result<Vec<i128>, ImageError> {
        let mut times = Vec::new();
        for name in names {
            if let Some(time) = self.inspect(name)?.created_nanos() {
                times.push(time);
            }
        }
        Ok(times)
    }

    /// Returns for each image the unpacked bytes of its layers that another image has too.
    #[must_use]
    pub fn shared_sizes(&self) -> BTreeMap<ImageId, u64> {
        let snapshot = self.snapshot();
        let mut users = BTreeMap::new();
        for layer in snapshot.images.values().flat_map(|image| &image.stored.layers) {
            *users.entry(&layer.chain_id).or_insert(0) += 1;
        }
        let sizes = snapshot.images.iter().map(|(id, image)| {
            let shared = image
                .stored
                .layers
                .iter()
                .filter(|layer| users.get(&layer.chain_id).is_some_and(|count| *count > 1));
            (id.clone(), shared.map(|layer| layer.size).sum())
        });
        sizes.collect()
    }
}

fn has_label(record: &ImageRecord, wanted: &str) -> bool {
    match wanted.split_once('=') {
        Some((key, value)) => record.config.labels.get(key).is_some_and(|known| known == value),
        None => record.config.labels.contains_key(wanted),
    }
}

/// Removes the names that match no pattern. Returns false if there are patterns and no name remains.
fn retain_matching_names(record: &mut ImageRecord, patterns: &[String]) -> bool {
    if patterns.is_empty() {
        return true;
    }
    let matches = |familiar: &String| {
        let Ok(name) = Reference::parse(familiar) else {
            return false;
        };
        let forms = [familiar.clone(), name.familiar_name(), name.to_string(), name.name()];
        patterns
            .iter()
            .any(|pattern| forms.iter().any(|form| glob(pattern.as_bytes(), form.as_bytes())))
    };
    record.repo_tags.retain(matches);
    record.repo_digests.retain(matches);
    !(record.repo_tags.is_empty() && record.repo_digests.is_empty())
}

/// Go's `path.Match`: `*` and `?` stop at slashes.
fn glob(pattern: &[u8], text: &[u8]) -> bool {
    let mut pattern_at = 0;
    let mut text_at = 0;
    // The position of the last `*` in the pattern, and the position in the text where its match ends. After a mismatch,
    // that `*` takes one more byte. Earlier ones never need backtracking.
    let mut star: Option<(usize, usize)> = None;
    loop {
        match pattern.get(pattern_at) {
            Some(b'*') => {
                star = Some((pattern_at, text_at));
                pattern_at += 1;
                continue;
            }
            None if text_at == text.len() => return true,
            _ => {}
        }
        if let Some(&byte) = text.get(text_at)
            && let Some(element_length) = match_byte(&pattern[pattern_at..], byte)
        {
            pattern_at += element_length;
            text_at += 1;
            continue;
        }
        let Some((star_at, match_end)) = star else { return false };
        let can_take_more = text.get(match_end).is_some_and(|&byte| byte != b'/');
        if !can_take_more {
            return false;
        }
        pattern_at = star_at + 1;
        text_at = match_end + 1;
        star = Some((star_at, text_at));
    }
}

/// Matches one byte of text against the first element of the pattern: `?`, an escaped byte, a class such as `[^a-z]`,
/// or a literal. Returns the length of that element, or `None` if it does not match.
fn match_byte(pattern: &[u8], byte: u8) -> Option<usize> {
    match *pattern.first()? {
        b'?' => (byte != b'/').then_some(1),
        b'\\' => (*pattern.get(1)? == byte).then_some(2),
        b'[' => {
            let negated = pattern.get(1) == Some(&b'^');
            let start = if negated { 2 } else { 1 };
            // A class has at least one member, so a `]` in the first position does not close it.
            let end = (start + 1..pattern.len()).find(|&at| pattern[at] == b']')?;
            let mut at = start;
            let mut found = false;
            while at < end {
                let is_range = pattern[at + 1] == b'-' && at + 2 < end;
                let high = if is_range { pattern[at + 2] } else { pattern[at] };
                found |= (pattern[at]..=high).contains(&byte);
                at += if is_range { 3 } else { 1 };
            }
            (found != negated && byte != b'/').then_some(end + 1)
        }
        literal => (literal == byte).then_some(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_like_go_path_match() {
        for (pattern, text, expected) in [
            ("alpine", "alpine", true),
            ("alp*", "alpine", true),
            ("*:3.2?", "alpine:3.20", true),
            ("team/*", "team/web", true),
            ("*", "team/web", false),
            ("*/*b", "team/web", true),
            ("[a-c]x", "bx", true),
            ("[^a-c]x", "bx", false),
            ("a*b*c", "aXbYbZc", true),
            ("a*b*c", "aXbYbZ", false),
            ("[", "[", false),
            ("\\*", "*", true),
            ("", "", true),
        ] {
            assert_eq!(glob(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} {text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn glob_terminates_for_any_pattern(pattern in "[ab*?\\[\\]^\\\\/-]{0,24}", text in "[ab/]{0,24}") {
            let _ = glob(pattern.as_bytes(), text.as_bytes());
        }
    }
}
