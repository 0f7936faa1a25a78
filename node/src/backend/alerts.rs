//! API backend for problems, channels and silences.

use std::time::Duration;

use shoal_api::types::{self, Channel, ChannelRequest, ProblemList, Silence};
use shoal_api::{AlertBackend, ApiError, Caller, ErrorKind};
use shoal_boxed_async::boxed_async;
use shoal_manager::limits::LEADER_WAIT;
use shoal_manager::{alerts, problems};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AlertChannelSpec, AlertRequest, ChannelKind, ControlRequest, ErrorCode, ProblemView, Sensitive, SilenceScope,
    Timestamp,
};

use super::control::ControlClient;
use crate::convert;
use crate::swarm::{SwarmHandle, now};

pub(super) struct Alerts {
    pub(super) swarm: SwarmHandle,
}

/// Asks the leader. Returns `None` if there is none, and at once if that has lasted for longer than an election.
async fn from_leader(control: &ControlClient, since: Option<Timestamp>) -> Result<Option<Vec<ProblemView>>, ApiError> {
    let manager = control.manager();
    if manager
        .leaderless_since()
        .is_some_and(|lost| now().since(lost) >= LEADER_WAIT)
    {
        return Ok(None);
    }
    // An older leader cannot decode the request, which would look like a lost quorum. The other managers may be older.
    let status = manager.local_status();
    if !status.is_leader
        && let Some(leader) = status.members.iter().find(|member| member.is_leader)
        && let Some(node) = manager.known_node(leader.member.node).await
        && node.description.format_version < FormatVersion::V14
    {
        let text = format!(
            "the leader is too old to list problems: upgrade {}",
            node.description.hostname
        );
        return Err(ApiError::new(ErrorKind::NotImplemented, text));
    }
    match control.problems(since).await {
        Err(error) if error.code == Some(ErrorCode::NoLeader) => Ok(None),
        result => result.map(Some),
    }
}

fn change(request: AlertRequest) -> ControlRequest {
    ControlRequest::Alert {
        request: Box::new(request),
    }
}

#[boxed_async]
impl AlertBackend for Alerts {
    async fn problems(&self, since: Option<types::Timestamp>, with_summary: bool) -> Result<ProblemList, ApiError> {
        let control = self.swarm.control()?;
        let caller = Caller::current();
        let since = since.map(|since| Timestamp(since.0.unix_timestamp().saturating_mul(1_000_000_000)));
        let Some(views) = from_leader(&control, since).await? else {
            let tables = control.tables().await?;
            let lost = control.manager().leaderless_since().unwrap_or_else(now);
            let mut views = vec![ProblemView {
                problem: problems::without_leader(&tables, control.manager().node(), lost),
                state: Default::default(),
                end: None,
                affected: Vec::new(),
                silenced_until: None,
            }];
            views.extend(problems::stored_views(&tables, Some(&caller.rights), since, now()));
            return Ok(ProblemList {
                problems: views.into_iter().map(convert::problem).collect(),
                summary: None,
            });
        };
        let mut list = ProblemList {
            problems: views.into_iter().map(convert::problem).collect(),
            summary: None,
        };
        if with_summary {
            let mut summary = convert::swarm_summary(&control.nodes().await?, &control.services().await?);
            if caller.is_admin() {
                summary.channels = Some(control.tables().await?.alert_channels().count());
            }
            list.summary = Some(summary);
        }
        Ok(list)
    }

    async fn channels(&self) -> Result<Vec<Channel>, ApiError> {
        let (channels, _) = self.swarm.control()?.alerts(ControlRequest::ListAlerts).await?;
        Ok(channels.into_iter().map(convert::channel).collect())
    }

    async fn add_channel(&self, request: ChannelRequest) -> Result<Channel, ApiError> {
        let control = self.swarm.control()?;
        let has_password = !request.password.is_empty();
        let spec = AlertChannelSpec {
            name: request.name,
            url: Sensitive(request.url),
            secret: Sensitive(request.password),
            ca_pem: request.ca,
            stacks: request.stacks,
            severity: request.severity,
            releases: request.releases,
            ..AlertChannelSpec::default()
        };
        let spec = alerts::parse_channel(spec, request.kind).map_err(ApiError::invalid_parameter)?;
        let is_generated = spec.kind == ChannelKind::Webhook && !has_password;
        let signing_secret = if is_generated {
            spec.secret.0.clone()
        } else {
            String::new()
        };
        let (mut channels, _) = control.alerts(change(AlertRequest::AddChannel(spec))).await?;
        let added = channels
            .pop()
            .ok_or_else(|| ApiError::system("the leader returned no channel"))?;
        // Not before the leader has checked the name, which could be a misplaced URL.
        Caller::note(|entry| entry.object.clone_from(&added.spec.name));
        Ok(Channel {
            signing_secret,
            ..convert::channel(added)
        })
    }

    async fn remove_channel(&self, name: &str) -> Result<(), ApiError> {
        self.swarm
            .control()?
            .alerts(change(AlertRequest::RemoveChannel { name: name.to_owned() }))
            .await
            .map(drop)
    }

    async fn test_channel(&self, name: &str) -> Result<(), ApiError> {
        if !self.channels().await?.iter().any(|channel| channel.name == name) {
            return Err(ApiError::not_found(format!("channel {name} not found")));
        }
        alerts::test(self.swarm.control()?.manager(), name)
            .await
            .map_err(ApiError::conflict)
    }

    async fn silences(&self) -> Result<Vec<Silence>, ApiError> {
        let control = self.swarm.control()?;
        let (_, silences) = control.alerts(ControlRequest::ListAlerts).await?;
        let tables = control.tables().await?;
        Ok(silences
            .into_iter()
            .map(|silence| convert::silence(silence, &tables))
            .collect())
    }

    async fn add_silence(&self, request: Silence) -> Result<Silence, ApiError> {
        let Silence {
            problem,
            stack,
            service,
            node,
            comment,
            duration,
            ..
        } = request;
        let given = [
            ("problem", &problem),
            ("stack", &stack),
            ("service", &service),
            ("node", &node),
        ];
        let terms = given
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(key, value)| format!(" {key}={value}"));
        let duration = Duration::from_nanos(duration);
        Caller::note(|entry| entry.detail = format!("for={duration:?}{}", terms.collect::<String>()));
        let control = self.swarm.control()?;
        let scope = SilenceScope {
            problem,
            stack,
            service,
            node,
        };
        let (_, mut silences) = control
            .alerts(change(AlertRequest::AddSilence {
                scope,
                duration,
                comment,
            }))
            .await?;
        let added = silences
            .pop()
            .ok_or_else(|| ApiError::system("the leader returned no silence"))?;
        Caller::note(|entry| entry.object = added.id.to_string());
        Ok(convert::silence(added, &control.tables().await?))
    }

    async fn remove_silence(&self, id: &str) -> Result<(), ApiError> {
        self.swarm
            .control()?
            .alerts(change(AlertRequest::RemoveSilence {
                reference: id.to_owned(),
            }))
            .await
            .map(drop)
    }
}
