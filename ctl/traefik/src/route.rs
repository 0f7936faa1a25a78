//! Holds one of Shoal's routes while the conversion collects its options and notes.

use crate::obstacle::Obstacle;
use crate::rule::Term;
use crate::settings::Settings;

/// The route for one alternative of a router's rule.
pub(crate) struct Route {
    pub(crate) term: Term,
    pub(crate) is_tls: bool,
    /// The path prefix that the tasks would see. It starts as the term's path, and each middleware that rewrites paths
    /// changes it.
    pub(crate) prefix: String,
    /// The values of the route's options, by their labels, without a selector such as `@HOST`.
    pub(crate) options: Settings,
    /// Notes for the user: where the route behaves differently from Traefik's router, and what the user must do.
    pub(crate) notes: Vec<String>,
}

impl Route {
    pub(crate) fn new(term: Term, is_tls: bool) -> Self {
        Self {
            prefix: term.path.clone(),
            term,
            is_tls,
            options: Settings::new(),
            notes: Vec::new(),
        }
    }

    /// Sets an option. Fails if it already has another value.
    pub(crate) fn set(&mut self, key: &str, value: &str) -> Result<(), Obstacle> {
        match self.options.insert(key.to_owned(), value.to_owned()) {
            Some(earlier) if earlier != value => Err(Obstacle(format!("a route can have only one {key}"))),
            _ => Ok(()),
        }
    }

    pub(crate) fn note(&mut self, text: &str) {
        self.notes.push(text.to_owned());
    }
}
