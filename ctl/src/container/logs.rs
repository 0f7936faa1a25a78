//! `shoal logs`: shows a container's output.

use clap::Args;
use shoal_api::types::ContainerInspect;
use shoal_client::Client;
use shoal_client::stream::{Frames, next_chunk};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::print_bytes;
use time::OffsetDateTime;

use crate::flags::LogFlags;

#[derive(Args, Debug)]
pub(crate) struct LogsArgs {
    #[command(flatten)]
    log: LogFlags,

    /// The container's name or ID
    #[arg(value_name = "CONTAINER")]
    container: String,
}

pub(crate) async fn logs(args: LogsArgs, client: &Client) -> Result<u8, Error> {
    let path = format!("/containers/{}/json", args.container);
    let container: ContainerInspect = client.get(path, ACTION).fetch().await?;
    let now = OffsetDateTime::now_utc();
    let call = args
        .log
        .apply(client.get(format!("/containers/{}/logs", container.id), ACTION), now)?;

    let response = call.response().await?;
    args.log.check(&response)?;
    let mut body = response.into_body();
    let mut frames = Frames::default();
    while let Some(chunk) = next_chunk(&mut body, ACTION).await? {
        // The output of a TTY is raw. Other output comes in frames, each of which names its stream.
        if container.config.tty {
            print_bytes(&chunk)?;
            continue;
        }
        frames.push(&chunk);
        while let Some((channel, bytes)) = frames
            .next_joined()
            .map_err(|source| Error::Frames { action: ACTION, source })?
        {
            channel.print(&bytes, ACTION)?;
        }
    }
    frames
        .finish()
        .map_err(|source| Error::Frames { action: ACTION, source })?;
    Ok(EXIT_SUCCESS)
}

const ACTION: &str = "read the logs of the container";
