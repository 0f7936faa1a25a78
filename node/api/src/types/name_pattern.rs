//! Matches the regular expression of a `name` filter.
//!
//! It supports Go's syntax without flags and named classes. The pattern is evaluated as it is read: each element maps
//! the positions in the name where it can start to those where it can end, so nothing backtracks.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use crate::limits::NAME_PATTERN_DEPTH_MAX;

type Positions = BTreeSet<usize>;

/// Returns whether `pattern` matches a part of `name`. As in Docker, a malformed pattern matches nothing.
pub(super) fn is_match(pattern: &str, name: &str) -> bool {
    let name: Vec<char> = name.chars().collect();
    let mut matcher = Matcher { name: &name, rest: pattern, depth: 0 };
    let ends = matcher.alternatives(&(0..=name.len()).collect());
    matcher.rest.is_empty() && ends.is_some_and(|ends| !ends.is_empty())
}

/// Its methods return `None` for a malformed pattern.
#[derive(Clone, Copy)]
struct Matcher<'a> {
    name: &'a [char],
    /// The part of the pattern that has not been read.
    rest: &'a str,
    /// The number of open groups.
    depth: usize,
}

impl Matcher<'_> {
    fn alternatives(&mut self, starts: &Positions) -> Option<Positions> {
        let (mut ends, mut current) = (Positions::new(), starts.clone());
        while !self.rest.is_empty() && !self.rest.starts_with(')') {
            if self.skip("|") {
                ends.extend(std::mem::replace(&mut current, starts.clone()));
            } else {
                current = self.repetition(current)?;
            }
        }
        ends.extend(current);
        Some(ends)
    }

    fn repetition(&mut self, mut current: Positions) -> Option<Positions> {
        let before = *self;
        let once = self.element(&current)?;
        let Some(counts) = self.counts() else { return Some(once) };
        // A lazy repetition matches the same names.
        self.skip("?");
        let mut ends = Positions::new();
        for count in 0..=*counts.end() {
            if counts.contains(&count) {
                ends.extend(&current);
            }
            let next = { before }.element(&current)?;
            if next == current {
                ends.extend(next);
                break;
            }
            current = &next - &ends;
        }
        Some(ends)
    }

    /// Reads a repetition operator, if one follows.
    fn counts(&mut self) -> Option<RangeInclusive<u16>> {
        for (operator, counts) in [("*", 0..=u16::MAX), ("+", 1..=u16::MAX), ("?", 0..=1)] {
            if self.skip(operator) {
                return Some(counts);
            }
        }
        let (numbers, rest) = self.rest.strip_prefix('{')?.split_once('}')?;
        let (min, max) = numbers.split_once(',').unwrap_or((numbers, numbers));
        let counts = min.parse().ok()?..=if max.is_empty() { u16::MAX } else { max.parse().ok()? };
        self.rest = rest;
        Some(counts)
    }

    fn element(&mut self, starts: &Positions) -> Option<Positions> {
        let (ranges, negated) = match self.next_char()? {
            '(' if self.depth < NAME_PATTERN_DEPTH_MAX => {
                self.skip("?:");
                self.depth += 1;
                let ends = self.alternatives(starts)?;
                self.depth -= 1;
                return self.skip(")").then_some(ends);
            }
            '(' | '*' | '+' | '?' => return None,
            '^' => return Some(starts & &Positions::from([0])),
            '$' => return Some(starts & &Positions::from([self.name.len()])),
            '.' => (Vec::new(), true),
            '[' => {
                let negated = self.skip("^");
                (self.class()?, negated)
            }
            '\\' => (self.escape()?, false),
            literal => (vec![literal..=literal], false),
        };
        let accepts = |found: &char| ranges.iter().any(|range| range.contains(found)) != negated;
        Some(starts.iter().filter(|at| self.name.get(**at).is_some_and(accepts)).map(|at| at + 1).collect())
    }

    fn class(&mut self) -> Option<Vec<RangeInclusive<char>>> {
        let mut ranges = Vec::new();
        while ranges.is_empty() || !self.skip("]") {
            match self.next_char()? {
                '\\' => ranges.extend(self.escape()?),
                first if !self.rest.starts_with("-]") && self.skip("-") => ranges.push(first..=self.next_char()?),
                single => ranges.push(single..=single),
            }
        }
        Some(ranges)
    }

    fn escape(&mut self) -> Option<Vec<RangeInclusive<char>>> {
        match self.next_char()? {
            'd' => Some(vec!['0'..='9']),
            'w' => Some(vec!['0'..='9', 'A'..='Z', 'a'..='z', '_'..='_']),
            literal => (!literal.is_alphanumeric()).then(|| vec![literal..=literal]),
        }
    }

    fn next_char(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).inspect(|rest| self.rest = rest).is_some()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn matches_regular_expressions() {
        let matching = r"b-1 ^app.*2$ db|web ^(app|db)_(?:web)+ \d{2}$ ^\w+\-[0-9]{1,}$ [^a-z]web x* ^ap{1,2}_ ^/?app
            b[_-]1 ^(.*)*$ ^.+?2$ (x|)app ^(a?){3}p";
        for pattern in matching.split_whitespace() {
            assert!(is_match(pattern, "app_web-12"), "{pattern}");
        }
        let others = r"^web 1$ db|cache \d{3} ^ap?_ ^ap{1}_ app\. [^_]web x+ (app app) [a *app \q app\ (((((app)))))";
        for pattern in others.split_whitespace() {
            assert!(!is_match(pattern, "app_web-12"), "{pattern}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_patterns_never_panic(pattern in r"[ab1,é.*+?|(){}^$\[\]\\-]{0,16}", name in "[abé-]{0,12}") {
            is_match(&pattern, &name);
        }
    }
}
