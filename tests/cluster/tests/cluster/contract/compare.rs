//! Finds the facts of a recording that no longer hold, and matches them with the list of corrections.

use std::collections::BTreeMap;

use super::facts::Facts;
use super::recording::{Recording, join};

/// Allows one difference.
pub(super) struct Correction {
    /// The whole line that the test prints for the difference, so a further change fails again.
    pub(super) difference: &'static str,
    /// Why the old result was wrong.
    pub(super) reason: &'static str,
}

/// Returns a line for each change or removal.
pub(super) fn differences(release: &str, recorded: &Recording, current: &Recording) -> Vec<String> {
    let current: BTreeMap<&String, &Facts> = current.iter().map(|(step, facts)| (step, facts)).collect();
    let mut lines = Vec::new();
    for (step, old) in recorded {
        let found = current
            .get(step)
            .map_or_else(|| vec!["is gone".to_owned()], |new| changes(old, new));
        lines.extend(found.iter().map(|change| format!("{release}: {step}: {change}")));
    }
    lines
}

/// Compares the results of one step, and leaves out the changes that follow from another.
fn changes(old: &Facts, new: &Facts) -> Vec<String> {
    let mut changed: Vec<(&String, String)> = Vec::new();
    for (path, values) in old {
        let before = join(values);
        let after = new.get(path).map_or_else(|| "missing".to_owned(), join);
        // Docker's API has `null` for an empty list or an absent object, so a value in its place is an addition.
        if before == after || (before == "null" && new.contains_key(path)) {
            continue;
        }
        let change = format!("{path} was {before}, is {after}");
        if path == "status" || path == "exit" {
            return vec![change];
        }
        let is_below = |parent: &String| {
            path.strip_prefix(parent)
                .is_some_and(|rest| rest.starts_with(['/', ':']))
        };
        if !changed.iter().any(|(parent, _)| is_below(parent)) {
            changed.push((path, change));
        }
    }
    changed.into_iter().map(|(_, change)| change).collect()
}

/// Returns the differences for which no correction gives a reason.
pub(super) fn unexplained(differences: &[String], corrections: &[Correction]) -> Vec<String> {
    let is_explained = |line: &str| {
        corrections
            .iter()
            .any(|entry| entry.difference == line && !entry.reason.is_empty())
    };
    differences.iter().filter(|line| !is_explained(line)).cloned().collect()
}

/// Returns a line for each correction that matches no difference.
pub(super) fn unused(differences: &[String], corrections: &[Correction]) -> Vec<String> {
    let unused = corrections
        .iter()
        .filter(|entry| !differences.iter().any(|line| line == entry.difference));
    unused
        .map(|entry| format!("this correction matches nothing; remove it: {}", entry.difference))
        .collect()
}

mod tests {
    use super::super::facts::{add, add_json};
    use super::*;

    fn response(status: &str, body: &str) -> Facts {
        let mut facts = Facts::new();
        add(&mut facts, "status", status);
        assert!(add_json(&mut facts, body.as_bytes()));
        facts
    }

    fn compare(old: &str, new: &str) -> Vec<String> {
        changes(&response("200", old), &response("200", new))
    }

    #[test]
    fn additions_and_other_values_pass() {
        for (old, new) in [
            (r#"{"A": 1, "B": "x"}"#, r#"{"B": "y", "A": 2.5}"#),
            (r#"{"A": {}}"#, r#"{"A": {"B": 1}, "C": null}"#),
            (r#"{"A": null, "B": []}"#, r#"{"A": ["x"], "B": ["x"]}"#),
            (
                r#"[{"State": "up"}]"#,
                r#"[{"State": "down", "A": 1}, {"State": "up"}]"#,
            ),
        ] {
            assert_eq!(compare(old, new), [""; 0], "{old}");
        }
    }

    #[test]
    fn removals_and_changes_fail() {
        for (old, new, expected) in [
            (r#"{"A": 1, "B": 1}"#, r#"{"B": 1}"#, "json/A was number, is missing"),
            (r#"{"A": null}"#, "{}", "json/A was null, is missing"),
            (r#"{"A": {"B": 1}}"#, "{}", "json/A was object, is missing"),
            (r#"[{"A": 1}]"#, r#"[{"A": "1"}]"#, "json/[]/A was number, is string"),
            (
                r#"[{"A": 1}]"#,
                r#"[{"A": 1}, {"A": null}]"#,
                "json/[]/A was number, is null|number",
            ),
            (r#"{"A": []}"#, r#"{"A": null}"#, "json/A was array, is null"),
            (
                r#"{"A": "2020-01-01T00:00:00Z"}"#,
                r#"{"A": "today"}"#,
                "json/A was time, is string",
            ),
            (
                r#"{"State": "up"}"#,
                r#"{"State": "on"}"#,
                "json/State:up was seen, is missing",
            ),
            ("{}\n{}\n", "[{}, {}]", "json was object, is array"),
            ("{}\n", "{\n}\n", "layout was lines, is missing"),
        ] {
            assert_eq!(compare(old, new), [expected]);
        }
    }

    #[test]
    fn a_changed_status_and_a_removed_step_fail() {
        let step = |name: &str, status, body| (name.to_owned(), response(status, body));
        let recorded = vec![step("GET /a", "200", r#"{"A": 1}"#), step("GET /b", "200", "{}")];
        let current = vec![step("GET /c", "200", "{}"), step("GET /a", "404", "{}")];
        let expected = ["v1: GET /a: status was 200, is 404", "v1: GET /b: is gone"];
        assert_eq!(differences("v1", &recorded, &current), expected);
    }

    #[test]
    fn a_correction_needs_a_reason_and_a_difference() {
        let differences = ["one", "two", "three"].map(str::to_owned);
        let corrections = [
            Correction {
                difference: "one",
                reason: "It lost data.",
            },
            Correction {
                difference: "two",
                reason: "",
            },
            Correction {
                difference: "thr",
                reason: "It lost data.",
            },
        ];
        assert_eq!(unexplained(&differences, &corrections), ["two", "three"]);
        assert_eq!(
            unused(&differences, &corrections),
            ["this correction matches nothing; remove it: thr"]
        );
    }
}
