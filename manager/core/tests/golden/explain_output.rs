//! Formats explanations as script output.

use std::fmt::Write as _;

use shoal_proto::model::{NodeFilterResult, ServiceExplanation, TaskExplanation};

/// Formats a task explanation: one line for the task, one for the suggested fix, and one for each node.
pub(crate) fn task(explanation: &TaskExplanation) -> String {
    let similar = if explanation.similar_count > 0 {
        format!(" (and {} similar)", explanation.similar_count)
    } else {
        String::new()
    };
    let until = explanation
        .until
        .map_or_else(String::new, |at| format!(" until {}", at.0 / 1_000_000_000));
    let mut text = format!(
        "{}{similar} {:?}{until}: {}\n",
        explanation.name, explanation.stage, explanation.reason
    );
    if explanation.is_final {
        text.push_str("  permanent\n");
    }
    if !explanation.remedy.is_empty() {
        writeln!(text, "  remedy: {}", explanation.remedy).unwrap();
    }
    text + &nodes(&explanation.filter_results)
}

fn nodes(results: &[NodeFilterResult]) -> String {
    let mut text = String::new();
    for node in results {
        let result = node.rejection.as_ref().map_or_else(
            || "fits".to_owned(),
            |rejection| {
                let filter = rejection.filter;
                let needed = &rejection.needed;
                let free = &rejection.free;
                let remedy = &rejection.remedy;
                format!(
                    "{filter:?} 1/{}: {} | needs {needed} | has {free} | {remedy}",
                    rejection.failed_filters, rejection.reason
                )
            },
        );
        writeln!(text, "  {}: {result}", node.hostname).unwrap();
    }
    text
}

/// Formats a service explanation.
pub(crate) fn service(explanation: &ServiceExplanation) -> String {
    let mut text = format!("{} {}/{}\n", explanation.name, explanation.running, explanation.desired);
    explanation
        .notes
        .iter()
        .for_each(|note| writeln!(text, "note: {note}").unwrap());
    text.push_str(&nodes(&explanation.filter_results));
    text.extend(explanation.tasks.iter().map(task));
    if explanation.omitted > 0 {
        writeln!(text, "{} more", explanation.omitted).unwrap();
    }
    text
}
