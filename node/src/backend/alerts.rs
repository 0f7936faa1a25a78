//! API backend for the swarm's problems, the *channels* that receive notifications of them, and the *silences* that
//! suppress those notifications for a time.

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

/// Asks the leader for the problems. Returns `None` if there is no leader, and does not wait for one if the swarm has
/// had none for longer than an election takes.
async fn from_leader(control: &ControlClient, since: Option<Timestamp>) -> Result<Option<Vec<ProblemView>>, ApiError> {
    let manager = control.manager();
    if manager
        .leaderless_since()
        .is_some_and(|lost| now().since(lost) >= LEADER_WAIT)
    {
        return Ok(None);
    }
    // A leader before version 14 cannot decode the request, which would look like a lost quorum. Only the leader's
    // version matters, because the other managers never see the request.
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

/// Lists the problem that the swarm has no leader, and the problems in this manager's own copy of the state.
async fn without_leader(
    control: &ControlClient,
    caller: &Caller,
    since: Option<Timestamp>,
) -> Result<ProblemList, ApiError> {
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
    Ok(ProblemList {
        problems: views.into_iter().map(convert::problem).collect(),
        summary: None,
    })
}

/// Describes a new silence for the audit log, such as `for=3600s stack=shop`.
fn audit_detail(scope: &SilenceScope, duration: Duration) -> String {
    let terms = [
        ("problem", &scope.problem),
        ("stack", &scope.stack),
        ("service", &scope.service),
        ("node", &scope.node),
    ];
    let mut detail = format!("for={duration:?}");
    for (key, value) in terms {
        if !value.is_empty() {
            detail.push_str(&format!(" {key}={value}"));
        }
    }
    detail
}

/// Wraps a change of channels or silences in a control request.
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
            return without_leader(&control, &caller, since).await;
        };
        let mut list = ProblemList {
            problems: views.into_iter().map(convert::problem).collect(),
            summary: None,
        };
        if with_summary {
            let mut summary = convert::swarm_summary(&control.nodes().await?, &control.services().await?);
            let tables = control.tables().await?;
            summary.drill = tables.is_drill();
            summary.paused = tables.is_paused();
            if caller.is_admin() {
                summary.channels = Some(tables.alert_channels().count());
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
            reminder_interval: request.reminder_interval.map(Duration::from_nanos),
            quotes_logs: request.logs,
            ..AlertChannelSpec::default()
        };
        let spec = alerts::parse_channel(spec, request.kind).map_err(ApiError::invalid_parameter)?;
        // A webhook without a password has got a generated signing secret, which the response must show to the user.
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
        // The name enters the audit log only after the leader has checked it, because it could be a misplaced secret
        // URL.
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
        let scope = SilenceScope {
            problem: request.problem,
            stack: request.stack,
            service: request.service,
            node: request.node,
        };
        let duration = Duration::from_nanos(request.duration);
        Caller::note(|entry| entry.detail = audit_detail(&scope, duration));
        let control = self.swarm.control()?;
        let add = AlertRequest::AddSilence {
            scope,
            duration,
            comment: request.comment,
        };
        let (_, mut silences) = control.alerts(change(add)).await?;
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
