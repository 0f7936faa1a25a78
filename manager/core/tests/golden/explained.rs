//! Explanations as lines of a script.

use std::fmt::Write as _;

use shoal_proto::model::{NodeVerdict, ServiceExplanation, TaskExplanation};

/// Where a task stands: a line for it, one for the remedy, one for each node.
pub(crate) fn task(told: &TaskExplanation) -> String {
    let alike = if told.alike > 0 { format!(" (and {} alike)", told.alike) } else { String::new() };
    let until = told.until.map_or_else(String::new, |at| format!(" until {}", at.0 / 1_000_000_000));
    let mut text = format!("{}{alike} {:?}{until}: {}\n", told.name, told.stage, told.reason);
    if told.is_final {
        text.push_str("  for good\n");
    }
    if !told.remedy.is_empty() {
        writeln!(text, "  remedy: {}", told.remedy).unwrap();
    }
    text + &nodes(&told.verdicts)
}

fn nodes(verdicts: &[NodeVerdict]) -> String {
    let mut text = String::new();
    for verdict in verdicts {
        let said = verdict.refusal.as_ref().map_or_else(
            || "fits".to_owned(),
            |no| {
                let (filter, needed, free, remedy) = (no.filter, &no.needed, &no.free, &no.remedy);
                format!("{filter:?} 1/{}: {} | needs {needed} | has {free} | {remedy}", no.refusals, no.reason)
            },
        );
        writeln!(text, "  {}: {said}", verdict.hostname).unwrap();
    }
    text
}

/// Where the tasks of a service stand.
pub(crate) fn service(told: &ServiceExplanation) -> String {
    let mut text = format!("{} {}/{}\n", told.name, told.running, told.wanted);
    told.notes.iter().for_each(|note| writeln!(text, "note: {note}").unwrap());
    text.push_str(&nodes(&told.verdicts));
    text.extend(told.tasks.iter().map(task));
    if told.left_out > 0 {
        writeln!(text, "{} more", told.left_out).unwrap();
    }
    text
}
