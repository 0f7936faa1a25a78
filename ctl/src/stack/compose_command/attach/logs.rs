//! Prints the logs of several containers at once, in Compose's format: `web-1  | text`.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::pin::{Pin, pin};
use std::rc::Rc;

use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use shoal_api::types::Task;
use shoal_client::Client;
use shoal_client::limits::STREAM_LINE_BYTES_MAX;
use shoal_client::stream::{Channel, Frames, next_chunk};
use shoal_console::error::Error;
use shoal_console::escape;
use shoal_console::limits::POLL_INTERVAL;
use shoal_console::streams::{note, print_bytes, print_line};
use tokio::time::{sleep, timeout};

use crate::limits::LOG_DRAIN_WAIT;
use crate::stack::containers::container_id;

const ACTION: &str = "read the container's logs";
/// The ANSI colors that Compose gives to containers in turn.
const COLORS: [&str; 10] = ["36", "33", "32", "35", "34", "36;1", "33;1", "32;1", "35;1", "34;1"];

#[derive(Clone, Copy, Debug)]
pub(super) struct Format {
    pub(super) has_color: bool,
    pub(super) has_prefix: bool,
    pub(super) has_timestamps: bool,
}

/// Where a container's log is read from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Beginning,
    Now,
}

/// The names of the containers, which decide each one's color and the width of the prefixes.
struct Palette {
    format: Format,
    names: Vec<String>,
}

/// A log that has ended.
struct Closed {
    task: String,
    name: String,
    outcome: Result<(), Error>,
}

/// The open logs. They advance only while a method of this type is awaited.
pub(super) struct Logs<'a> {
    client: &'a Client,
    palette: Rc<RefCell<Palette>>,
    streams: FuturesUnordered<LocalBoxFuture<'a, Closed>>,
    open_tasks: BTreeSet<String>,
}

impl<'a> Logs<'a> {
    pub(super) fn new(client: &'a Client, format: Format) -> Self {
        let palette = Rc::new(RefCell::new(Palette {
            format,
            names: Vec::new(),
        }));
        Self {
            client,
            palette,
            streams: FuturesUnordered::new(),
            open_tasks: BTreeSet::new(),
        }
    }

    /// Prints the names of the containers, and fixes their colors in that order.
    pub(super) fn announce(&self, names: &[String]) -> Result<(), Error> {
        self.palette.borrow_mut().names.extend_from_slice(names);
        print_line(&format!("Attaching to {}", names.join(", ")))
    }

    pub(super) fn print_status(&self, name: &str, text: &str) -> Result<(), Error> {
        let line = self.palette.borrow_mut().colored(name, &format!("{name} {text}"));
        print_bytes(format!("{line}\n").as_bytes())
    }

    /// Starts to print the log of a task's container, under the prefix `name`.
    pub(super) fn open(&mut self, name: String, task: &Task, start: Start) {
        let client = self.client;
        let palette = Rc::clone(&self.palette);
        let task = task.clone();
        self.open_tasks.insert(task.id.clone());
        let stream = async move {
            let outcome = print_log(client, &palette, &name, &task, start).await;
            Closed {
                task: task.id,
                name,
                outcome,
            }
        };
        self.streams.push(stream.boxed_local());
    }

    /// Prints the logs until `work` is done.
    pub(super) async fn during<T>(
        &mut self,
        mut work: Pin<&mut dyn Future<Output = Result<T, Error>>>,
    ) -> Result<T, Error> {
        loop {
            tokio::select! {
                outcome = &mut work => return outcome,
                Some(closed) = self.streams.next() => self.close(closed)?,
            }
        }
    }

    /// Prints the rest of an exited container's log. It gives up on a node that does not end the stream.
    pub(super) async fn drain(&mut self, task: &str) -> Result<(), Error> {
        while self.open_tasks.contains(task) {
            let Ok(Some(closed)) = timeout(LOG_DRAIN_WAIT, self.streams.next()).await else {
                break;
            };
            self.close(closed)?;
        }
        Ok(())
    }

    /// Keeps printing for one more poll interval, for the output that is in transit from containers that still run.
    pub(super) async fn drain_all(&mut self) -> Result<(), Error> {
        if self.streams.is_empty() {
            return Ok(());
        }
        self.during(pin!(sleep(POLL_INTERVAL).map(Ok))).await
    }

    /// Handles a log that has ended. A failure to read it is only a warning, because the container runs on. A failure
    /// to print it ends the session.
    fn close(&mut self, closed: Closed) -> Result<(), Error> {
        self.open_tasks.remove(&closed.task);
        match closed.outcome {
            Ok(()) => {}
            Err(error @ (Error::OutputClosed | Error::Output { .. })) => return Err(error),
            Err(error) => note(&format!("WARNING: {}: {error}", closed.name)),
        }
        Ok(())
    }
}

impl Palette {
    /// Returns the position of a name, and adds the name if it is new.
    fn position(&mut self, name: &str) -> usize {
        if let Some(position) = self.names.iter().position(|known| known == name) {
            return position;
        }
        self.names.push(name.to_owned());
        self.names.len() - 1
    }

    /// Returns the text in the color of the container `name`.
    fn colored(&mut self, name: &str, text: &str) -> String {
        let position = self.position(name);
        let text = escape::line(text);
        if self.format.has_color {
            format!("\x1b[{}m{text}\x1b[0m", COLORS[position % COLORS.len()])
        } else {
            text
        }
    }

    fn prefix(&mut self, name: &str) -> String {
        if !self.format.has_prefix {
            return String::new();
        }
        let width = self.names.iter().map(String::len).fold(name.len(), usize::max) + 1;
        self.colored(name, &format!("{name:<width$} | "))
    }
}

/// Prints one container's log until its stream ends.
async fn print_log(
    client: &Client,
    palette: &RefCell<Palette>,
    name: &str,
    task: &Task,
    start: Start,
) -> Result<(), Error> {
    let mut call = client.get(format!("/containers/{}/logs", container_id(task)), ACTION);
    call = call.query("stdout", "1").query("stderr", "1").query("follow", "1");
    if palette.borrow().format.has_timestamps {
        call = call.query("timestamps", "1");
    }
    if start == Start::Now {
        call = call.query("tail", "0");
    }
    let mut body = call.response().await?.into_body();
    let has_tty = task.spec.container_spec.as_ref().is_some_and(|container| container.tty);
    let mut frames = Frames::default();
    let mut stdout = Lines {
        channel: Channel::Stdout,
        partial_line: Vec::new(),
    };
    let mut stderr = Lines {
        channel: Channel::Stderr,
        partial_line: Vec::new(),
    };
    while let Some(chunk) = next_chunk(&mut body, ACTION).await? {
        let prefix = palette.borrow_mut().prefix(name);
        // A terminal's output is one raw stream. Any other output comes in frames that name their channel.
        if has_tty {
            stdout.print(&prefix, &chunk)?;
            continue;
        }
        frames.push(&chunk);
        while let Some((channel, bytes)) = frames
            .next_frame()
            .map_err(|source| Error::Frames { action: ACTION, source })?
        {
            match channel {
                Channel::Stdout => stdout.print(&prefix, &bytes)?,
                Channel::Stderr => stderr.print(&prefix, &bytes)?,
                Channel::System => channel.print(&bytes, ACTION)?,
            }
        }
    }
    let prefix = palette.borrow_mut().prefix(name);
    stdout.end_line(&prefix)?;
    stderr.end_line(&prefix)
}

/// Prints only whole lines, so that those of several containers do not mix.
struct Lines {
    channel: Channel,
    /// The start of a line whose end has yet to arrive.
    partial_line: Vec<u8>,
}

impl Lines {
    fn print(&mut self, prefix: &str, bytes: &[u8]) -> Result<(), Error> {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.partial_line.extend_from_slice(part);
            if part.ends_with(b"\n") || self.partial_line.len() >= STREAM_LINE_BYTES_MAX {
                self.end_line(prefix)?;
            }
        }
        Ok(())
    }

    fn end_line(&mut self, prefix: &str) -> Result<(), Error> {
        if self.partial_line.is_empty() {
            return Ok(());
        }
        let text = std::mem::take(&mut self.partial_line);
        let line = [prefix.as_bytes(), text.strip_suffix(b"\n").unwrap_or(&text), b"\n"].concat();
        self.channel.print(&line, ACTION)
    }
}
