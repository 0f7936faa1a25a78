//! Builds the content of one alert notification. The shell converts it to the format of its channel.

use std::sync::Arc;

use shoal_proto::model::{
    AlertChannel, Announced, Problem, ProblemEnd, ProblemId, ProblemSubject, Rule, Severity, Timestamp,
};
use shoal_syntax::label::SWARM_NAME;

use super::excerpt::Excerpt;
use crate::cron::format_duration;
use crate::limits::{MESSAGE_TITLE_BYTES, PROBLEM_TEXT_BYTES, SWARM_NAME_BYTES};
use crate::names::{name_list, truncate_middle, utc};
use crate::store::Tables;
use crate::volumes::advice::fix_after_repair;

/// Why a message is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The leader announces events, and problems that have started or ended.
    News,
    /// Critical problems that the channel has heard of are still open.
    Reminder,
    /// This manager has no leader.
    Outage,
    /// A sign of life for an outside monitor. It has no items.
    Heartbeat,
    /// An administrator ran `shoal alert test`.
    Test,
}

/// One notification to one channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The same news has the same ID, whichever manager sends it and however often.
    pub id: String,
    pub purpose: Purpose,
    pub channel: Arc<AlertChannel>,
    /// The start of the swarm's ID. A restored copy adds when it was restored.
    pub swarm: String,
    /// Like `swarm`, but with the swarm's name if it has one. It can change, so it is only for people.
    pub swarm_name: String,
    /// If it is not empty, this repeats a mail for these recipients only.
    pub recipients: Vec<String>,
    /// Describes the first few of the `records`. The rest are only counted.
    pub items: Vec<Item>,
    /// The news that counts as announced once the channel has accepted the message.
    pub records: Vec<(ProblemId, Announced)>,
}

/// The start or the end of a problem, or an event. Each text is one line of bounded length.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    pub problem: Problem,
    pub end: Option<ProblemEnd>,
    /// The names of the subjects whose problems this one causes. A long list is capped.
    pub affected: String,
    /// Empty unless the channel asks for logs.
    pub excerpt: Excerpt,
}

impl Item {
    /// Reduces each of the problem's texts to one line, and shortens its title to fit a message.
    #[must_use]
    pub fn new(problem: &Problem, end: Option<ProblemEnd>, affected: Vec<String>) -> Self {
        let is_resolved = end.is_some() && !problem.rule.is_event();
        let fix = if is_resolved {
            fix_after_repair(problem)
        } else {
            &problem.fix
        };
        let problem = Problem {
            title: shorten(one_line(&problem.title), MESSAGE_TITLE_BYTES),
            cause: one_line(&problem.cause),
            // A cut in the middle could join the halves of two commands.
            fix: shorten(without_controls(fix), PROBLEM_TEXT_BYTES),
            ..problem.clone()
        };
        Self {
            problem,
            end,
            affected: one_line(&name_list(affected)),
            excerpt: Excerpt::default(),
        }
    }

    /// Returns the end of a problem. An event has none.
    #[must_use]
    pub fn resolution(&self) -> Option<ProblemEnd> {
        if self.problem.rule.is_event() { None } else { self.end }
    }

    fn headline(&self, purpose: Purpose) -> String {
        let Problem {
            title, severity, since, ..
        } = &self.problem;
        let state = match (self.resolution(), severity) {
            (Some(end), _) if end.is_removed => format!("Removed after {}", format_duration(end.at.since(*since))),
            (Some(end), _) => format!("Resolved after {}", format_duration(end.at.since(*since))),
            (None, Severity::Info) => "Info".to_owned(),
            (None, Severity::Warning) => "Warning".to_owned(),
            (None, Severity::Critical) if purpose == Purpose::Reminder => "Still critical".to_owned(),
            (None, Severity::Critical) => "Critical".to_owned(),
        };
        format!("{state}: {title}")
    }
}

impl Message {
    pub(super) fn new(
        tables: &Tables,
        channel: &Arc<AlertChannel>,
        purpose: Purpose,
        items: Vec<Item>,
        records: Vec<(ProblemId, Announced)>,
    ) -> Self {
        let swarm = describe_swarm(tables, None);
        let name = tables.cluster().and_then(|cluster| cluster.spec.labels.get(SWARM_NAME));
        let id = format!("msg_{:032x}", hash(&format!("{swarm} {} {records:?}", channel.id)));
        Self {
            id,
            purpose,
            channel: channel.clone(),
            swarm,
            swarm_name: describe_swarm(tables, name.map(String::as_str)),
            recipients: Vec::new(),
            items,
            records,
        }
    }

    /// Returns the message of `shoal alert test`.
    #[must_use]
    pub fn test(tables: &Tables, channel: &Arc<AlertChannel>, now: Timestamp) -> Self {
        let problem = Problem {
            rule: Rule::Unknown,
            subject: ProblemSubject {
                id: format!("test-{}", now.0),
                ..ProblemSubject::default()
            },
            severity: Severity::Info,
            since: now,
            title: format!("Test of the channel {}", channel.spec.name),
            cause: "An administrator ran `shoal alert test`.".to_owned(),
            fix: "Nothing is wrong.".to_owned(),
            caused_by: None,
        };
        let message = Self::new(
            tables,
            channel,
            Purpose::Test,
            vec![Item::new(&problem, None, Vec::new())],
            Vec::new(),
        );
        Self {
            id: format!("{}_{}", message.id, now.0),
            ..message
        }
    }

    /// Returns whether the channel has yet to accept the `records`, as opposed to hearing of them again.
    pub(super) fn is_news(&self) -> bool {
        self.purpose == Purpose::News && self.recipients.is_empty()
    }

    /// Returns one line with the first item and the swarm.
    #[must_use]
    pub fn subject(&self) -> String {
        let headline = self
            .items
            .first()
            .map(|item| item.headline(self.purpose))
            .unwrap_or_default();
        match self.records.len() {
            0 | 1 => format!("{headline} [swarm {}]", self.swarm_name),
            count => format!("{headline} (and {} more) [swarm {}]", count - 1, self.swarm_name),
        }
    }

    /// Returns plain text of at most `limit` bytes, in which `escape` has been applied to everything that users can
    /// influence. Later items are left out first, then the first item's log lines. Then its cause is shortened, and only
    /// then its fix.
    #[must_use]
    pub fn text(&self, limit: usize, escape: fn(&str) -> String) -> String {
        let footer = |shown: usize| match self.records.len().saturating_sub(shown) {
            0 => format!("Swarm {}", escape(&self.swarm_name)),
            more => format!(
                "and {more} more: run `shoal status`\n\nSwarm {}",
                escape(&self.swarm_name)
            ),
        };
        // Reserve space for the longest footer, which is the one that follows no items.
        let room = limit.saturating_sub(footer(0).len() + "\n\n".len());
        let mut text = String::new();
        let mut shown = 0;
        for item in &self.items {
            let Problem { since, cause, fix, .. } = &item.problem;
            // An item has three parts: its head, its details and its fix. Only the first item is shortened to fit.
            let head = escape(&format!("{}\nBegan: {}", item.headline(self.purpose), utc(*since)));
            let cause_label = if item.problem.rule == Rule::Release {
                "Changes"
            } else {
                "Cause"
            };
            let details = escape(&(line(cause_label, cause) + &line("Affected", &item.affected)));
            let fix_label = if item.resolution().is_some() {
                "Fix, if it returns"
            } else {
                "Fix"
            };
            let fix = escape(&line(fix_label, fix));
            let details_room = room.saturating_sub(text.len() + head.len() + fix.len());
            if shown > 0 && details.len() >= details_room {
                break;
            }
            let details = shorten(details, details_room);
            text += &shorten(head + &details + &fix, room);
            text += &item.excerpt.text(room.saturating_sub(text.len()), escape);
            text += "\n\n";
            shown += 1;
        }
        text + &footer(shown)
    }
}

/// Returns the name, or else the start of the swarm's ID, and marks a restored copy.
fn describe_swarm(tables: &Tables, name: Option<&str>) -> String {
    let Some(cluster) = tables.cluster() else {
        return String::new();
    };
    let name = match name {
        None | Some("") => format!("{:.12}", cluster.id),
        Some(name) => shorten(one_line(name), SWARM_NAME_BYTES),
    };
    match cluster.restored_at {
        Some(at) => format!("{name} (restored {})", utc(at)),
        None => name,
    }
}

/// Returns a newline followed by `LABEL: TEXT`, or nothing if the text is empty.
fn line(label: &str, text: &str) -> String {
    if text.is_empty() {
        String::new()
    } else {
        format!("\n{label}: {text}")
    }
}

/// Cuts the text to at most `bytes` bytes, including an ellipsis that marks the cut.
pub(super) fn shorten(text: String, bytes: usize) -> String {
    if text.len() <= bytes {
        return text;
    }
    match bytes.checked_sub("...".len()) {
        Some(kept) => format!("{}...", &text[..text.floor_char_boundary(kept)]),
        None => String::new(),
    }
}

/// Bounds a text, and makes it one safe line.
pub(super) fn one_line(text: &str) -> String {
    truncate_middle(without_controls(text))
}

/// Replaces the characters that start a line, control a terminal or reorder text.
pub(super) fn without_controls(text: &str) -> String {
    let is_special = |character: char| {
        character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    text.replace(is_special, " ")
}

/// Returns the 128-bit FNV-1a hash, which is the same on every manager.
pub(super) fn hash(text: &str) -> u128 {
    const OFFSET_BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = (1 << 88) + 0x13b;
    text.bytes()
        .fold(OFFSET_BASIS, |hash, byte| (hash ^ u128::from(byte)).wrapping_mul(PRIME))
}
