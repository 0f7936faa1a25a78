//! Limits of channels, silences and notifications.

use std::time::Duration;

use shoal_backoff::Backoff;

/// Every change of a problem's record is checked against each channel.
pub(crate) const CHANNELS_MAX: usize = 50;

/// The encoded size of a channel, which is mostly its root certificates.
pub(crate) const CHANNEL_BYTES: usize = 64 << 10;

/// One stack's operators cannot use up the swarm's silences.
pub(crate) const SILENCES_MAX: usize = 1000;
pub(crate) const SILENCES_PER_STACK: usize = 100;

/// A forgotten silence must not hide a problem for good.
pub(crate) const SILENCE_DURATION_MAX: Duration = Duration::from_hours(30 * 24);

/// A silence's comment, or the problem that it names.
pub(crate) const SILENCE_TEXT_BYTES: usize = 500;

/// How many `caused_by` links are followed. It also ends a cycle.
pub(crate) const CAUSE_DEPTH_MAX: usize = 4;

/// How long a channel waits for more news before it sends the first.
pub(crate) const MESSAGE_GATHER: Duration = Duration::from_secs(1);

/// The problems that one message describes, and those that it covers. The rest go into the next message.
pub(crate) const MESSAGE_ITEMS_MAX: usize = 10;
pub(crate) const MESSAGE_RECORDS_MAX: usize = 1000;

/// A headline must fit in a mail's subject and in PagerDuty's summary.
pub(crate) const MESSAGE_TITLE_BYTES: usize = 200;

/// The pauses after failed deliveries.
pub(crate) const DELIVERY_BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(2),
    longest: Duration::from_secs(300),
};

/// The longest pause that a receiver can ask for.
pub(crate) const DELIVERY_RETRY_AFTER_MAX: Duration = Duration::from_hours(1);

/// How often a result is sent to the leader until it is stored.
pub(crate) const DELIVERY_REPORT_RETRY: Duration = Duration::from_secs(5);

/// Healthchecks.io allows five requests a minute.
pub(crate) const ALERT_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

/// How long a manager waits before it announces a lost quorum. The minimum is longer than an election.
pub(crate) const OUTAGE_DELAY: Duration = Duration::from_secs(60);
pub(crate) const OUTAGE_DELAY_MIN: Duration = Duration::from_secs(5);

/// Keeps managers that cannot reach each other within a receiver's rate limit.
pub(crate) const OUTAGE_STAGGER: Duration = Duration::from_secs(1);
