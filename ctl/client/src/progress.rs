//! Displays the progress messages of pull, push, load and build.

use serde_json::Value;
use shoal_api::types::ProgressMessage;
use shoal_console::error::Error;
use shoal_console::human::size;
use shoal_console::screen::{Line, Screen};

use crate::Call;
use crate::stream::JsonStream;

/// Displays a progress stream until it ends. An error in the stream fails the call.
pub async fn show_progress(call: Call<'_>, action: &'static str, screen: Screen) -> Result<(), Error> {
    follow_progress(call, action, screen).await.map(drop)
}

/// Like [`show_progress`], and returns the stream's last `aux` value, or null. In that field, the daemon reports a
/// result, such as the ID of a built image.
pub async fn follow_progress(call: Call<'_>, action: &'static str, mut screen: Screen) -> Result<Value, Error> {
    let mut aux = Value::Null;
    let mut stream = JsonStream::new(call.response().await?.into_body(), action);
    while let Some(message) = stream.next::<ProgressMessage>().await? {
        if let Some(message) = failure(&message) {
            screen.close();
            return Err(Error::Stream { action, message });
        }
        if let Some(latest) = &message.aux {
            aux = latest.clone();
        }
        show(&mut screen, message)?;
    }
    screen.close();
    Ok(aux)
}

/// Returns the error that a message reports.
pub fn failure(message: &ProgressMessage) -> Option<String> {
    match &message.error_detail {
        Some(detail) => Some(detail.message.clone()),
        None if message.error.is_empty() => None,
        None => Some(message.error.clone()),
    }
}

/// Shows one message. A message about the progress of a layer replaces the earlier line of that layer.
pub fn show(screen: &mut Screen, message: ProgressMessage) -> Result<(), Error> {
    if !message.stream.is_empty() {
        return screen.print_line(message.stream.trim_end_matches('\n'));
    }
    if message.status.is_empty() {
        return Ok(());
    }
    if message.id.is_empty() {
        return screen.print_line(&message.status);
    }
    let Some(detail) = message.progress_detail else {
        return screen.print_line(&format!("{}: {}", message.id, message.status));
    };
    let mut line = Line::new(message.id, message.status);
    if detail.total > 0
        && let (Ok(current), Ok(total)) = (u64::try_from(detail.current), u64::try_from(detail.total))
    {
        line.bar = Some((current.min(total), total));
        if screen.is_live() {
            line.text += &format!(" {}/{}", size(detail.current, 4), size(detail.total, 4));
        }
    }
    screen.show(&line)
}
