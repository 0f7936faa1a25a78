//! `shoal route pause` and `shoal route resume`.

use std::time::Duration;

use clap::Args;
use shoal_api::types::{RoutePause, ServiceUpdateResponse};
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_console::escape;
use shoal_console::streams::{note, print_line};
use shoal_syntax::duration;

#[derive(Args, Debug)]
pub(crate) struct PauseArgs {
    /// Let each request wait this long for the end of the pause, such as 30s
    #[arg(long, value_name = "duration", value_parser = duration::parse)]
    hold: Option<Duration>,
    /// Text for the maintenance page
    #[arg(long, value_name = "string")]
    message: Option<String>,
    #[arg(value_name = "HOST")]
    host: String,
}

pub(super) async fn pause(args: PauseArgs, client: &Client) -> Result<(), Error> {
    let hold_nanos = args.hold.unwrap_or_default().as_nanos();
    let body = RoutePause {
        hold: u64::try_from(hold_nanos).unwrap_or(u64::MAX),
        message: args.message.unwrap_or_default(),
    };
    let call = client
        .post("/shoal/routes/pause", "pause the host")
        .query("host", &args.host);
    report(&args.host, &call.json(&body).fetch().await?)
}

pub(super) async fn resume(host: &str, client: &Client) -> Result<(), Error> {
    let call = client
        .post("/shoal/routes/resume", "resume the host")
        .query("host", host);
    report(host, &call.fetch().await?)
}

fn report(host: &str, response: &ServiceUpdateResponse) -> Result<(), Error> {
    for warning in &response.warnings {
        note(&format!("WARNING: {}", escape::line(warning)));
    }
    print_line(host)
}
