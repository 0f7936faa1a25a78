//! Turns the news that is due into messages, and paces each channel on its own.
//!
//! A channel has one message in flight, and gets no other news until the result is stored. Delivery is at least once: a
//! message is repeated only if its sender fails between the receiver's answer and the commit.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{
    AlertChannel, AlertChannelId, AlertRequest, Announced, ChannelKind, NodeId, ProblemRecord, SubjectKind, Timestamp,
};

use super::due::{causes, delay_cap, is_in_stacks, news};
use super::message::{Item, Message, Purpose};
use super::outage::{DescribeOutage, Outage, speaks_at};
use crate::limits::{
    ALERT_HEARTBEAT_INTERVAL, DELIVERY_BACKOFF, DELIVERY_REPORT_RETRY, DELIVERY_RETRY_AFTER_MAX, MESSAGE_GATHER,
    MESSAGE_ITEMS_MAX, MESSAGE_RECORDS_MAX,
};
use crate::store::Tables;

/// A manager's place in the Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// It leads, and a quorum has confirmed that just before the tables were read.
    Leader,
    /// Another manager leads.
    Follower,
    /// It knows of no leader, and is connected to these other managers.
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
    fn has_come(&mut self, at: Timestamp, now: Timestamp) -> bool {
        if at > now {
            self.wake = Some(self.wake.map_or(at, |wake| wake.min(at)));
        }
        at <= now
    }

    fn report(&mut self, report: AlertRequest, at: &mut Timestamp, now: Timestamp) {
        if *at <= now {
            self.reports.push(report);
            *at = now + DELIVERY_REPORT_RETRY;
        }
        self.has_come(*at, now);
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SendError {
    /// It contains neither the URL nor the secret.
    pub message: String,
    /// The pause that the receiver asked for.
    pub retry_after: Option<Duration>,
}

impl From<String> for SendError {
    fn from(message: String) -> Self {
        Self {
            message,
            retry_after: None,
        }
    }
}

#[derive(Debug, Default)]
struct Pace {
    is_sending: bool,
    next_send: Timestamp,
    failures: u32,
    /// Since when there has been news.
    due_since: Option<Timestamp>,
    /// The last result, until it is stored.
    report: Option<AlertRequest>,
    next_report: Timestamp,
}

/// One manager's notifications.
#[derive(Debug)]
pub struct Planner {
    own: NodeId,
    describe: DescribeOutage,
    channels: BTreeMap<AlertChannelId, Pace>,
    leaderless_since: Option<Timestamp>,
    /// Set from when this manager announces an outage until a leader has stored it.
    outage: Option<Outage>,
    next_outage_report: Timestamp,
}

impl Planner {
    /// `describe` is `problems::without_leader`. An outage is taken over from the planner of this node's previous manager,
    /// which `--force-new-cluster` replaces.
    #[must_use]
    pub fn new(own: NodeId, describe: DescribeOutage, previous: Option<Self>) -> Self {
        let outage = previous
            .filter(|previous| previous.own == own)
            .and_then(|previous| previous.outage);
        Self {
            own,
            describe,
            channels: BTreeMap::new(),
            leaderless_since: None,
            outage,
            next_outage_report: Timestamp(0),
        }
    }

    pub fn plan(&mut self, tables: &Tables, standing: &Standing, now: Timestamp) -> Due {
        let mut due = Due::default();
        self.channels.retain(|id, _| tables.alert_channel(*id).is_some());
        if tables.alert_channels().next().is_none() {
            self.leaderless_since = None;
            self.outage = None;
            return due;
        }
        let is_speaking = self.follow_outage(tables, standing, now, &mut due);
        if is_speaking || *standing == Standing::Leader {
            tables
                .silences()
                .for_each(|silence| _ = due.has_come(silence.until, now));
        }
        for channel in tables.alert_channels() {
            let pace = self.channels.entry(channel.id).or_default();
            let message = match standing {
                Standing::Leader => pace.lead(tables, channel, now, &mut due),
                Standing::Follower => {
                    // The new leader's results are more recent than this one's failure.
                    pace.report
                        .take_if(|report| matches!(report, AlertRequest::DeliveryFailed { .. }));
                    pace.due_since = None;
                    pace.is_reported(now, &mut due);
                    None
                }
                Standing::Leaderless(_) if is_speaking && pace.is_ready(now, &mut due) => self
                    .outage
                    .as_ref()
                    .and_then(|outage| outage.message(tables, channel, now)),
                Standing::Leaderless(_) => None,
            };
            if let Some(message) = message {
                pace.is_sending = true;
                pace.next_send = now + interval(tables, channel.spec.kind);
                due.messages.push(message);
            }
        }
        due
    }

    /// Returns whether this manager is the one to announce that there is no leader.
    fn follow_outage(&mut self, tables: &Tables, standing: &Standing, now: Timestamp, due: &mut Due) -> bool {
        let Standing::Leaderless(reachable) = standing else {
            self.leaderless_since = None;
            // A message in flight may still add its channel to the notified ones.
            if let Some(outage) = &self.outage
                && !self.channels.values().any(|pace| pace.is_sending && pace.failures == 0)
            {
                due.report(outage.report(), &mut self.next_outage_report, now);
            }
            return false;
        };
        let since = *self.leaderless_since.get_or_insert(now);
        let is_speaking = speaks_at(tables, self.own, reachable, since).is_some_and(|at| due.has_come(at, now));
        if is_speaking && self.outage.is_none() {
            self.outage = Some(Outage::new(self.own, (self.describe)(tables, self.own, since)));
        }
        is_speaking
    }

    /// Notes the result of sending a message.
    pub fn sent(&mut self, message: Message, result: Result<(), SendError>, now: Timestamp) {
        let channel = message.channel.id;
        let Some(pace) = self.channels.get_mut(&channel) else {
            return;
        };
        pace.is_sending = false;
        let report = match result {
            Ok(()) => {
                pace.failures = 0;
                AlertRequest::Delivered {
                    channel,
                    records: message.records,
                }
            }
            Err(SendError {
                message: error,
                retry_after,
            }) => {
                // An outside service would take a long pause of the heartbeat for the loss of the swarm.
                let backoff = if message.purpose == Purpose::Heartbeat {
                    DELIVERY_BACKOFF.first
                } else {
                    DELIVERY_BACKOFF.delay(pace.failures)
                };
                let asked = retry_after.unwrap_or_default().min(DELIVERY_RETRY_AFTER_MAX);
                pace.next_send = pace.next_send.max(now + backoff.max(asked));
                pace.failures = pace.failures.saturating_add(1);
                AlertRequest::DeliveryFailed {
                    channel,
                    message: error,
                }
            }
        };
        if message.purpose != Purpose::Outage {
            pace.report = Some(report);
            pace.next_report = now;
        } else if let (Some(outage), 0) = (&mut self.outage, pace.failures) {
            outage.told.push(channel);
        }
    }

    /// Notes that the leader has committed a report. The tables of the next plan must have been read after this.
    pub fn stored(&mut self, report: &AlertRequest) {
        self.outage.take_if(|outage| outage.report() == *report);
        for pace in self.channels.values_mut() {
            pace.report.take_if(|waiting| waiting == report);
        }
    }
}

impl Pace {
    fn is_ready(&self, now: Timestamp, due: &mut Due) -> bool {
        !self.is_sending && due.has_come(self.next_send, now)
    }

    fn is_reported(&mut self, now: Timestamp, due: &mut Due) -> bool {
        let Some(report) = &self.report else { return true };
        due.report(report.clone(), &mut self.next_report, now);
        false
    }

    /// Returns the leader's next message for the channel.
    fn lead(&mut self, tables: &Tables, channel: &Arc<AlertChannel>, now: Timestamp, due: &mut Due) -> Option<Message> {
        if !self.is_reported(now, due) || !self.is_ready(now, due) {
            return None;
        }
        if channel.spec.kind == ChannelKind::Heartbeat {
            let is_own = !channel.spec.url.0.is_empty();
            return is_own.then(|| Message::new(tables, channel, Purpose::Heartbeat, Vec::new(), Vec::new()));
        }
        let with_news = |record: &'_ Arc<ProblemRecord>| Some((record.clone(), news(tables, channel, record, now)?));
        let all: Vec<_> = tables.problem_records().filter_map(with_news).collect();
        if all.is_empty() {
            self.due_since = None;
            return None;
        }
        let since = *self.due_since.get_or_insert(now);
        due.has_come(since + MESSAGE_GATHER, now)
            .then(|| compose(tables, channel, all))
    }
}

/// Returns the time between two messages that keeps within the rate limit of the service.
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

fn compose(tables: &Tables, channel: &Arc<AlertChannel>, mut all: Vec<(Arc<ProblemRecord>, Announced)>) -> Message {
    if matches!(channel.spec.kind, ChannelKind::PagerDuty | ChannelKind::Webhook) {
        // A program gets each problem on its own, and one occurrence's end before the next one's start.
        all.sort_by_key(|(record, _)| (record.meta.created_at, record.end.is_none()));
        all.truncate(1);
    } else {
        all.sort_by_key(|(it, _)| (it.end.is_some(), Reverse(it.problem.severity), it.problem.since));
        all.truncate(MESSAGE_RECORDS_MAX);
    }
    let item = |record: &ProblemRecord| Item::new(&record.problem, record.end, affected(tables, channel, record));
    let items = all
        .iter()
        .take(MESSAGE_ITEMS_MAX)
        .map(|(record, _)| item(record))
        .collect();
    let records = all.iter().map(|(record, news)| (record.id, *news)).collect();
    Message::new(tables, channel, Purpose::News, items, records)
}

/// Returns the subjects of the problems that this occurrence has caused, as far as the channel may know of them.
fn affected(tables: &Tables, channel: &AlertChannel, cause: &ProblemRecord) -> Vec<String> {
    let caused = tables.problem_records().filter(|record| {
        record.end.is_none_or(|end| end.at >= cause.problem.since)
            && record.problem.subject != cause.problem.subject
            && record.problem.subject.kind != SubjectKind::Swarm
            && is_in_stacks(channel, &record.problem)
            && causes(tables, &record.problem).any(|it| it.id == cause.id)
    });
    caused
        .map(|record| record.problem.subject.name.clone())
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
}
