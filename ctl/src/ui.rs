//! `shoal ui`: starts the dashboard's server, and prints its sign-in links.

use clap::Args;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_console::streams::{note, print_line};
use shoal_ui::{Dashboard, Links, Options};

use crate::limits::UI_BACKGROUND_WAIT;

#[derive(Args, Debug)]
pub(crate) struct UiArgs {
    /// Port to listen on at 127.0.0.1 (default: a free port)
    #[arg(long, value_name = "int")]
    port: Option<u16>,
    /// Disable all actions that change the swarm
    #[arg(long)]
    read_only: bool,
}

/// Serves the dashboard until the process is interrupted.
pub(crate) async fn ui(args: UiArgs, client: &Client) -> Result<u8, Error> {
    let dashboard = Dashboard::open(
        client,
        Options {
            port: args.port,
            is_read_only: args.read_only,
        },
    )
    .await?;
    let links = dashboard.links();
    print_link(&links)?;
    note("The link works once. Press Enter for another link, or Ctrl-C to stop the dashboard.");
    std::thread::spawn(move || print_links_on_enter(&links));
    // `serve` never returns, so its result has no value to match.
    match dashboard.serve().await {}
}

fn print_link(links: &Links) -> Result<(), Error> {
    print_line(&format!("Dashboard: {}", links.create()?))
}

/// Prints a new link for each line of standard input, until that ends.
fn print_links_on_enter(links: &Links) {
    let stdin = std::io::stdin();
    let mut buffer = [0; 256];
    // A background job that reads from its terminal is stopped by SIGTTIN, which would stop the dashboard. So wait for
    // input with `poll`, and read it only while this process is in the foreground.
    while retry_on_intr(|| poll(&mut [PollFd::new(&stdin, PollFlags::IN)], None)).is_ok() {
        let is_in_background =
            rustix::termios::tcgetpgrp(&stdin).is_ok_and(|foreground| foreground != rustix::process::getpgrp());
        if is_in_background {
            std::thread::sleep(UI_BACKGROUND_WAIT);
            continue;
        }
        let Ok(count @ 1..) = rustix::io::read(&stdin, &mut buffer) else {
            return;
        };
        if buffer[..count].contains(&b'\n') && print_link(links).is_err() {
            return;
        }
    }
}
