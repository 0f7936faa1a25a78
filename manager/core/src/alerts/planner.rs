//! Decides which alert messages a manager sends, and limits their rate for each channel.
//!
//! The leader sends *news*: the start or end of a problem that a channel has not been told of. The result of each
//! delivery becomes a *report*, a request that stores it. If the swarm stays without a leader, which is an *outage*,
//! another manager announces that.
//!
//! A channel has one message in flight, and gets no other news until the result is stored. Delivery is at least once: a
//! message is repeated only if its sender fails between the receiver's answer and the commit.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{
    AlertChannel, AlertChannelId, AlertRequest, ChannelKind, DeliveryRetry, NodeId, ProblemRecord, ProblemSubject,
    Timestamp,
};

use super::affected::{affected_subjects, with_recoveries};
use super::due::{causes, delay_cap, is_in_stacks, news};
use super::excerpt;
use super::message::{Item, Message, Purpose};
use super::outage::{DescribeOutage, Outage, speaks_at};
use super::reminders::Reminders;
use super::retries::{DeferredMails, News, RefusedNews};
use crate::limits::{
    ALERT_HEARTBEAT_INTERVAL, DELIVERY_BACKOFF, DELIVERY_REPORT_RETRY, DELIVERY_RETRY_AFTER_MAX, MESSAGE_GATHER,
    MESSAGE_ITEMS_MAX, MESSAGE_RECORDS_MAX,
};
use crate::store::Tables;

/// A manager's place in the Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// This manager leads, and a quorum has confirmed that just before the tables were read.
    Leader,
    /// Another manager leads.
    Follower,
    /// This manager knows of no leader, and is connected to these other managers.
    Leaderless(BTreeSet<NodeId>),
}

/// The work that is due.
#[derive(Debug, Default)]
pub struct Due {
    /// To send. Pass each result to [`Planner::sent`].
    pub messages: Vec<Message>,
    /// To request of the leader. Each is returned again until it is passed to [`Planner::stored`].
    pub reports: Vec<AlertRequest>,
    /// When to plan again, unless a result arrives or the store or the standing changes first.
    pub wake: Option<Timestamp>,
}

impl Due {
    /// Returns whether the time has come, and otherwise asks to be woken then.
    fn is_due_or_wake(&mut self, at: Timestamp, now: Timestamp) -> bool {
        self.wake_at(at, now);
        at <= now
    }

    /// Asks to be woken at this time, unless it has passed.
    fn wake_at(&mut self, at: Timestamp, now: Timestamp) {
        if at > now {
            self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
        }
    }

    /// Adds a report if its next attempt is due, and schedules the attempt after that.
    fn report(&mut self, report: AlertRequest, next_attempt: &mut Timestamp, now: Timestamp) {
        if *next_attempt <= now {
            self.reports.push(report);
            *next_attempt = now + DELIVERY_REPORT_RETRY;
        }
        self.wake_at(*next_attempt, now);
    }
}

/// Why a message was not delivered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SendError {
    /// The error text, which contains neither the channel's URL nor its secret.
    pub message: String,
    /// The pause that the receiver asked for.
    pub retry_after: Option<Duration>,
    pub scope: FailureScope,
}

/// What a failed delivery affects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum FailureScope {
    /// Any other message would fail too.
    #[default]
    Channel,
    /// The receiver has refused this message, and may accept others.
    Message,
    /// The receiver has failed in a way that may concern either this message or all.
    Unclear,
    /// Only some of a mail's recipients were refused.
    Recipients {
        /// The recipients that may be accepted later.
        deferred: Vec<String>,
        /// The error of a recipient that was refused permanently.
        rejection: Option<String>,
    },
}

impl From<String> for SendError {
    fn from(message: String) -> Self {
        Self {
            message,
            retry_after: None,
            scope: FailureScope::Channel,
        }
    }
}

/// The state of the deliveries to one channel.
#[derive(Debug, Default)]
struct ChannelState {
    is_sending: bool,
    /// The earliest time for the next message, by the rate limit and the backoff.
    next_send: Timestamp,
    /// The end of the pause that the receiver asked for in its last answer.
    paused_until: Option<Timestamp>,
    /// The number of failed deliveries since the last success.
    failures: u32,
    /// The channel had a failure in the store at the last plan.
    has_stored_failure: bool,
    /// Since when there has been news.
    due_since: Option<Timestamp>,
    /// The last result, until it is stored.
    report: Option<AlertRequest>,
    next_report: Timestamp,
    refused: RefusedNews,
    deferred: DeferredMails,
    /// The content of the message in flight. It is empty for a deferred mail, and for an outage, because retries need a
    /// leader and would follow the outage's end.
    in_flight: Vec<News>,
    /// Why a recipient was refused permanently. Only a mail to all recipients can show that this has ended.
    rejection: Option<String>,
    reminders: Reminders,
    /// Describes the last message that was given up. It stays the channel's failure until `shoal alert test` ends that.
    dropped: Option<String>,
}

/// Decides which notifications one manager sends, and when.
#[derive(Debug)]
pub struct Planner {
    node_id: NodeId,
    describe: DescribeOutage,
    channels: BTreeMap<AlertChannelId, ChannelState>,
    leaderless_since: Option<Timestamp>,
    /// Set from when this manager announces an outage until a leader has stored it.
    outage: Option<Outage>,
    next_outage_report: Timestamp,
}

impl Planner {
    /// Creates the planner of the node `node_id`. `describe` builds the problem that announces an outage.
    ///
    /// `unreported` is the last [`Self::unreported_outage`] of the manager that this one replaces, as after a restart or
    /// `--force-new-cluster`. If it ran on the same node, the new planner takes over its outage.
    #[must_use]
    pub fn new(node_id: NodeId, describe: DescribeOutage, unreported: Option<AlertRequest>) -> Self {
        let outage = unreported.and_then(|report| Outage::resume(node_id, report));
        Self {
            node_id,
            describe,
            channels: BTreeMap::new(),
            leaderless_since: None,
            outage,
            next_outage_report: Timestamp(0),
        }
    }

    /// Returns the report of an outage that this manager has announced, and that no leader has stored yet. The caller
    /// must keep it across restarts, or the outage's end is never announced.
    #[must_use]
    pub fn unreported_outage(&self) -> Option<AlertRequest> {
        self.outage.as_ref().map(Outage::report)
    }

    /// Returns the messages and reports that are due now.
    pub fn plan(&mut self, tables: &Tables, standing: &Standing, now: Timestamp) -> Due {
        let mut due = Due::default();
        self.channels.retain(|id, _| tables.alert_channel(*id).is_some());
        if tables.alert_channels().next().is_none() || tables.is_drill() {
            self.leaderless_since = None;
            // After a restart, the channels may only be missing because the log has not been applied yet.
            if !matches!(standing, Standing::Leaderless(_)) {
                self.track_outage(tables, standing, now, &mut due);
            }
            return due;
        }
        let announces_outage = self.track_outage(tables, standing, now, &mut due);
        if announces_outage || *standing == Standing::Leader {
            // The end of a silence can make news due.
            for silence in tables.silences() {
                due.wake_at(silence.until, now);
            }
        }
        for channel in tables.alert_channels() {
            let state = self.channels.entry(channel.id).or_default();
            let message = match standing {
                Standing::Leader => state.next_message(tables, channel, now, &mut due),
                Standing::Follower => {
                    state.hand_over(now, &mut due);
                    None
                }
                Standing::Leaderless(_) => {
                    let may_send = announces_outage && state.is_ready(now, &mut due);
                    match &self.outage {
                        Some(outage) if may_send => outage.message(tables, channel, now),
                        Some(_) | None => None,
                    }
                }
            };
            if let Some(message) = message {
                state.begin(tables, &message);
                state.next_send = now + interval(tables, channel.spec.kind);
                due.messages.push(message);
            }
        }
        due
    }

    /// Tracks how long this manager has had no leader, and reports an announced outage once there is a leader again.
    /// Returns whether this manager must now announce the outage.
    fn track_outage(&mut self, tables: &Tables, standing: &Standing, now: Timestamp, due: &mut Due) -> bool {
        let Standing::Leaderless(reachable) = standing else {
            self.leaderless_since = None;
            // The report lists the channels that have heard of the outage, so it waits for the result of a message in
            // flight. It does not wait for a channel that has been failing.
            let awaits_result = self
                .channels
                .values()
                .any(|state| state.is_sending && state.failures == 0);
            if !awaits_result && let Some(outage) = &self.outage {
                due.report(outage.report(), &mut self.next_outage_report, now);
            }
            return false;
        };
        let since = *self.leaderless_since.get_or_insert(now);
        let Some(announce_at) = speaks_at(tables, self.node_id, reachable, since) else {
            return false;
        };
        let announces_outage = due.is_due_or_wake(announce_at, now);
        if announces_outage && self.outage.is_none() {
            let problem = (self.describe)(tables, self.node_id, since);
            self.outage = Some(Outage::new(self.node_id, problem));
        }
        announces_outage
    }

    /// Notes the result of sending a message.
    pub fn sent(&mut self, message: Message, result: Result<(), SendError>, now: Timestamp) {
        let channel = message.channel.id;
        let Some(state) = self.channels.get_mut(&channel) else {
            return;
        };
        let is_delivered = has_arrived(&result);
        let report = state.complete(&message, result, now);
        // During an outage no leader can store a result, so the deliveries are collected for the outage's own report.
        if message.purpose != Purpose::Outage {
            state.report = Some(report);
            state.next_report = now;
        } else if is_delivered && let Some(outage) = &mut self.outage {
            outage.told.push(channel);
        }
    }

    /// Notes that the leader has committed a report. The tables of the next plan must have been read after this.
    pub fn stored(&mut self, report: &AlertRequest) {
        if self.outage.as_ref().is_some_and(|outage| outage.report() == *report) {
            self.outage = None;
        }
        for state in self.channels.values_mut() {
            if state.report.as_ref() == Some(report) {
                state.report = None;
            }
        }
    }
}

impl ChannelState {
    /// Notes that a message is in flight.
    fn begin(&mut self, tables: &Tables, message: &Message) {
        self.is_sending = true;
        if message.purpose == Purpose::Outage || is_deferred_mail(message) {
            return;
        }
        for (id, announced) in &message.records {
            if let Some(record) = tables.problem_record(*id) {
                self.in_flight.push((Arc::clone(record), *announced));
            }
        }
    }

    /// Notes the result of the message in flight, and returns the report that stores it.
    fn complete(&mut self, message: &Message, result: Result<(), SendError>, now: Timestamp) -> AlertRequest {
        self.is_sending = false;
        self.paused_until = None;
        let content = std::mem::take(&mut self.in_flight);
        let mut is_settled = has_arrived(&result);
        if is_settled && !is_deferred_mail(message) {
            self.deferred.supersede(&content);
            self.rejection = None;
        }
        let failure = match result {
            Ok(()) => {
                self.finish(message, now);
                let failure = self.remaining_failure(message).map(str::to_owned);
                self.refused.accepted(message);
                failure
            }
            Err(mut error) => {
                if self.gives_up(message, &error.scope, now) {
                    error.message = format!("gave up on the message \"{}\": {}", message.subject(), error.message);
                    self.dropped = Some(error.message.clone());
                    is_settled = true;
                }
                self.schedule_retry(message, content, &error, now);
                Some(error.message)
            }
        };
        let channel = message.channel.id;
        let records = if is_settled && message.is_news() {
            message.records.clone()
        } else {
            Vec::new()
        };
        match failure {
            Some(message) => AlertRequest::DeliveryFailed {
                channel,
                message,
                settled: records,
                retry: self.retry_to_store(),
            },
            None => AlertRequest::Delivered { channel, records },
        }
    }

    fn retry_to_store(&self) -> DeliveryRetry {
        DeliveryRetry {
            paused_until: self.paused_until,
            rejection: self.rejection.clone(),
            ..self.deferred.to_store()
        }
    }

    /// Notes that the receiver works, and has answered the message.
    fn answered(&mut self, message: &Message, now: Timestamp) {
        self.failures = 0;
        if !is_deferred_mail(message) {
            self.reminders.restart(message, now);
        }
    }

    /// Notes that a message is not sent again.
    fn finish(&mut self, message: &Message, now: Timestamp) {
        self.answered(message, now);
        self.deferred.remove(message);
    }

    /// Returns the error of another message or recipient, which the `accepted` message does not clear.
    fn remaining_failure(&self, accepted: &Message) -> Option<&str> {
        self.dropped
            .as_deref()
            .or(self.rejection.as_deref())
            .or_else(|| self.refused.error_besides(accepted))
            .or_else(|| self.deferred.first().map(|mail| mail.error.as_str()))
    }

    fn forget_lasting_failures(&mut self) {
        self.dropped = None;
        self.rejection = None;
    }

    /// Returns whether this failure ends the retries of a message.
    fn gives_up(&self, message: &Message, scope: &FailureScope, now: Timestamp) -> bool {
        match scope {
            FailureScope::Message | FailureScope::Unclear if message.is_news() => self.refused.gives_up(message, now),
            FailureScope::Channel => false,
            FailureScope::Unclear => {
                is_deferred_mail(message) && self.deferred.gives_up(message, &message.recipients, now)
            }
            // The next reminder or heartbeat replaces a refused one, but nothing replaces a deferred mail.
            FailureScope::Message => is_deferred_mail(message),
            FailureScope::Recipients { deferred, .. } => {
                !deferred.is_empty() && self.deferred.gives_up(message, deferred, now)
            }
        }
    }

    /// Delays only as much as has failed: some recipients, one message, or the whole channel.
    fn schedule_retry(&mut self, message: &Message, content: Vec<News>, error: &SendError, now: Timestamp) {
        let mut pause = error.retry_after.unwrap_or_default().min(DELIVERY_RETRY_AFTER_MAX);
        if !pause.is_zero() {
            self.paused_until = Some(now + pause);
        }
        match (&error.scope, message.purpose) {
            (FailureScope::Recipients { deferred, rejection }, _) => {
                self.answered(message, now);
                self.deferred.set(message, content, deferred, &error.message, now);
                if rejection.is_some() {
                    self.rejection.clone_from(rejection);
                }
            }
            (FailureScope::Message | FailureScope::Unclear, _) if message.is_news() => {
                self.refused.add(message, &error.message, now)
            }
            (FailureScope::Unclear, _) if is_deferred_mail(message) => {
                self.deferred
                    .set(message, content, &message.recipients, &error.message, now);
            }
            (FailureScope::Unclear, Purpose::Reminder) => self.reminders.retry(message, now),
            // A refused reminder or deferred mail is dropped.
            (FailureScope::Message | FailureScope::Unclear, Purpose::News | Purpose::Reminder) => {
                self.finish(message, now)
            }
            (FailureScope::Message | FailureScope::Unclear | FailureScope::Channel, purpose) => {
                // A heartbeat does not back off, because after a long pause its monitor would report the swarm as down.
                let retries = if purpose == Purpose::Heartbeat {
                    0
                } else {
                    self.failures
                };
                pause = pause.max(DELIVERY_BACKOFF.delay(retries));
                self.failures = self.failures.saturating_add(1);
            }
        }
        self.next_send = self.next_send.max(now + pause);
    }

    /// Returns whether the channel may get a message now. If it is only too early, this asks `due` for a wake-up.
    fn is_ready(&self, now: Timestamp, due: &mut Due) -> bool {
        !self.is_sending && due.is_due_or_wake(self.next_send, now)
    }

    /// Asks for the last result to be stored, if there is one.
    fn repeat_report(&mut self, now: Timestamp, due: &mut Due) {
        if let Some(report) = &self.report {
            due.report(report.clone(), &mut self.next_report, now);
        }
    }

    /// Hands the last result to the leader, now that another manager leads.
    fn hand_over(&mut self, now: Timestamp, due: &mut Due) {
        // Drop a failure that settles no news, because it would only overwrite the new leader's more recent results.
        if matches!(&self.report, Some(AlertRequest::DeliveryFailed { settled, .. }) if settled.is_empty()) {
            self.report = None;
        }
        self.refused = RefusedNews::default();
        self.deferred = DeferredMails::default();
        self.reminders = Reminders::default();
        self.forget_lasting_failures();
        self.due_since = None;
        self.repeat_report(now, due);
    }

    /// Returns the leader's next message for the channel.
    fn next_message(
        &mut self,
        tables: &Tables,
        channel: &Arc<AlertChannel>,
        now: Timestamp,
        due: &mut Due,
    ) -> Option<Message> {
        self.repeat_report(now, due);
        // While deliveries fail, only a successful `shoal alert test` clears the stored failure.
        let was_repaired = self.has_stored_failure && channel.failure.is_none() && self.failures > 0;
        self.has_stored_failure = channel.failure.is_some();
        if was_repaired {
            self.failures = 0;
            self.next_send = now;
        }
        if self.report.is_some() || self.is_sending {
            return None;
        }
        self.resume(tables, channel, now);
        if channel.failure.is_none() {
            self.forget_lasting_failures();
            // A test has cleared the failure, and with it the stored retries.
            if let Some(mail) = self.deferred.first() {
                self.report = Some(AlertRequest::DeliveryFailed {
                    channel: channel.id,
                    message: mail.error.clone(),
                    settled: Vec::new(),
                    retry: self.retry_to_store(),
                });
                self.next_report = now;
                self.repeat_report(now, due);
                return None;
            }
        }
        if !self.is_ready(now, due) {
            return None;
        }
        if channel.spec.kind == ChannelKind::Heartbeat {
            // Restoring a swarm from a backup clears the URLs of its heartbeats, which then send nothing.
            if channel.spec.url.0.is_empty() || tables.is_paused() {
                return None;
            }
            return Some(Message::new(
                tables,
                channel,
                Purpose::Heartbeat,
                Vec::new(),
                Vec::new(),
            ));
        }
        let mut due_news = Vec::new();
        for record in tables.problem_records() {
            if let Some(news) = news(tables, channel, record, now) {
                due_news.push((Arc::clone(record), news));
            }
        }
        let refused = self.refused.set_aside(tables, channel, &mut due_news);
        if !due_news.is_empty() {
            // Wait briefly, so that problems that begin together share a message.
            let since = *self.due_since.get_or_insert(now);
            if !due.is_due_or_wake(since + MESSAGE_GATHER, now) {
                return None;
            }
            return Some(compose(tables, channel, due_news));
        }
        self.due_since = None;
        if let Some(news) = refused
            && due.is_due_or_wake(self.refused.next_retry(), now)
        {
            return Some(compose(tables, channel, vec![news]));
        }
        if let Some(mail) = self.deferred.first()
            && due.is_due_or_wake(mail.retry_at, now)
        {
            return Some(Message {
                id: mail.id.clone(),
                purpose: mail.purpose,
                recipients: mail.recipients.clone(),
                ..compose(tables, channel, mail.news.clone())
            });
        }
        self.next_reminder(tables, channel, now, due)
    }

    /// Takes over the retries of an earlier leader. It changes nothing if this manager has stored them itself.
    fn resume(&mut self, tables: &Tables, channel: &Arc<AlertChannel>, now: Timestamp) {
        let Some(failure) = &channel.failure else { return };
        let retry = &failure.retry;
        if let Some(until) = retry.paused_until {
            self.next_send = self.next_send.max(until);
        }
        if self.rejection.is_none() {
            self.rejection.clone_from(&retry.rejection);
        }
        if self.deferred.first().is_some() {
            return;
        }
        let with_record = |(id, news): &(_, _)| Some((Arc::clone(tables.problem_record(*id)?), *news));
        let news: Vec<News> = retry.records.iter().filter_map(with_record).collect();
        if !news.is_empty() {
            let message = compose(tables, channel, news.clone());
            self.deferred
                .set(&message, news, &retry.recipients, &failure.message, now);
        }
    }

    /// Returns a reminder if one is due. People are reminded of all open problems at once.
    fn next_reminder(
        &mut self,
        tables: &Tables,
        channel: &Arc<AlertChannel>,
        now: Timestamp,
        due: &mut Due,
    ) -> Option<Message> {
        let mut schedule = self.reminders.schedule(tables, channel, now);
        let at = schedule.first()?.0;
        if !due.is_due_or_wake(at, now) {
            return None;
        }
        if channel.spec.kind == ChannelKind::Webhook {
            schedule.truncate(1);
        }
        let message = compose(tables, channel, schedule.into_iter().map(|(_, news)| news).collect());
        Some(Message {
            id: format!("{}_{}", message.id, at.0),
            purpose: Purpose::Reminder,
            ..message
        })
    }
}

/// Returns whether the receiver has taken the message, even if it has refused some recipients.
fn has_arrived(result: &Result<(), SendError>) -> bool {
    match result {
        Ok(()) => true,
        Err(error) => matches!(error.scope, FailureScope::Recipients { .. }),
    }
}

/// Returns whether the message repeats a mail for the recipients that were deferred.
fn is_deferred_mail(message: &Message) -> bool {
    !message.recipients.is_empty()
}

/// Returns the pause between two messages that stays within the rate limit of the channel's provider.
fn interval(tables: &Tables, kind: ChannelKind) -> Duration {
    match kind {
        ChannelKind::Webhook => Duration::from_millis(100),
        ChannelKind::PagerDuty => Duration::from_millis(500),
        ChannelKind::Slack | ChannelKind::Teams => Duration::from_secs(1),
        ChannelKind::Discord | ChannelKind::Email => Duration::from_secs(2),
        ChannelKind::Telegram => Duration::from_secs(3),
        ChannelKind::Ntfy => Duration::from_secs(5),
        ChannelKind::Heartbeat => delay_cap(tables, ALERT_HEARTBEAT_INTERVAL),
    }
}

/// Builds one message from as much of the news as the channel takes at once.
fn compose(tables: &Tables, channel: &Arc<AlertChannel>, mut due_news: Vec<News>) -> Message {
    if matches!(channel.spec.kind, ChannelKind::PagerDuty | ChannelKind::Webhook) {
        // These receivers are programs, which get one problem per message. If a problem recurs, the end of the earlier
        // occurrence is sent before the start of the next.
        due_news.sort_by_key(|(record, _)| (record.meta.created_at, record.end.is_none()));
        due_news.truncate(1);
    } else {
        // People read the open problems first, and of those the worst.
        due_news.sort_by_key(|(record, _)| {
            (
                record.end.is_some(),
                Reverse(record.problem.severity),
                record.problem.since,
            )
        });
        due_news.truncate(MESSAGE_RECORDS_MAX);
    }
    let items = due_news
        .iter()
        .take(MESSAGE_ITEMS_MAX)
        .map(|(record, _)| item(tables, channel, record))
        .collect();
    let records = due_news.iter().map(|(record, news)| (record.id, *news)).collect();
    Message::new(tables, channel, Purpose::News, items, records)
}

fn item(tables: &Tables, channel: &AlertChannel, record: &ProblemRecord) -> Item {
    let subjects = affected(tables, channel, record);
    let problem = with_recoveries(tables, &record.problem, &subjects);
    let names = subjects.into_iter().map(|subject| subject.name).collect();
    let mut item = Item::new(&problem, record.end, names);
    if channel.spec.quotes_logs && record.end.is_none() {
        item.excerpt = excerpt::choose(tables, record).unwrap_or_default();
    }
    item
}

/// Returns the subjects of the problems that this occurrence has caused, as far as the channel may know of them.
fn affected(tables: &Tables, channel: &AlertChannel, cause: &ProblemRecord) -> Vec<ProblemSubject> {
    let mut effects = Vec::new();
    for record in tables.problem_records() {
        let ended_earlier = record.end.is_some_and(|end| end.at < cause.problem.since);
        if ended_earlier {
            continue;
        }
        if is_in_stacks(channel, &record.problem.subject)
            && causes(tables, &record.problem).any(|other| other.id == cause.id)
        {
            effects.push(&record.problem);
        }
    }
    let mut subjects = affected_subjects(tables, &cause.problem, &effects);
    subjects.retain(|subject| is_in_stacks(channel, subject));
    subjects
}
