//! The backend trait for problems, and for the channels and silences of their notifications.

use shoal_boxed_async::boxed_async;

use crate::ApiError;
use crate::types::{Channel, ChannelRequest, ProblemList, Silence, Timestamp};

/// Lists the swarm's problems. Manages the channels to which they are announced, and the silences that suppress those
/// announcements.
#[boxed_async]
pub trait AlertBackend: Send + Sync {
    /// Returns the current problems and, with `since`, those that have ended since then. This also works without a
    /// leader, but then returns no summary.
    async fn problems(&self, since: Option<Timestamp>, with_summary: bool) -> Result<ProblemList, ApiError>;
    async fn channels(&self) -> Result<Vec<Channel>, ApiError>;
    async fn add_channel(&self, request: ChannelRequest) -> Result<Channel, ApiError>;
    async fn remove_channel(&self, name: &str) -> Result<(), ApiError>;
    /// Sends a message, and fails with the receiver's answer unless it is accepted.
    async fn test_channel(&self, name: &str) -> Result<(), ApiError>;
    async fn silences(&self) -> Result<Vec<Silence>, ApiError>;
    async fn add_silence(&self, request: Silence) -> Result<Silence, ApiError>;
    async fn remove_silence(&self, id: &str) -> Result<(), ApiError>;
}
