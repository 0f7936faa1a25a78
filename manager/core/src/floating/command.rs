//! Decides when the administrator's command runs: one run at a time, until one with the newest facts has succeeded.
//!
//! Nothing about it is stored, so each new leader runs it once.

use shoal_proto::model::{FloatingCommandStatus, FloatingNode, FloatingStatus, Sensitive, Timestamp};

use crate::limits::{FLOATING_COMMAND_RETRY, FLOATING_COMMAND_SETTLE};
use crate::{FloatingCommand, Output};

#[derive(Debug, Default)]
pub(crate) struct Command {
    /// The command with the newest facts, if it should run at all.
    wanted: Option<FloatingCommand>,
    /// The log entry that must be committed before those facts are true.
    index: u64,
    /// When it succeeded with them.
    succeeded_at: Option<Timestamp>,
    /// The run in progress, and its start.
    running: Option<(Timestamp, FloatingCommand)>,
    failures: u32,
    error: Option<String>,
    not_before: Timestamp,
}

impl Command {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { not_before: now + FLOATING_COMMAND_SETTLE, ..Self::default() }
    }

    /// Ends the current pause, because clients may be waiting.
    pub(super) fn hurry(&mut self, now: Timestamp) {
        self.not_before = now;
    }

    /// An empty set of serving nodes is never published: stale DNS records may still work, and none cannot.
    pub(super) fn set_facts(&mut self, command: Option<&str>, status: &FloatingStatus, index: u64, now: Timestamp) {
        let wanted = match command {
            Some(command) if !status.is_paused && !status.serving.is_empty() => {
                Some(FloatingCommand { command: Sensitive(command.to_owned()), environment: environment(status) })
            }
            Some(_) | None => None,
        };
        if wanted == self.wanted {
            return;
        }
        if self.failures > 0 {
            self.failures = 0;
            self.hurry(now);
        }
        if wanted.is_none() {
            self.error = None;
        }
        self.wanted = wanted;
        self.index = index;
        self.succeeded_at = None;
    }

    /// Starts a run if one is due. `committed` is the index of the committed state.
    pub(crate) fn poll(&mut self, committed: u64, now: Timestamp) -> Option<Output> {
        if self.running.is_some() || self.succeeded_at.is_some() || now < self.not_before || committed < self.index {
            return None;
        }
        let command = self.wanted.clone()?;
        self.running = Some((now, command.clone()));
        Some(Output::RunFloatingCommand { started: now, command })
    }

    pub(crate) fn on_end(&mut self, started: Timestamp, result: Result<(), String>, now: Timestamp) {
        let Some((_, ran)) = self.running.take_if(|(at, _)| *at == started) else { return };
        let Some(wanted) = &self.wanted else { return };
        self.error = result.err();
        if ran != *wanted {
            return;
        }
        if self.error.is_none() {
            self.failures = 0;
            self.succeeded_at = Some(now);
        } else {
            let (first, longest) = FLOATING_COMMAND_RETRY;
            self.not_before = now + first.saturating_mul(2u32.saturating_pow(self.failures)).min(longest);
            self.failures = self.failures.saturating_add(1);
        }
    }

    /// Returns since when no run has been needed, or `None` if one is.
    pub(super) fn idle_since(&self) -> Option<Timestamp> {
        if self.wanted.is_some() { self.succeeded_at } else { Some(Timestamp::default()) }
    }

    pub(super) fn status(&self) -> FloatingCommandStatus {
        FloatingCommandStatus { is_current: self.succeeded_at.is_some(), error: self.error.clone() }
    }
}

fn environment(status: &FloatingStatus) -> Vec<(&'static str, String)> {
    let mut holders = Vec::new();
    for view in &status.addresses {
        let line = |node: &FloatingNode| format!("{} {} {} {}", view.address, word(&node.name), node.id, node.address);
        holders.extend(view.holder.as_ref().map(line));
    }
    let names: Vec<String> = status.serving.iter().map(|node| word(&node.name)).collect();
    let addresses: Vec<String> = status.serving.iter().map(|node| node.address.to_string()).collect();
    vec![
        ("SHOAL_HOLDERS", holders.join("\n")),
        ("SHOAL_SERVING_NAMES", names.join(" ")),
        ("SHOAL_SERVING_ADDRESSES", addresses.join(" ")),
    ]
}

/// A node chooses its own name, which a script must not take for several words, a pattern or an option.
fn word(name: &str) -> String {
    let is_safe = |index: usize, it: char| it.is_ascii_alphanumeric() || (index > 0 && ".-".contains(it));
    name.char_indices().map(|(index, it)| if is_safe(index, it) { it } else { '_' }).collect()
}
