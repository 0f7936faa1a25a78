//! `shoal plugin ls`.

use clap::Args;
use shoal_api::types::Plugin;
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_console::human::{ellipsis, short_id};
use shoal_console::order::natural;
use shoal_console::streams::print_formatted;

use crate::flags::ListFlags;
use crate::output::{Listing, Row};

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    #[command(flatten)]
    flags: ListFlags,
}

pub(super) async fn list(args: ListArgs, client: &Client) -> Result<(), Error> {
    let mut plugins: Vec<Plugin> = client
        .get("/plugins", "list the plugins")
        .filters(&args.flags.filters())
        .fetch()
        .await?;
    plugins.sort_by(|left, right| natural(&left.name, &right.name));
    let listing = Listing {
        table: vec![
            ("ID", "ID"),
            ("Name", "NAME"),
            ("Description", "DESCRIPTION"),
            ("Enabled", "ENABLED"),
        ],
        extra_columns: vec![("PluginReference", "IMAGE")],
        identifier: "ID",
        rows: plugins.iter().map(|plugin| row(plugin, args.no_trunc)).collect(),
    };
    print_formatted(&listing.render(&args.flags.style())?)
}

fn row(plugin: &Plugin, no_trunc: bool) -> Row {
    let description = plugin.config.description.replace(['\n', '\r'], "");
    Row::default()
        .with("ID", if no_trunc { &plugin.id } else { short_id(&plugin.id) })
        .with("Name", &plugin.name)
        .with(
            "Description",
            ellipsis(&description, if no_trunc { usize::MAX } else { DESCRIPTION_WIDTH }),
        )
        .with("PluginReference", &plugin.plugin_reference)
        .with_flag("Enabled", plugin.enabled)
}

/// The width of the DESCRIPTION column in characters.
const DESCRIPTION_WIDTH: usize = 45;
