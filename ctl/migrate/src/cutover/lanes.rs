//! Moves several groups side by side. A *lane* moves one group at a time.
//!
//! Each lane has its own login on every host, because one group can need all ten sessions that sshd allows for a login.

use std::cell::RefCell;

use futures_util::future::join_all;
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_fs::chain;
use shoal_hosts::Ssh;

use crate::fleet::Fleet;
use crate::options::StartOptions;

/// Logs in for the lanes beyond the first, and for no more than there are `groups`. The logins are made in turn, because
/// sshd limits those that are in progress. If one fails, there are fewer lanes.
pub(super) async fn connect_more(ssh: &Ssh, options: &StartOptions, groups: usize) -> Vec<Fleet> {
    let mut fleets = Vec::new();
    for connected in 1..options.parallel.min(groups) {
        match Fleet::connect(ssh, &options.destination, &options.locator).await {
            Ok(fleet) => fleets.push(fleet),
            Err(error) => {
                note(&format!(
                    "WARNING: continuing with --parallel {connected}: {}",
                    chain(&error)
                ));
                break;
            }
        }
    }
    fleets
}

/// Gives each item, in order, to the next free lane. An error interrupts nothing, and all errors are returned.
pub(super) async fn run<Lane: Copy, Item, Work: Future<Output = Result<(), Error>>>(
    lanes: &[Lane],
    items: Vec<Item>,
    work: impl Fn(Lane, Item) -> Work,
) -> Result<(), Error> {
    let waiting = RefCell::new(items.into_iter());
    let take_next = &|| waiting.borrow_mut().next();
    let work = &work;
    let runs = lanes.iter().map(|&lane| async move {
        let mut failures = Vec::new();
        while let Some(item) = take_next() {
            failures.extend(work(lane, item).await.err());
        }
        failures
    });
    let failures = join_all(runs).await;
    Error::all(failures.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lanes_overlap_and_a_failure_interrupts_no_other() {
        let events = &RefCell::new(Vec::new());
        let work = |lane: char, item: u8| async move {
            events.borrow_mut().push(format!("{lane} starts {item}"));
            if item == 2 {
                return Err(Error::usage("not ready", "wait"));
            }
            tokio::task::yield_now().await;
            events.borrow_mut().push(format!("{lane} ends {item}"));
            Ok(())
        };
        assert!(run(&['a', 'b'], vec![1, 2], work).await.is_err());
        assert_eq!(*events.borrow(), ["a starts 1", "b starts 2", "a ends 1"]);
    }
}
