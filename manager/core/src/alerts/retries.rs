//! Schedules the repetition of what a working receiver has refused, so that it delays no other message.
//!
//! A new leader sends refused news like any other. It sends one mail for all that were deferred, to all who lack any.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{AlertChannel, Announced, DeliveryRetry, ProblemId, ProblemRecord, Timestamp};

use super::message::{Message, Purpose};
use crate::limits::{
    DEFERRED_MAIL_INTERVAL, DEFERRED_MAILS_APART, DEFERRED_MAILS_MAX, DELIVERY_BACKOFF, DELIVERY_GIVE_UP,
    MESSAGE_RECORDS_MAX,
};
use crate::store::Tables;

pub(super) type News = (Arc<ProblemRecord>, Announced);

/// The news that one channel has refused. It is retried one piece at a time, in turn.
#[derive(Debug, Default)]
pub(super) struct RefusedNews {
    /// Has each piece of news that is still due.
    refusals: BTreeMap<(ProblemId, Announced), Refusals>,
    /// The last error of each record that still has news, even if its end has replaced the refused start.
    errors: BTreeMap<ProblemId, Arc<str>>,
    /// When any piece was last refused, unless a message has been accepted since.
    last_refusal: Timestamp,
}

/// The least is retried first, so that news never inherits the backoff of a message that is always refused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Refusals {
    /// How often the piece was refused on its own. If it was sent with others, they may have been the reason.
    count: u32,
    last: Timestamp,
}

impl RefusedNews {
    /// Removes the refused news from all that is due, and returns the piece whose turn is next. Also removes the ends
    /// that must wait, which an earlier leader may have failed to deliver.
    pub(super) fn set_aside(
        &mut self,
        tables: &Tables,
        channel: &AlertChannel,
        due_news: &mut Vec<News>,
    ) -> Option<News> {
        due_news.retain(|(record, _)| !has_heard_of_return(tables, channel, record));
        if !self.errors.is_empty() {
            let due_records: BTreeSet<ProblemId> = due_news.iter().map(|(record, _)| record.id).collect();
            self.errors.retain(|id, _| due_records.contains(id));
        }
        let key = |(record, news): &News| (record.id, *news);
        let refused: Vec<News> = due_news
            .extract_if(.., |news| self.refusals.contains_key(&key(news)))
            .collect();
        if refused.len() < self.refusals.len() {
            let still_due: BTreeSet<_> = refused.iter().map(key).collect();
            self.refusals.retain(|news, _| still_due.contains(news));
        }
        refused
            .into_iter()
            .min_by_key(|news| self.refusals.get(&key(news)).copied())
    }

    /// Returns when the next piece may be sent. One that has not been refused on its own does not wait for the backoff.
    pub(super) fn next_retry(&self) -> Timestamp {
        match self.refusals.values().map(|refusals| refusals.count).min() {
            Some(0) | None => Timestamp(0),
            Some(count) => self.last_refusal + DELIVERY_BACKOFF.delay(count - 1),
        }
    }

    /// Returns whether a message that has just been refused is given up. The start of an open problem never is.
    pub(super) fn gives_up(&self, message: &Message, now: Timestamp) -> bool {
        let is_retry = message.records.iter().all(|news| self.refusals.contains_key(news));
        let end = message.items.first().and_then(|item| item.end);
        is_retry && end.is_some_and(|end| now >= end.at + DELIVERY_GIVE_UP)
    }

    /// Returns why a record was refused that is not in the `accepted` message.
    pub(super) fn error_besides(&self, accepted: &Message) -> Option<&str> {
        let is_accepted = |id: ProblemId| accepted.is_news() && accepted.records.iter().any(|news| news.0 == id);
        let (_, error) = self.errors.iter().find(|(id, _)| !is_accepted(**id))?;
        Some(error.as_ref())
    }

    /// The receiver may have recovered, so the next retry is due. Once one has succeeded, the rest is sent together
    /// like other news.
    pub(super) fn accepted(&mut self, message: &Message) {
        self.last_refusal = Timestamp(0);
        if message.is_news() && message.records.iter().any(|news| self.refusals.contains_key(news)) {
            self.refusals.clear();
        }
    }

    pub(super) fn add(&mut self, message: &Message, error: &str, now: Timestamp) {
        let error: Arc<str> = Arc::from(error);
        let was_alone = message.records.len() == 1;
        for news in &message.records {
            self.errors.insert(news.0, Arc::clone(&error));
            let refusals = self.refusals.entry(*news).or_default();
            if was_alone {
                refusals.count = refusals.count.saturating_add(1);
                refusals.last = now;
            }
        }
        self.last_refusal = now;
    }
}

/// Returns whether the channel knows a later occurrence of the problem as open. The end of this one must then wait,
/// because a receiver that goes by the problem's ID would close the later one.
fn has_heard_of_return(tables: &Tables, channel: &AlertChannel, record: &ProblemRecord) -> bool {
    let Some(newest) = tables.newest_problem_record(&record.problem.key()) else {
        return false;
    };
    let is_known_as_open = matches!(newest.announced.get(&channel.id), Some(Announced::Start(_)));
    record.end.is_some() && newest.end.is_none() && is_known_as_open
}

/// The mails that a server has accepted for some recipients and deferred for others, in the order of their retries.
#[derive(Debug, Default)]
pub(super) struct DeferredMails(Vec<DeferredMail>);

#[derive(Debug)]
pub(super) struct DeferredMail {
    pub(super) id: String,
    pub(super) purpose: Purpose,
    pub(super) recipients: Vec<String>,
    /// The news that no later mail has superseded. It is never empty.
    pub(super) news: Vec<News>,
    pub(super) error: String,
    pub(super) retry_at: Timestamp,
    since: Timestamp,
}

impl DeferredMails {
    pub(super) fn first(&self) -> Option<&DeferredMail> {
        self.0.first()
    }

    /// Leaves out the reminders, which a new leader schedules itself.
    pub(super) fn to_store(&self) -> DeliveryRetry {
        let mut recipients = BTreeSet::new();
        let mut records = BTreeMap::new();
        for mail in self.0.iter().filter(|mail| mail.purpose == Purpose::News) {
            recipients.extend(mail.recipients.iter().cloned());
            records.extend(mail.news.iter().map(|(record, news)| (record.id, *news)));
        }
        DeliveryRetry {
            paused_until: None,
            recipients: recipients.into_iter().collect(),
            records: records.into_iter().collect(),
            rejection: None,
        }
    }

    /// Returns whether a mail that has just been deferred is too old, or finds no room.
    pub(super) fn gives_up(&self, message: &Message, recipients: &[String], now: Timestamp) -> bool {
        match self.0.iter().find(|mail| mail.id == message.id) {
            Some(mail) => now >= mail.since + DELIVERY_GIVE_UP,
            None => self.0.len() >= DEFERRED_MAILS_MAX && self.mail_to_extend(message, recipients).is_none(),
        }
    }

    /// Returns the index of a waiting mail that can carry the message's news too.
    fn mail_to_extend(&self, message: &Message, recipients: &[String]) -> Option<usize> {
        self.0.iter().rposition(|mail| {
            let has_room = mail.news.len() + message.records.len() <= MESSAGE_RECORDS_MAX;
            has_room && mail.recipients == recipients && mail.purpose == message.purpose
        })
    }

    /// Drops the news that a later mail to all recipients supersedes, so that no retry repeats or contradicts it.
    pub(super) fn supersede(&mut self, later: &[News]) {
        for mail in &mut self.0 {
            mail.news
                .retain(|(old, _)| !later.iter().any(|(new, _)| supersedes(new, old)));
        }
        self.0.retain(|mail| !mail.news.is_empty());
    }

    pub(super) fn remove(&mut self, message: &Message) -> Option<DeferredMail> {
        let index = self.0.iter().position(|mail| mail.id == message.id)?;
        Some(self.0.remove(index))
    }

    /// Notes which recipients have yet to get the message. A mail that is deferred again keeps the news that it has.
    pub(super) fn set(
        &mut self,
        message: &Message,
        news: Vec<News>,
        recipients: &[String],
        error: &str,
        now: Timestamp,
    ) {
        let is_given_up = self.gives_up(message, recipients, now);
        let (news, since) = match self.remove(message) {
            Some(mail) => (mail.news, mail.since),
            None => (news, now),
        };
        if recipients.is_empty() || news.is_empty() || is_given_up {
            return;
        }
        if self.0.len() >= DEFERRED_MAILS_APART
            && let Some(index) = self.mail_to_extend(message, recipients)
        {
            self.0[index].news.extend(news);
            return;
        }
        self.0.push(DeferredMail {
            id: message.id.clone(),
            purpose: message.purpose,
            recipients: recipients.to_vec(),
            news,
            error: error.to_owned(),
            retry_at: now + DEFERRED_MAIL_INTERVAL,
            since,
        });
    }
}

/// Returns whether `new` is the same occurrence as `old`, or a later one of its problem. Each event stands alone.
fn supersedes(new: &ProblemRecord, old: &ProblemRecord) -> bool {
    if new.id == old.id {
        return true;
    }
    let is_same_problem = new.problem.rule == old.problem.rule && new.problem.subject.id == old.problem.subject.id;
    is_same_problem && !old.problem.rule.is_event() && new.meta.created_at > old.meta.created_at
}
