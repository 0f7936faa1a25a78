//! Output formatting. `listing` implements `--format` for lists, `template` the Go template language, `human` Docker's
//! formats for sizes and ages, and `console` the two output streams.

pub(crate) mod console;
pub(crate) mod human;
pub(crate) mod inspection;
mod list_format;
pub(crate) mod listing;
pub(crate) mod order;
pub(crate) mod port;
pub(crate) mod reference;
pub(crate) mod screen;
pub(crate) mod table;
pub(crate) mod template;
pub(crate) mod usage_figures;

pub(crate) use inspection::{Inspection, decode_for_display};
pub(crate) use list_format::ListFormat;
pub(crate) use listing::{Listing, Row, Style};
