//! A swarm with one problem, and channels and silences that are not kept.

use shoal_api::types::{Channel, ChannelRequest, Problem, ProblemList, Silence, SwarmSummary, Timestamp};
use shoal_api::{AlertBackend, ApiError};
use shoal_boxed_async::boxed_async;
use shoal_syntax::problem::Rule;

use super::{Fake, no_such};

#[boxed_async]
impl AlertBackend for Fake {
    async fn problems(&self, since: Option<Timestamp>, with_summary: bool) -> Result<ProblemList, ApiError> {
        self.record(format!("problems({since:?}, {with_summary})"));
        let problem = Problem {
            id: "node_down:n1".into(),
            rule: Rule::NodeDown,
            ..Problem::default()
        };
        Ok(ProblemList {
            problems: vec![problem],
            summary: with_summary.then(SwarmSummary::default),
        })
    }

    async fn channels(&self) -> Result<Vec<Channel>, ApiError> {
        self.record("channels()".into());
        Ok(vec![Channel {
            name: "ops".into(),
            ..Channel::default()
        }])
    }

    async fn add_channel(&self, request: ChannelRequest) -> Result<Channel, ApiError> {
        let ChannelRequest {
            name,
            url,
            kind,
            password,
            ca,
            stacks,
            severity,
            releases,
            reminder_interval,
            logs,
        } = request;
        self.record(format!("add_channel({name}, {url}, {kind:?}, {password}, {ca})"));
        Ok(Channel {
            name,
            stacks,
            severity,
            releases,
            reminder_interval,
            logs,
            ..Channel::default()
        })
    }

    async fn remove_channel(&self, name: &str) -> Result<(), ApiError> {
        self.record(format!("remove_channel({name})"));
        Ok(())
    }

    async fn test_channel(&self, name: &str) -> Result<(), ApiError> {
        self.record(format!("test_channel({name})"));
        Ok(())
    }

    async fn silences(&self) -> Result<Vec<Silence>, ApiError> {
        self.record("silences()".into());
        Ok(Vec::new())
    }

    async fn add_silence(&self, request: Silence) -> Result<Silence, ApiError> {
        self.record(format!("add_silence({})", request.duration));
        Ok(Silence {
            id: "silence1".into(),
            duration: 0,
            ..request
        })
    }

    async fn remove_silence(&self, id: &str) -> Result<(), ApiError> {
        self.record(format!("remove_silence({id})"));
        Err(no_such("silence", id))
    }
}
