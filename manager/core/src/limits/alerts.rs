//! Limits of channels, silences and notifications.

use std::time::Duration;

use shoal_backoff::Backoff;

/// The maximum notification channels. Every change of a problem's record is checked against each of them.
pub(crate) const CHANNELS_MAX: usize = 50;

/// The maximum encoded size of a channel, which is mostly its root certificates.
pub(crate) const CHANNEL_BYTES: usize = 64 << 10;

/// The maximum silences in the swarm.
pub(crate) const SILENCES_MAX: usize = 1000;
/// The maximum silences of one stack, so that its operators cannot use up the swarm's.
pub(crate) const SILENCES_PER_STACK: usize = 100;

/// The longest silence, so that a forgotten one does not hide a problem for good.
pub(crate) const SILENCE_DURATION_MAX: Duration = Duration::from_hours(30 * 24);

/// The maximum size of a silence's comment, and of the name of the problem that it silences.
pub(crate) const SILENCE_TEXT_BYTES: usize = 500;

/// How many `caused_by` links are followed from a problem to its root cause. The limit also ends a cycle.
pub(crate) const CAUSE_DEPTH_MAX: usize = 4;

/// How long a channel waits for further changes of problems, so that one message covers them all.
pub(crate) const MESSAGE_GATHER: Duration = Duration::from_secs(1);

/// The maximum problems that one message describes.
pub(crate) const MESSAGE_ITEMS_MAX: usize = 10;
/// The maximum records of problems that one message covers. The rest go into the next message.
pub(crate) const MESSAGE_RECORDS_MAX: usize = 1000;

/// The maximum size of a message's title. It must fit in a mail's subject and in PagerDuty's summary.
pub(crate) const MESSAGE_TITLE_BYTES: usize = 200;

/// The pauses after failed deliveries.
pub(crate) const DELIVERY_BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(2),
    longest: Duration::from_secs(300),
};

/// How long a refused end of a problem, or a mail to a deferred recipient, is retried. After that it is of no use.
pub(crate) const DELIVERY_GIVE_UP: Duration = Duration::from_hours(24);

/// The pause before a reminder is sent again after an error that need not concern it.
pub(crate) const REMINDER_RETRY: Duration = Duration::from_mins(1);

/// The pause before a mail is sent again to its deferred recipients. Greylisting usually lasts this long.
pub(crate) const DEFERRED_MAIL_INTERVAL: Duration = Duration::from_mins(5);
/// Once this many mails of a channel wait for that, further news joins one with the same recipients, so that a full
/// mailbox causes few requests.
pub(crate) const DEFERRED_MAILS_APART: usize = 20;
/// The maximum waiting mails, including those for other recipients.
pub(crate) const DEFERRED_MAILS_MAX: usize = 100;

/// The shortest interval between reminders, which keeps them within the receivers' rate limits.
pub(crate) const REMINDER_INTERVAL_MIN: Duration = Duration::from_mins(1);

/// How much of the swarm's name a message shows. It must leave room for the title in a subject.
pub(crate) const SWARM_NAME_BYTES: usize = 64;

/// The longest pause that a receiver can ask for.
pub(crate) const DELIVERY_RETRY_AFTER_MAX: Duration = Duration::from_hours(1);

/// The interval at which the result of a delivery is sent to the leader again, until it is stored.
pub(crate) const DELIVERY_REPORT_RETRY: Duration = Duration::from_secs(5);

/// The interval between heartbeats to a monitoring service. Healthchecks.io allows five requests a minute.
pub(crate) const ALERT_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

/// How long a manager waits before it announces a lost quorum. The swarm's alert delay can shorten it.
pub(crate) const OUTAGE_DELAY: Duration = Duration::from_secs(60);
/// The shortest such wait. It is longer than an election.
pub(crate) const OUTAGE_DELAY_MIN: Duration = Duration::from_secs(5);

/// The time between the managers' announcements of a lost quorum. Managers that cannot reach each other all announce
/// it, and must together stay within the receiver's rate limit.
pub(crate) const OUTAGE_STAGGER: Duration = Duration::from_secs(1);

/// The log lines that a message quotes. An error is often followed by the access log's line for its request.
pub(crate) const EXCERPT_LINES: usize = 5;

/// The innermost frames that are quoted of a trace of Java or Node.js. They leave room for its error and its request.
pub(crate) const EXCERPT_FRAMES: usize = 3;

/// The log lines among which those are chosen. Probes and health checks add a few lines a second during a release,
/// and one traceback can have 50.
pub(crate) const EXCERPT_LINES_READ: u64 = 200;

/// Error lines of this many bytes are quoted at most twice if only their digits differ. In a shorter one, those may be all that
/// it says.
pub(crate) const EXCERPT_LONG_LINE: usize = 80;

/// The length of each quoted line. An error of nginx names its upstream server near the end.
pub(crate) const EXCERPT_LINE_BYTES: usize = 360;

/// A failure or a log line that precedes a problem by more than this has nothing to do with it.
pub(crate) const EXCERPT_LEAD: Duration = Duration::from_mins(5);

/// How long a restarted database must have run without an error for the first one to date the damage.
pub(crate) const DAMAGE_CLEAN_LOG: Duration = Duration::from_hours(1);
