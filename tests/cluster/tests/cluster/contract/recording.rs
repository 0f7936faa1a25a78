//! The file format of a recording. Each step's name is on a line of its own. The indented lines below it hold its
//! facts as tab-separated `NAME=VALUE` pairs, with one line per parent path.

use std::collections::BTreeMap;

use super::facts::{self, Facts};

/// The name and the facts of each step, in order.
pub(super) type Recording = Vec<(String, Facts)>;

pub(super) fn format(recording: &Recording) -> String {
    let mut text = String::new();
    for (step, facts) in recording {
        let mut lines: BTreeMap<&str, String> = BTreeMap::new();
        for (path, values) in facts {
            let (parent, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
            lines
                .entry(parent)
                .or_default()
                .push_str(&format!("\t{name}={}", join(values)));
        }
        text.push_str(&format!("{step}\n"));
        for (parent, pairs) in lines {
            text.push_str(&format!("  {parent}{pairs}\n"));
        }
    }
    text
}

pub(super) fn parse(text: &str) -> Recording {
    let mut recording = Recording::new();
    for line in text.lines() {
        let Some(line) = line.strip_prefix("  ") else {
            recording.push((line.to_owned(), Facts::new()));
            continue;
        };
        let (_, facts) = recording.last_mut().expect("a recording starts with a step");
        let (parent, pairs) = line.split_once('\t').expect("a tab follows the parent path");
        for pair in pairs.split('\t') {
            let (name, values) = pair.split_once('=').expect("a fact is NAME=VALUE");
            for value in values.split('|') {
                facts::add(facts, &format!("{parent}{name}"), value);
            }
        }
    }
    recording
}

pub(super) fn join<'a>(values: impl IntoIterator<Item = &'a String>) -> String {
    values.into_iter().map(String::as_str).collect::<Vec<_>>().join("|")
}

#[test]
fn a_recording_survives_a_round_trip() {
    let mut facts = Facts::new();
    assert!(facts::add_json(
        &mut facts,
        br#"[{"Ports": {"80/tcp": null}, "State": "up"}, {"State": 1}]"#
    ));
    facts::add_text(&mut facts, b"a=b|c\td\n");
    let recording = vec![("GET /a".to_owned(), facts), ("GET /b".to_owned(), Facts::new())];
    assert_eq!(parse(&format(&recording)), recording);
}
