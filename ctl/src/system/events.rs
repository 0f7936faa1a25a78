//! `shoal events`: streams the daemon's events.

use clap::Args;
use serde_json::Value;
use shoal_api::types::EventMessage;
use shoal_client::Client;
use shoal_client::stream::JsonStream;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{print_formatted, print_line};
use time::OffsetDateTime;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;

use crate::failure::CommandError;
use crate::flags::pair::{Filter, to_filters};
use crate::flags::timestamp::unix_timestamp;
use crate::output::{Inspection, decode_for_display};

#[derive(Args, Debug)]
pub(crate) struct EventsArgs {
    /// Filter output based on conditions provided
    #[arg(short, long, value_name = "filter")]
    filter: Vec<Filter>,
    /// Format output: 'json' or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Show all events created since timestamp
    #[arg(long, value_name = "string")]
    since: Option<String>,
    /// Stream events until this timestamp
    #[arg(long, value_name = "string")]
    until: Option<String>,
}

pub(crate) async fn events(args: EventsArgs, client: &Client) -> Result<u8, Error> {
    let inspection = Inspection::new(args.format.as_deref()).map_err(CommandError::Format)?;
    let now = OffsetDateTime::now_utc();
    let mut call = client.get("/events", ACTION).filters(&to_filters(&args.filter));
    if let Some(since) = &args.since {
        call = call.query("since", unix_timestamp("since", since, now)?);
    }
    if let Some(until) = &args.until {
        call = call.query("until", unix_timestamp("until", until, now)?);
    }
    let mut stream = JsonStream::new(call.response().await?.into_body(), ACTION);
    while let Some(event) = stream.next::<Value>().await? {
        if let Inspection::Pretty = inspection {
            let event = decode_for_display(event, ACTION)?;
            print_line(&line(&event))?;
        } else {
            print_formatted(&inspection.render(&[event])?)?;
        }
    }
    Ok(EXIT_SUCCESS)
}

/// Formats an event as `TIME TYPE ACTION ID (key=value, ...)`.
fn line(event: &EventMessage) -> String {
    let instant = OffsetDateTime::from_unix_timestamp_nanos(event.time_nano.into());
    let time = instant
        .ok()
        .and_then(|instant| instant.format(LAYOUT).ok())
        .unwrap_or_else(|| event.time.to_string());
    let mut text = format!("{time} {} {} {}", event.kind, event.action, event.actor.id);
    let attributes: Vec<String> = event
        .actor
        .attributes
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    if !attributes.is_empty() {
        text += &format!(" ({})", attributes.join(", "));
    }
    text
}

const ACTION: &str = "read the events";

/// RFC 3339 with all nine fractional digits, so that the lines align.
const LAYOUT: &[BorrowedFormatItem<'_>] =
    format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:9]Z");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_one_line() {
        let event: EventMessage = serde_json::from_str(
            r#"{"Type":"container","Action":"start","Actor":{"ID":"abc","Attributes":{"name":"c1","image":"web"}},"time":1,"timeNano":1500000000}"#,
        )
        .unwrap();
        assert_eq!(
            line(&event),
            "1970-01-01T00:00:01.500000000Z container start abc (image=web, name=c1)"
        );
    }
}
