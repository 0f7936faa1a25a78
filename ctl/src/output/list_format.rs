//! The flags of a list that needs only a format.

use clap::Args;
use shoal_console::error::Error;
use shoal_console::streams::print_formatted;

use super::{Listing, Style};

#[derive(Args, Debug)]
pub(crate) struct ListFormat {
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Only display the first column
    #[arg(short, long)]
    quiet: bool,
}

impl ListFormat {
    pub(crate) fn print(&self, listing: &Listing) -> Result<(), Error> {
        print_formatted(&listing.render(&Style::new(self.format.as_deref(), self.quiet))?)
    }
}
