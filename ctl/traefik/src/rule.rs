//! Parses a router's rule into alternatives, each a host and a path prefix.
//!
//! A matcher that Shoal lacks is read as matching more than it does. The alternatives therefore cover every request
//! that the router can get, also when it cannot be converted.

use crate::limits::ITEMS_MAX;
use shoal_compose::STACK_DEPTH_MAX;

#[derive(Clone, Debug)]
pub(crate) struct Term {
    /// In lower case. A leading `*` stands for any text.
    pub(crate) host: String,
    /// Without a final slash.
    pub(crate) path: String,
    /// Why the router matches less than the host and the path say.
    pub(crate) problem: Option<String>,
}

impl Term {
    fn any(problem: Option<String>) -> Self {
        Self {
            host: "*".to_owned(),
            path: String::new(),
            problem,
        }
    }

    fn of(matcher: &str, value: &str) -> Self {
        let mut term = Self::any(Some(format!("Shoal has no equivalent of {matcher}(`{value}`)")));
        let is_in_name = |character: char| character.is_ascii_alphanumeric() || "-.".contains(character);
        let is_in_path = |character: char| is_in_name(character) || "_~/@+=".contains(character);
        let mut is_exact = false;
        match matcher.to_ascii_lowercase().as_str() {
            "host" | "hostheader" if !value.contains("{{") => {
                term.host = value.trim_end_matches('.').to_ascii_lowercase();
                let mut labels = value.strip_prefix("*.").unwrap_or(value).split('.');
                is_exact = labels.all(|label| !label.is_empty() && label.chars().all(is_in_name));
                term.problem = Some(format!("{value:?} is not a host name"));
            }
            "hostregexp" if !value.contains('|') => {
                let pattern = value.trim_end_matches('$').replace("\\.", ".").to_ascii_lowercase();
                let suffix = pattern
                    .rsplit(|character| !is_in_name(character))
                    .next()
                    .unwrap_or_default();
                term.host += suffix.find('.').map_or("", |dot| &suffix[dot..]);
            }
            name @ ("path" | "pathprefix") if value.starts_with('/') => {
                let plain = value
                    .split(|character| !is_in_path(character))
                    .next()
                    .unwrap_or_default();
                term.path = plain.trim_end_matches('/').to_owned();
                is_exact = name == "pathprefix" && plain == value;
            }
            _ => {}
        }
        if is_exact {
            term.problem = None;
        }
        term
    }

    fn and(&self, other: &Self) -> Self {
        let mut term = self.clone();
        term.problem = term.problem.or_else(|| other.problem.clone());
        if (term.host != "*" && other.host != "*") || (!term.path.is_empty() && !other.path.is_empty()) {
            term.problem
                .get_or_insert_with(|| "its rule requires two hosts or two paths at once".to_owned());
        }
        if term.host == "*" {
            term.host.clone_from(&other.host);
        }
        if term.path.is_empty() {
            term.path.clone_from(&other.path);
        }
        term
    }

    /// Returns whether the names that `host` stands for may match this term's host. A pattern need not be anchored.
    pub(crate) fn covers(&self, host: &str) -> bool {
        self.host
            .strip_prefix('*')
            .map_or(self.host == host, |part| host.contains(part))
    }

    pub(crate) fn shares_host(&self, other: &Self) -> bool {
        self.covers(&other.host) || other.covers(&self.host)
    }
}

pub(crate) fn parse(rule: &str) -> Vec<Term> {
    let mut rest = rule;
    match alternatives(&mut rest, 0) {
        Some(terms) if rest.trim().is_empty() => terms,
        _ => {
            let problem = format!("its rule is invalid, or has more than {ITEMS_MAX} alternatives");
            vec![Term::any(Some(problem))]
        }
    }
}

fn skip(rest: &mut &str, token: &str) -> bool {
    let after = rest.trim_start().strip_prefix(token);
    *rest = after.unwrap_or(rest);
    after.is_some()
}

fn alternatives(rest: &mut &str, depth: usize) -> Option<Vec<Term>> {
    let mut all = Vec::new();
    loop {
        let mut terms = operand(rest, depth)?;
        while skip(rest, "&&") && terms.len() <= ITEMS_MAX {
            let right = operand(rest, depth)?;
            terms = terms
                .iter()
                .flat_map(|left| right.iter().map(|right| left.and(right)))
                .collect();
        }
        all.append(&mut terms);
        if all.len() > ITEMS_MAX {
            return None;
        }
        if !skip(rest, "||") {
            return Some(all);
        }
    }
}

fn operand(rest: &mut &str, depth: usize) -> Option<Vec<Term>> {
    if depth == STACK_DEPTH_MAX {
        return None;
    }
    if skip(rest, "!") {
        operand(rest, depth + 1)?;
        return Some(vec![Term::any(Some(
            "Shoal has no equivalent of ! in a rule".to_owned(),
        ))]);
    }
    let mut terms = Vec::new();
    if skip(rest, "(") {
        terms = alternatives(rest, depth + 1)?;
    } else {
        let (matcher, arguments) = rest.trim_start().split_once('(')?;
        *rest = arguments;
        while terms.is_empty() || (skip(rest, ",") && terms.len() < ITEMS_MAX) {
            let quote = ["`", "\""].into_iter().find(|quote| skip(rest, quote))?;
            let (value, after) = rest.split_once(quote)?;
            terms.push(Term::of(matcher.trim_end(), value));
            *rest = after;
        }
    }
    skip(rest, ")").then_some(terms)
}
