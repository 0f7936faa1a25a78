//! `shoal move ls`: lists the current and recent moves of containers and tasks between nodes.

use clap::Args;
use shoal_api::types::Move;
use shoal_client::Client;
use shoal_client::moves::{copied, fetch_moves, phase_name};
use shoal_console::error::Error;
use shoal_console::human::age_unix;
use shoal_console::streams::print_formatted;
use time::OffsetDateTime;

use crate::output::{Listing, Row, Style};

#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Only display IDs
    #[arg(short, long)]
    quiet: bool,
}

pub(super) async fn list(args: ListArgs, client: &Client) -> Result<(), Error> {
    let moves = fetch_moves(client).await?;
    let now = OffsetDateTime::now_utc();
    let listing = Listing {
        table: vec![
            ("ID", "ID"),
            ("Name", "NAME"),
            ("From", "FROM"),
            ("To", "TO"),
            ("CreatedSince", "CREATED"),
            ("Phase", "PHASE"),
            ("Progress", "PROGRESS"),
            ("Error", "ERROR"),
        ],
        extra_columns: vec![("Kind", "KIND"), ("Finished", "FINISHED"), ("Members", "MEMBERS")],
        identifier: "ID",
        rows: moves.iter().rev().map(|status| row(status, now)).collect(),
    };
    print_formatted(&listing.render(&Style::new(args.format.as_deref(), args.quiet))?)
}

fn row(status: &Move, now: OffsetDateTime) -> Row {
    // The obstacle is the reason why the start on the target, or the cleanup, keeps failing.
    let errors: Vec<&str> = [&*status.error, &*status.obstacle]
        .into_iter()
        .filter(|text| !text.is_empty())
        .collect();
    Row::default()
        .with("ID", &status.id)
        .with("Kind", &status.kind)
        .with("Name", &status.name)
        .with("Members", status.members.join(", "))
        .with("From", &status.from.hostname)
        .with("To", &status.to.hostname)
        .with(
            "CreatedSince",
            format!("{} ago", age_unix(status.created_at.0.unix_timestamp(), now)),
        )
        .with("Phase", phase_name(status.phase))
        .with("Progress", copied(status).unwrap_or_default())
        .with("Error", errors.join("; "))
        .with_flag("Finished", status.finished)
}
