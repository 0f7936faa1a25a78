//! Parses the keys of route options, which have the form `shoal.route.OPTION[.HEADER][@[HOST][/PATH]]`.
//!
//! For example, `shoal.route.request-header.X-Env@example.com` has the row `shoal.route.request-header.NAME`, the
//! header `X-Env` and the selector `example.com`.

use super::row::Label;
use super::table::ROUTE_LABELS;

/// The prefix of every route option.
pub const ROUTE_OPTION_PREFIX: &str = "shoal.route.";

/// The end of a row's key that stands for a header's name.
const HEADER_SUFFIX: &str = "NAME";

/// The parts of a route option's key.
#[derive(Debug, Clone, Copy)]
pub struct RouteOption<'a> {
    pub row: &'static Label,
    /// The header's name. It is empty unless the row's key ends in `NAME`.
    pub header: &'a str,
    /// The text after `@`, which selects some of the service's routes.
    pub selector: Option<&'a str>,
}

impl<'a> RouteOption<'a> {
    /// Returns `None` unless the key is that of a known option.
    pub fn parse(key: &'a str) -> Option<Self> {
        if !key.starts_with(ROUTE_OPTION_PREFIX) {
            return None;
        }
        let (name, selector) = match key.split_once('@') {
            Some((name, selector)) => (name, Some(selector)),
            None => (key, None),
        };
        for row in ROUTE_LABELS.iter() {
            if let Some(prefix) = row.key.strip_suffix(HEADER_SUFFIX) {
                if let Some(header) = name.strip_prefix(prefix) {
                    return Some(Self { row, header, selector });
                }
            } else if row.key == name {
                return Some(Self {
                    row,
                    header: "",
                    selector,
                });
            }
        }
        None
    }
}
