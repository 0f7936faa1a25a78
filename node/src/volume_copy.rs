//! `shoald copy-volumes`, with which `shoal migrate` copies volumes between Docker's and Shoal's directories on one
//! host.
//!
//! A pass brings each copy up to date with its source. Live passes run while the source may change. The final pass
//! runs when nothing writes to it, and verifies the copy.
//!
//! Each line of stdin asks for one pass, as `[IS_FINAL, [[FROM, TO], ...]]` in JSON. When the pass is on disk, the
//! process writes the Unix time as a line to stdout. It exits as soon as stdin ends, so that copying does not continue
//! after the client was killed.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Read, Write};
use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::UNIX_EPOCH;

use shoal_worker::{LocalCopy, Pass};

/// The longest line of stdin. It has room for the paths of every volume that a node can report.
const REQUEST_BYTES_MAX: u64 = 32 << 20;

/// Serves requests until stdin ends or a pass fails.
pub fn run() -> io::Result<()> {
    let (sender, requests) = sync_channel(1);
    std::thread::spawn(move || read_requests(&sender));
    // Each copy stays open between passes, under the path of its destination.
    let mut copies = BTreeMap::new();
    for line in requests {
        let (is_final, trees): (bool, Vec<(PathBuf, PathBuf)>) = serde_json::from_str(&line)?;
        let pass = if is_final { Pass::Final } else { Pass::Live };
        for (from, to) in trees {
            let failed = |error| io::Error::other(format!("{}: {}", from.display(), shoal_fs::chain(&error)));
            let mut copy = match copies.remove(&to) {
                Some(earlier) => earlier,
                None => LocalCopy::open(&from, &to).map_err(failed)?,
            };
            copy.pass(pass).map_err(failed)?;
            copies.insert(to, copy);
        }
        let unix_time = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        writeln!(io::stdout(), "{unix_time}")?;
    }
    Ok(())
}

/// Passes on the lines of stdin, and exits the process at its end, even during a pass.
fn read_requests(requests: &SyncSender<String>) {
    loop {
        let mut line = String::new();
        let count = io::stdin()
            .lock()
            .take(REQUEST_BYTES_MAX)
            .read_line(&mut line)
            .unwrap_or(0);
        if count == 0 || requests.send(line).is_err() {
            std::process::exit(0);
        }
    }
}
