//! `shoal ui`: serves the dashboard on a loopback port. It reaches the swarm over the CLI's own connection.
//!
//! `feed` follows the daemon's events and keeps the `model` current, refetching what is `stale` and recording the
//! `history`. `hub` streams the model to browsers, as the compact objects of `view`. `server` accepts connections and
//! applies the checks of `access`. It serves the page from `assets`, and `api`, `logs`, `log_search`, `actions` and
//! `terminal` answer the page's requests or return a `failure`. `ctl/ui/src/types.js` describes the JSON.
//!
//! The server is not a proxy: each route makes fixed calls, and none returns environment variables, the data of secrets
//! and configs, or join tokens. A terminal is the exception: its shell can read the task's secrets.

mod access;
mod actions;
mod api;
mod assets;
mod failure;
mod feed;
mod history;
mod hub;
mod log_search;
mod logs;
mod model;
mod server;
mod stale;
mod terminal;
mod view;

use std::net::Ipv4Addr;
use std::sync::Arc;

use clap::Args;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;
use shoal_client::{Client, Filters};
use shoal_console::error::Error;
use shoal_console::streams::{note, print_line};
use shoal_syntax::reason::ErrorCode;
use tokio::net::TcpListener;

use crate::limits::UI_BACKGROUND_WAIT;
use access::Credentials;
use api::App;
use hub::Hub;
use view::Session;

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
    check_manager(client).await?;
    let port = args.port.unwrap_or_default();
    let listen_error = |source| Error::Local { action: format!("listen on 127.0.0.1:{port}"), source };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(listen_error)?;
    let port = listener.local_addr().map_err(listen_error)?.port();

    let connection = client.endpoint().address();
    let session = Session { connection, read_only: args.read_only, version: env!("CARGO_PKG_VERSION") };
    let (hub, credentials) = (Arc::new(Hub::new(session)), Arc::new(Credentials::new()?));
    shoal_spawn::spawn(feed::follow(client.clone(), Arc::clone(&hub)));

    print_link(&credentials, port)?;
    note("The link works once. Press Enter for another link, or Ctrl-C to stop the dashboard.");
    let app = App::new(client.clone(), hub, Arc::clone(&credentials));
    std::thread::spawn(move || print_links_on_enter(&credentials, port));
    match server::serve(listener, app).await {}
}

/// Fails unless the daemon is a manager. A swarm without a leader passes, because the page can show that.
async fn check_manager(client: &Client) -> Result<(), Error> {
    let managers = Filters::from([("role".to_owned(), [("manager".to_owned(), true)].into())]);
    match client.get("/nodes", "read the swarm").filters(&managers).done().await {
        Err(Error::Api { code: Some(ErrorCode::NoLeader), .. }) => Ok(()),
        result => result,
    }
}

fn print_link(credentials: &Credentials, port: u16) -> Result<(), Error> {
    print_line(&format!("Dashboard: http://127.0.0.1:{port}/sign-in?token={}", credentials.new_link()?))
}

/// Prints a new link for each line of standard input, until that ends.
fn print_links_on_enter(credentials: &Credentials, port: u16) {
    let stdin = std::io::stdin();
    let mut buffer = [0; 256];
    // A background job that reads from its terminal is stopped by SIGTTIN, so never block in `read`.
    while retry_on_intr(|| poll(&mut [PollFd::new(&stdin, PollFlags::IN)], None)).is_ok() {
        if rustix::termios::tcgetpgrp(&stdin).is_ok_and(|foreground| foreground != rustix::process::getpgrp()) {
            std::thread::sleep(UI_BACKGROUND_WAIT);
            continue;
        }
        let Ok(count @ 1..) = rustix::io::read(&stdin, &mut buffer) else { return };
        if buffer[..count].contains(&b'\n') && print_link(credentials, port).is_err() {
            return;
        }
    }
}
