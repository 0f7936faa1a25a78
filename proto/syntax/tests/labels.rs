//! Tests the table of labels and its readers, and compares the tables of docs/reference/labels.md with it.
//!
//! `UPDATE_GOLDEN=1 cargo test -p shoal-syntax --test labels` rewrites those tables.

use std::collections::BTreeMap;
use std::fs;

use shoal_syntax::label::{self, Label, Object, SetBy};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/labels.md");
const HEADER: &str = "| Label | Value | Effect |\n|---|---|---|\n";

fn table_line(row: &Label) -> String {
    let is_also_of_swarm = row.objects[1..].contains(&Object::Swarm);
    let mark = if is_also_of_swarm { "†" } else { "" };
    format!("| `{}`{mark} | {} | {} |\n", row.key, row.value, row.description)
}

#[test]
fn the_manual_has_the_table() {
    let page = fs::read_to_string(PAGE).unwrap();
    let mut expected = page.clone();
    for (heading, rows) in label::SECTIONS {
        let section = expected.find(&format!("\n## {heading}\n")).expect(heading);
        let start = section + expected[section..].find(HEADER).expect(heading) + HEADER.len();
        let old_lines = expected[start..]
            .split_inclusive('\n')
            .take_while(|line| line.starts_with('|'));
        let end = start + old_lines.map(str::len).sum::<usize>();
        expected.replace_range(start..end, &rows.iter().map(table_line).collect::<String>());
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        return fs::write(PAGE, expected).unwrap();
    }
    assert!(
        page == expected,
        "docs/reference/labels.md is out of date: run this test with UPDATE_GOLDEN=1"
    );
}

#[test]
fn each_row_is_unique_and_in_its_section() {
    for row in label::all() {
        assert!(row.key.starts_with(label::PREFIX), "{}", row.key);
        assert_eq!(
            label::all().filter(|other| other.key == row.key).count(),
            1,
            "{}",
            row.key
        );
        assert_eq!(
            row.set_by == SetBy::Shoal,
            label::OWN_LABELS.iter().any(|own| own.key == row.key),
            "{}",
            row.key
        );
    }
}

#[test]
fn values_are_checked_by_their_kind() {
    let cases: [(&str, &[&str], &[&str], &str); 8] = [
        (label::AT_MOST_ONE, &["true", "false"], &[" true", "1"], "true or false"),
        (
            label::WAIT_FOR_VOLUMES,
            &["always"],
            &["always ", ""],
            "true, false or always",
        ),
        (
            label::USERS_PORT,
            &["1", "65535"],
            &["0", "65536", " 80"],
            "a port number",
        ),
        (
            label::ROUTE_MAX_BODY,
            &["0", "1.5 GiB"],
            &[" 1", "1x"],
            "a size, such as 10M",
        ),
        (
            label::RESCHEDULE_AFTER,
            &[" 1ns ", "4294967295d"],
            &["0s", "4294967296d"],
            "a duration, such as 30s or 5m",
        ),
        (
            label::WATCH_IMAGE,
            &["10s"],
            &["9s", "10"],
            "a duration of at least 10s, such as 30s or 5m",
        ),
        (
            label::NODE_GRACE_PERIOD,
            &["0", "1d"],
            &["25h", "-1s"],
            "a duration from 0s to 24h, such as 30s or 5m",
        ),
        (
            label::ALERT_DELAY,
            &["1s", "1h"],
            &["0", "2h"],
            "a duration from 1s to 1h, such as 30s or 5m",
        ),
    ];
    for (key, valid, invalid, fix) in cases {
        let check = |value: &str| {
            label::find(key)
                .unwrap()
                .check_value(&BTreeMap::from([(key.into(), value.into())]))
        };
        for value in valid {
            assert_eq!(check(value), Ok(()));
        }
        for value in invalid {
            let expected = format!("label {key}: invalid value {value:?}: use {fix}");
            assert_eq!(check(value).unwrap_err().to_string(), expected);
        }
    }
}
