//! Splits a Dockerfile into instructions: joins continued lines, drops comments and collects here-documents.
//!
//! The crate `parse-dockerfile` then parses each instruction. That crate cannot do the splitting, because it finds a
//! here-document only at the start of a `RUN` command, and leaves continuations and comments in shell commands.

use std::ops::Range;

use super::words::word_ranges;
use crate::error::BuildError;

#[derive(Debug, Default)]
pub(super) struct LogicalLine {
    /// The first physical line, counted from 1.
    pub(super) number: usize,
    pub(super) text: String,
    pub(super) heredocs: Vec<Heredoc>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Heredoc {
    /// The position of the operator and the delimiter, such as `<<-"EOF"`, in the instruction.
    pub(super) marker: Range<usize>,
    /// The delimiter without quotes.
    pub(crate) name: String,
    /// The delimiter is not quoted, so variables in the body are expanded.
    pub(crate) expands: bool,
    strips_tabs: bool,
    /// As written, without the delimiter's line.
    body: String,
}

impl Heredoc {
    /// Returns the body, without leading tabs if the operator is `<<-`.
    pub(crate) fn content(&self) -> String {
        self.body.split_inclusive('\n').map(|line| self.strip(line)).collect()
    }

    /// Returns whether a command consists of only this here-document's marker. The command must contain the marker, so
    /// it is enough to compare their lengths.
    pub(crate) fn is_all_of(&self, command: &str) -> bool {
        command.len() == self.marker.len()
    }

    fn strip<'a>(&self, line: &'a str) -> &'a str {
        if self.strips_tabs {
            line.trim_start_matches('\t')
        } else {
            line
        }
    }
}

/// Appends here-documents to an instruction or a command as they were written.
pub(crate) fn with_heredocs(text: &str, heredocs: &[Heredoc]) -> String {
    let mut text = text.to_owned();
    for heredoc in heredocs {
        text.push('\n');
        text.push_str(&heredoc.body);
        text.push_str(&heredoc.name);
    }
    text
}

pub(super) fn split(text: &str, escape: char) -> Result<Vec<LogicalLine>, BuildError> {
    let is_instruction = |(line, _): &(&str, usize)| !line.trim().is_empty() && !line.trim_start().starts_with('#');
    let mut physical = text.lines().map(|line| line.trim_end_matches('\r')).zip(1..);
    let mut lines = Vec::new();
    while let Some((first, number)) = physical.find(is_instruction) {
        let mut text = String::new();
        let mut part = first.trim_start();
        while let Some(continued) = strip_continuation(part, escape) {
            text.push_str(continued);
            part = physical.find(is_instruction).map_or("", |(line, _)| line);
        }
        text.push_str(part);
        text.truncate(text.trim_end().len());
        let mut heredocs = find_heredocs(&text);
        for heredoc in &mut heredocs {
            loop {
                let unterminated = || BuildError::invalid(format!("unterminated heredoc {}", heredoc.name)).at(number);
                let (line, _) = physical.next().ok_or_else(unterminated)?;
                if heredoc.strip(line) == heredoc.name {
                    break;
                }
                heredoc.body.extend([line, "\n"]);
            }
        }
        if !text.is_empty() {
            lines.push(LogicalLine { number, text, heredocs });
        }
    }
    Ok(lines)
}

/// Returns the line without its final escape character if it continues on the next line. A doubled escape character
/// does not continue it.
fn strip_continuation(line: &str, escape: char) -> Option<&str> {
    line.trim_end_matches([' ', '\t'])
        .strip_suffix(escape)
        .filter(|rest| !rest.ends_with(escape))
}

/// Finds the unquoted words of the form `[FD]<<[-]NAME`. The bodies are still empty.
fn find_heredocs(text: &str) -> Vec<Heredoc> {
    let words = word_ranges(text, '\\');
    let mut keywords = words.iter().map(|word| text[word.clone()].to_ascii_uppercase());
    let keyword = keywords.find(|word| word != "ONBUILD");
    if !matches!(keyword.as_deref(), Some("RUN" | "COPY" | "ADD")) {
        return Vec::new();
    }
    (0..words.len())
        .filter_map(|index| heredoc_at(text, &words, index))
        .collect()
}

/// Returns the here-document whose marker begins with the word at `index`, if there is one.
fn heredoc_at(text: &str, words: &[Range<usize>], index: usize) -> Option<Heredoc> {
    let word = &words[index];
    let without_descriptor = text[word.clone()].trim_start_matches(|char: char| char.is_ascii_digit());
    let after_operator = without_descriptor.strip_prefix("<<")?;
    // Inside `$((...))`, `<<` is a shift. A text that is not found gives `None`, which is less than any position.
    let preceding = &text[..word.start];
    let is_in_arithmetic = preceding.rfind("$((") > preceding.rfind("))");
    if is_in_arithmetic {
        return None;
    }
    let strips_tabs = after_operator.starts_with('-');
    let attached = after_operator.strip_prefix('-').unwrap_or(after_operator);
    // The delimiter is attached, as in `<<EOF`, or is the next word, as in `<< EOF`.
    let (delimiter, end) = if attached.is_empty() {
        let next = words.get(index + 1)?;
        (&text[next.clone()], next.end)
    } else {
        (attached, word.end)
    };
    let name = delimiter.replace(['"', '\'', '\\'], "");
    if name.is_empty() || name.contains('<') {
        return None;
    }
    let expands = name == delimiter;
    Some(Heredoc {
        marker: word.start..end,
        name,
        expands,
        strips_tabs,
        body: String::new(),
    })
}
