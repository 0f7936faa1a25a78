//! Decides which channel is told of which problem, and when. docs/internals/problems.md describes the mechanism.
//!
//! There is no queue: the news that is due follows from the records, the channels and the silences in the store. The
//! shell formats and sends the messages that the [`Planner`] returns.
//!
//! *News* is the start or the end of a problem that a channel has yet to accept. A problem is *folded* for a channel
//! that also accepts its cause: the message about the cause lists it, and it gets none of its own.

mod affected;
mod due;
mod excerpt;
mod message;
mod outage;
mod passwords;
mod planner;
mod reminders;
pub(crate) mod requests;
mod retries;
#[cfg(test)]
mod tests;

pub(crate) use affected::{affected_subjects, with_recoveries};
pub(crate) use due::{causes, end_release_failures};
pub use due::{delay_cap, is_due, silenced_until, skip_unheard};
pub use excerpt::{Excerpt, LogSource};
pub(crate) use excerpt::{LOG_OF_TASK, NOT_HEALTHY_YET, SERVER_IS_BUSY, SERVER_IS_IDLE};
pub use message::{Item, Message, Purpose};
pub use outage::DescribeOutage;
pub use planner::{Due, FailureScope, Planner, SendError, Standing};
pub use requests::find_channel;
