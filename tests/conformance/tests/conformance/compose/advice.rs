//! Reads a refusal as its user would, and decides what to run before trying again. The user wants the data that Compose
//! has, so Compose's files decide between the ways that a message offers.

use std::collections::BTreeSet;

use super::observation::Files;
use super::recording::RecordedStep;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Refusal {
    /// A file has changed both in the checkout and in the swarm.
    BothChanged,
    /// The data of a path is in another place.
    OtherPlace,
    /// A project would mount the data of another one that still runs. The only way offered is a separate copy, which is
    /// not what the user wants, so the sequence goes on without that project.
    SharedWithOtherProject,
    /// The message has a fix that this test cannot follow, so the sequence ends.
    Other,
}

pub(super) struct Advice {
    pub(super) refusal: Refusal,
    pub(super) commands: Vec<String>,
    /// The flag to add to the refused command.
    pub(super) flag: Option<&'static str>,
}

/// Returns `None` if the message offers no fix. `checkout` has the files below Shoal's `$ROOT`.
pub(super) fn read(message: &str, recorded: &RecordedStep, checkout: &Files) -> Option<Advice> {
    if !offers_fix(message) {
        return None;
    }
    let mut running = recorded.before.observation.servers.keys();
    if running.any(|name| message.contains(&format!("stack {} has its own copy", name.project))) {
        return Some(Advice {
            refusal: Refusal::SharedWithOtherProject,
            commands: Vec::new(),
            flag: None,
        });
    }
    if message.contains("--use-checkout") {
        let quoted = message.split('`').skip(1).step_by(2);
        let fetches = quoted.filter(|command| command.contains(" fetch "));
        let commands = fetches
            .map(|command| command.trim_start_matches("shoal ").to_owned())
            .collect();
        return Some(Advice {
            refusal: Refusal::OtherPlace,
            commands,
            flag: Some("--use-checkout"),
        });
    }
    let mut commands = Vec::new();
    if message.contains("compose fetch") && message.contains("compose replace") {
        for file in named_files(message) {
            let path = from_root(&recorded.step.directory, file);
            let user_wrote_last = recorded.before.tree.get(&path) == checkout.get(&path);
            commands.push(format!(
                "compose {} {file}",
                if user_wrote_last { "replace" } else { "fetch" }
            ));
        }
    }
    let refusal = if commands.is_empty() {
        Refusal::Other
    } else {
        Refusal::BothChanged
    };
    Some(Advice {
        refusal,
        commands,
        flag: None,
    })
}

/// A hint that only says which command shows the reason or the usage is no fix.
pub(super) fn offers_fix(message: &str) -> bool {
    let mut hints = message.lines().filter_map(|line| line.strip_prefix("hint: "));
    let has_useful_hint = hints.any(|hint| !hint.contains("` shows "));
    // The managers put their fixes in the error itself, as "; to DO THIS: shoal COMMAND".
    let has_command = message.split("; to ").skip(1).any(|way| way.contains(": shoal "));
    has_useful_hint || has_command
}

fn named_files(message: &str) -> BTreeSet<&str> {
    let words = message.split(|letter: char| letter.is_whitespace() || "`'\",;:".contains(letter));
    let words = words.map(|word| word.trim_end_matches('.').trim_start_matches("./"));
    words
        .filter(|word| word.ends_with(".txt") || word.ends_with(".ini") || word.ends_with(".yaml"))
        .collect()
}

/// Makes a path of the project in `directory` relative to `$ROOT`.
fn from_root(directory: &str, path: &str) -> String {
    match (path.strip_prefix("../"), directory.split_once('/')) {
        (Some(sibling), Some((parent, _))) => format!("{parent}/{sibling}"),
        _ => format!("{directory}/{path}"),
    }
}

/// The reverse of [`from_root`], for a path in the same checkout.
pub(super) fn from_project(directory: &str, path: &str) -> String {
    match path.strip_prefix(&format!("{directory}/")) {
        Some(inside) => format!("./{inside}"),
        None => format!("../{}", path.split_once('/').map_or(path, |(_, sibling)| sibling)),
    }
}
