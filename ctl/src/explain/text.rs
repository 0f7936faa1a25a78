//! Explanations as people read them: a heading, the reason, what helps, and a table of what every node says.

use std::fmt::Write;

use shoal_api::types::{NodeVerdict, ServiceExplanation, TaskExplanation};

use crate::output::human;
use crate::output::table::aligned;

/// Where the tasks of a service stand.
pub(super) fn service_text(told: &ServiceExplanation) -> String {
    let mut text = format!("{}: {} of {} tasks run\n", told.name, told.running, told.wanted);
    for note in &told.notes {
        let _infallible = writeln!(text, "  {note}");
    }
    push_nodes(&mut text, &told.nodes);
    for task in &told.tasks {
        text.push('\n');
        text.push_str(&task_text(task));
    }
    if told.left_out > 0 {
        let _infallible = writeln!(text, "\nand {} more, told when these are settled", told.left_out);
    }
    text
}

/// Where one task stands.
pub(crate) fn task_text(told: &TaskExplanation) -> String {
    let alike = match told.alike {
        0 => String::new(),
        1 => " and 1 task alike".to_owned(),
        count => format!(" and {count} tasks alike"),
    };
    let mut text = format!(
        "{} ({}){alike}: {} since {}, {} wanted\n",
        told.name,
        human::short_id(&told.task_id),
        told.state.as_str(),
        human::moment(told.since.0),
        told.desired_state.as_str()
    );
    let mut line = |name: &str, value: &str| {
        if !value.is_empty() {
            let _infallible = writeln!(text, "  {name:<9}{value}");
        }
    };
    line("stage:", &told.stage);
    line("reason:", &told.reason);
    line("until:", &told.until.map_or_else(String::new, |until| human::moment(until.0)));
    line("remedy:", &told.remedy);
    push_nodes(&mut text, &told.nodes);
    text
}

fn push_nodes(text: &mut String, nodes: &[NodeVerdict]) {
    if nodes.is_empty() {
        return;
    }
    let headers = ["NODE", "REFUSED BY", "NEEDED", "THERE", "REMEDY"].map(str::to_owned).to_vec();
    let rows = nodes.iter().map(|node| match node.filter.as_str() {
        "" => vec![node.hostname.clone(), "-".to_owned()],
        filter => {
            let further = if node.refusals > 1 { " (and more)" } else { "" };
            vec![
                node.hostname.clone(),
                format!("{filter}{further}"),
                node.needed.clone(),
                node.free.clone(),
                node.remedy.clone(),
            ]
        }
    });
    for row in aligned(&std::iter::once(headers).chain(rows).collect::<Vec<_>>()).lines() {
        let _infallible = writeln!(text, "  {}", row.trim_end());
    }
}

#[cfg(test)]
mod tests {
    use shoal_api::types::{TaskState, Timestamp};

    use super::*;

    fn verdict(hostname: &str, filter: &str, [needed, free, remedy]: [&str; 3], refusals: u64) -> NodeVerdict {
        NodeVerdict {
            hostname: hostname.into(),
            filter: filter.into(),
            needed: needed.into(),
            free: free.into(),
            remedy: remedy.into(),
            refusals,
            ..NodeVerdict::default()
        }
    }

    fn pending() -> TaskExplanation {
        TaskExplanation {
            task_id: "taskpendingabcdef".into(),
            name: "web.3".into(),
            state: TaskState::Pending,
            since: Timestamp::from_unix_nanos(1_700_000_000_000_000_000).unwrap(),
            desired_state: TaskState::Running,
            stage: "placement".into(),
            reason: "no suitable node (insufficient resources on 2 nodes): less than 5000 MiB free".into(),
            remedy: "free memory on host10, or reserve less".into(),
            nodes: vec![
                verdict("host1", "ready", ["ready and active", "drained", "make host1 available"], 2),
                verdict("host10", "resources", ["5000 MiB", "4096 MiB of 8192 MiB", "free memory on host10"], 1),
                NodeVerdict { hostname: "host2".into(), ..NodeVerdict::default() },
            ],
            alike: 4,
            ..TaskExplanation::default()
        }
    }

    #[test]
    fn a_task_that_waits_comes_with_what_every_node_says() {
        insta::assert_snapshot!(task_text(&pending()), @r"
        web.3 (taskpendinga) and 4 tasks alike: pending since 2023-11-14 22:13:20 +0000 UTC, running wanted
          stage:   placement
          reason:  no suitable node (insufficient resources on 2 nodes): less than 5000 MiB free
          remedy:  free memory on host10, or reserve less
          NODE      REFUSED BY         NEEDED             THERE                  REMEDY
          host1     ready (and more)   ready and active   drained                make host1 available
          host10    resources          5000 MiB           4096 MiB of 8192 MiB   free memory on host10
          host2     -
        ");
    }

    #[test]
    fn a_service_tells_of_all_that_do_not_run() {
        let held = TaskExplanation {
            nodes: Vec::new(),
            alike: 0,
            stage: "held".into(),
            reason: "waits for the delay before a restart".into(),
            remedy: String::new(),
            until: Some(Timestamp::from_unix_nanos(1_700_000_005_500_000_000).unwrap()),
            ..pending()
        };
        let told = ServiceExplanation {
            name: "web".into(),
            wanted: 9,
            running: 4,
            notes: vec!["update in progress: 4 of 9 tasks are as the spec wants them".into()],
            tasks: vec![held],
            left_out: 2,
            ..ServiceExplanation::default()
        };
        insta::assert_snapshot!(service_text(&told), @r"
        web: 4 of 9 tasks run
          update in progress: 4 of 9 tasks are as the spec wants them

        web.3 (taskpendinga): pending since 2023-11-14 22:13:20 +0000 UTC, running wanted
          stage:   held
          reason:  waits for the delay before a restart
          until:   2023-11-14 22:13:25.5 +0000 UTC

        and 2 more, told when these are settled
        ");
    }
}
