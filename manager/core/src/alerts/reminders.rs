//! Decides when a channel is reminded of the critical problems that it has heard of and that are still open.
//!
//! Nothing is stored. A new leader counts the intervals from each record's creation, so an election neither causes a
//! reminder nor starts the interval again.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::model::{AlertChannel, Announced, ProblemId, Severity, Timestamp};

use super::due::is_wanted;
use super::message::Message;
use super::retries::News;
use crate::limits::REMINDER_RETRY;
use crate::store::Tables;

/// When one channel is next reminded of each problem.
#[derive(Debug, Default)]
pub(super) struct Reminders(BTreeMap<ProblemId, Timestamp>);

impl Reminders {
    /// Returns the problems to remind of, each with the time of its reminder, earliest first.
    pub(super) fn schedule(
        &mut self,
        tables: &Tables,
        channel: &AlertChannel,
        now: Timestamp,
    ) -> Vec<(Timestamp, News)> {
        let Some(interval) = channel.spec.reminder_interval else {
            return Vec::new();
        };
        let earlier = std::mem::take(&mut self.0);
        let start = Announced::Start(Severity::Critical);
        let mut schedule = Vec::new();
        for record in tables.problem_records() {
            let is_critical = record.end.is_none() && record.problem.severity == Severity::Critical;
            let has_heard = record.announced.get(&channel.id) == Some(&start);
            if !is_critical || !has_heard || !is_wanted(tables, channel, &record.problem, now) {
                continue;
            }
            let intervals_passed = now.since(record.meta.created_at).div_duration_f64(interval) as u32;
            let by_age = record.meta.created_at + interval.saturating_mul(intervals_passed.saturating_add(1));
            let at = earlier.get(&record.id).copied().unwrap_or(by_age);
            self.0.insert(record.id, at);
            schedule.push((at, (Arc::clone(record), start)));
        }
        schedule.sort_by_key(|(at, _)| *at);
        schedule
    }

    /// Starts the next interval for the problems in a message that the receiver has answered.
    pub(super) fn restart(&mut self, message: &Message, now: Timestamp) {
        let Some(interval) = message.channel.spec.reminder_interval else {
            return;
        };
        for (id, _) in &message.records {
            self.0.insert(*id, now + interval);
        }
    }

    /// Repeats a reminder soon, because the receiver may have failed only briefly.
    pub(super) fn retry(&mut self, message: &Message, now: Timestamp) {
        for (id, _) in &message.records {
            self.0.insert(*id, now + REMINDER_RETRY);
        }
    }
}
