//! The flags shared by `logs` and `service logs`.

use clap::Args;
use hyper::Response;
use shoal_client::{Call, task_logs};
use time::OffsetDateTime;

use super::timestamp::unix_timestamp;
use crate::failure::FlagError;

#[derive(Args, Clone, Debug)]
pub(crate) struct LogFlags {
    /// Show extra details provided to logs
    #[arg(long)]
    pub(crate) details: bool,
    /// Follow log output
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Show only lines that match a regular expression ("(?i)" ignores case); --tail then counts matching lines
    #[arg(long, value_name = "PATTERN")]
    pub(crate) grep: Option<String>,
    /// Show logs since timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m" for 42 minutes)
    #[arg(long, value_name = "string")]
    pub(crate) since: Option<String>,
    /// Number of lines to show from the end of the logs
    #[arg(short = 'n', long, value_name = "string", default_value = "all")]
    pub(crate) tail: String,
    /// Show timestamps
    #[arg(short, long)]
    pub(crate) timestamps: bool,
    /// Show logs before a timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m" for 42 minutes)
    #[arg(long, value_name = "string")]
    pub(crate) until: Option<String>,
}

impl LogFlags {
    /// Adds the query parameters for these flags, requesting both stdout and stderr.
    pub(crate) fn apply<'a>(&self, call: Call<'a>, now: OffsetDateTime) -> Result<Call<'a>, FlagError> {
        // `batched` lets the daemon send several lines in one HTTP chunk.
        let mut call = call
            .query("stdout", "1")
            .query("stderr", "1")
            .query("tail", &self.tail)
            .query("batched", "1");
        if self.follow {
            call = call.query("follow", "1");
        }
        if self.timestamps {
            call = call.query("timestamps", "1");
        }
        if self.details {
            call = call.query("details", "1");
        }
        if let Some(since) = &self.since {
            call = call.query("since", unix_timestamp("since", since, now)?);
        }
        if let Some(until) = &self.until {
            call = call.query("until", unix_timestamp("until", until, now)?);
        }
        Ok(call.query_if("grep", self.grep.as_ref()))
    }

    /// Fails if the daemon has ignored `--grep`.
    pub(crate) fn check<B>(&self, response: &Response<B>) -> Result<(), FlagError> {
        if self.grep.is_some() {
            require_grep(response)
        } else {
            Ok(())
        }
    }
}

/// Fails unless the daemon confirms that it applies the parameter `grep`.
fn require_grep<B>(response: &Response<B>) -> Result<(), FlagError> {
    if task_logs::is_filtered(response) {
        Ok(())
    } else {
        Err(FlagError::GrepUnsupported)
    }
}
