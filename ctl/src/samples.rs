//! The live table of `node stats` and `service stats`: samples `/shoal/stats` at a fixed interval, and leaves the rows
//! to the command. A node that does not answer has an error in place of its figures.

mod history;

use std::collections::HashMap;
use std::time::Instant;

use clap::Args;
use shoal_api::types::{NodeStats, SwarmStats};
use shoal_client::Call;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::limits::TRANSIENT_ERROR_TIMEOUT;
use shoal_console::streams::{CLEAR_SCREEN, is_terminal, note, print_formatted};

use crate::limits::STATS_INTERVAL;
use crate::output::{Listing, Style};

#[derive(Args, Debug)]
pub(crate) struct SampleFlags {
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Print one result and exit
    #[arg(long)]
    no_stream: bool,
    /// Print the history since this time, such as 2026-01-02T03:00:00Z or 24h for an age
    #[arg(long, value_name = "string")]
    pub(crate) since: Option<String>,
    /// End the history at this time
    #[arg(long, value_name = "string", requires = "since")]
    until: Option<String>,
}

/// A node's latest sample, and the one before it if the node answered both times.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Samples<'a> {
    pub(crate) now: &'a NodeStats,
    pub(crate) before: Option<&'a NodeStats>,
}

impl SampleFlags {
    /// Sends `request` at a fixed interval, and prints the table that `listing` makes of each sample. The first sample
    /// is not printed, because CPU usage is the difference between two samples.
    pub(crate) async fn watch<'a>(
        &self,
        request: impl Fn() -> Call<'a>,
        listing: impl Fn(&[Samples<'_>]) -> Listing,
    ) -> Result<u8, Error> {
        let style = Style::new(self.format.as_deref(), false);
        let clear = if is_terminal() && !self.no_stream {
            CLEAR_SCREEN
        } else {
            ""
        };
        let mut previous: SwarmStats = request().fetch().await.map_err(Error::or_unsupported)?;
        let mut sampled_at = Instant::now();
        loop {
            tokio::time::sleep(STATS_INTERVAL).await;
            let current: SwarmStats = match request().fetch().await {
                // The table stays on screen while the managers elect a leader.
                Err(error) if error.is_transient() && sampled_at.elapsed() < TRANSIENT_ERROR_TIMEOUT => continue,
                result => result?,
            };
            let table = listing(&paired(&previous, &current)).render(&style)?;
            print_formatted(&format!("{clear}{table}"))?;
            // A template may leave out the error column, so report the errors separately.
            if matches!(style, Style::Template(_) | Style::TableTemplate(_)) {
                for node in current.nodes.iter().filter(|node| !node.error.is_empty()) {
                    note(&format!(
                        "WARNING: no statistics from node {}: {}",
                        node.hostname, node.error
                    ));
                }
            }
            if self.no_stream {
                return Ok(EXIT_SUCCESS);
            }
            previous = current;
            sampled_at = Instant::now();
        }
    }
}

/// Pairs each node's current sample with its previous sample, if it answered then.
fn paired<'a>(previous: &'a SwarmStats, current: &'a SwarmStats) -> Vec<Samples<'a>> {
    let answered = previous.nodes.iter().filter(|node| node.error.is_empty());
    let earlier: HashMap<_, _> = answered.map(|node| (&node.node_id, node)).collect();
    current
        .nodes
        .iter()
        .map(|now| Samples {
            now,
            before: earlier.get(&now.node_id).copied(),
        })
        .collect()
}
