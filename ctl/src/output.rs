//! Formats the results of commands. `listing` implements `--format` for lists, `inspection` for single objects, and
//! `template` the Go template language.

pub(crate) mod inspection;
mod list_format;
pub(crate) mod listing;
pub(crate) mod port;
pub(crate) mod reference;
pub(crate) mod template;
pub(crate) mod usage_figures;

pub(crate) use inspection::{Inspection, decode_for_display};
pub(crate) use list_format::ListFormat;
pub(crate) use listing::{Listing, Row, Style};
