//! Validates and applies the requests for channels and silences. No reply or error contains a URL or a secret.
//!
//! A *channel* is a destination for alerts, and a *silence* suppresses the alerts in its scope for a time. A
//! *heartbeat* channel gets no alerts: it pings an external monitor, which notices if the whole swarm is lost.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::codec;
use shoal_proto::model::{
    AlertChannel, AlertChannelId, AlertChannelSpec, AlertRequest, Announced, ChannelKind, ControlError,
    ControlErrorKind, ControlReply, DeliveryFailure, DeliveryRetry, Meta, ProblemId, Rule, Severity, Silence,
    SilenceScope, Timestamp,
};

use super::message::one_line;
use super::outage;
use crate::ObjectKey;
use crate::limits::{
    CHANNEL_BYTES, CHANNELS_MAX, REMINDER_INTERVAL_MIN, SILENCE_DURATION_MAX, SILENCE_TEXT_BYTES, SILENCES_MAX,
    SILENCES_PER_STACK,
};
use crate::lookup::{by_prefix, find_node, find_service};
use crate::names::{check_name, truncate_middle};
use crate::random::Random;
use crate::store::{PendingState, Tables};

/// The punctuation that the name of a channel or a stack may contain.
const NAME_PUNCTUATION: &str = "-_.";

/// Lists the channels by name, and the silences in effect by their end.
pub(crate) fn list(tables: &Tables, now: Timestamp) -> ControlReply {
    let mut channels: Vec<_> = tables.alert_channels().map(|channel| redacted(channel)).collect();
    channels.sort_by(|one, other| one.spec.name.cmp(&other.spec.name));
    let mut silences: Vec<_> = tables
        .silences()
        .filter(|silence| silence.until > now)
        .map(|silence| Silence::clone(silence))
        .collect();
    silences.sort_by_key(|silence| silence.until);
    ControlReply::Alerts { channels, silences }
}

pub(crate) fn find_silence<'a>(tables: &'a Tables, reference: &str) -> Result<&'a Arc<Silence>, ControlError> {
    by_prefix(
        "silence",
        reference,
        tables.silences().map(|silence| (silence.id.to_string(), silence)),
    )
}

/// Applies a request. The reply to a user's request lists the channel or silence that was added or removed.
pub(crate) fn apply(
    pending: &mut PendingState,
    random: &mut Random,
    request: AlertRequest,
) -> Result<ControlReply, ControlError> {
    let now = pending.now();
    let meta = Meta {
        created_at: now,
        ..Meta::default()
    };
    let mut channels = Vec::new();
    let mut silences = Vec::new();
    match request {
        AlertRequest::AddChannel(spec) => {
            check_channel(pending.tables(), &spec)?;
            let channel = AlertChannel {
                id: random.id(),
                meta,
                spec,
                failure: None,
            };
            channels.push(redacted(&channel));
            pending.put(channel);
        }
        AlertRequest::RemoveChannel { name } => {
            let channel = redacted(find_channel(pending.tables(), &name)?);
            pending.remove(ObjectKey::AlertChannel(channel.id));
            channels.push(channel);
        }
        AlertRequest::AddSilence {
            scope,
            duration,
            comment,
        } => {
            let scope = resolve_scope(pending.tables(), scope)?;
            check_silence(pending, &scope, duration, &comment)?;
            remove_expired_silences(pending);
            let author = pending
                .author
                .as_ref()
                .map(|author| author.name.clone())
                .unwrap_or_default();
            let silence = Silence {
                id: random.id(),
                meta,
                scope,
                until: now + duration,
                author,
                comment,
            };
            silences.push(silence.clone());
            pending.put(silence);
        }
        AlertRequest::RemoveSilence { reference } => {
            let silence = Silence::clone(find_silence(pending.tables(), &reference)?);
            pending.remove(ObjectKey::Silence(silence.id));
            silences.push(silence);
        }
        // The remaining requests come from the daemon that sends the alerts.
        AlertRequest::Delivered { channel, records } => {
            pending.change(channel, |channel| channel.failure = None);
            mark_announced(pending, channel, records);
            return Ok(ControlReply::Done);
        }
        AlertRequest::DeliveryFailed {
            channel,
            message,
            settled,
            mut retry,
        } => {
            retry.rejection = retry.rejection.as_deref().map(one_line);
            mark_announced(pending, channel, settled);
            pending.change(channel, |channel| {
                let since = channel.failure.as_ref().map_or(now, |failure| failure.since);
                channel.failure = Some(DeliveryFailure {
                    since,
                    message: one_line(&message),
                    retry,
                });
            });
            return Ok(ControlReply::Done);
        }
        AlertRequest::RecordOutage { id, problem, channels } => {
            outage::record(pending, id, problem, &channels);
            return Ok(ControlReply::Done);
        }
    }
    Ok(ControlReply::Alerts { channels, silences })
}

fn mark_announced(pending: &mut PendingState, channel: AlertChannelId, records: Vec<(ProblemId, Announced)>) {
    for (id, delivered) in records {
        pending.change(id, |record| {
            // What a channel has been told only advances, even if reports arrive out of order.
            let announced = record.announced.entry(channel).or_insert(delivered);
            *announced = delivered.max(*announced);
        });
    }
}

fn remove_expired_silences(pending: &mut PendingState) {
    let now = pending.now();
    let expired = pending.tables().silences().filter(|silence| silence.until <= now);
    for id in expired.map(|silence| silence.id).collect::<Vec<_>>() {
        pending.remove(ObjectKey::Silence(id));
    }
}

/// Clears the URLs of the heartbeat channels in a swarm that was restored from a backup. Its heartbeats would otherwise
/// hide the loss of the original swarm from the monitor.
///
/// The channels are marked as failing until they are replaced, so that the user notices after a real recovery that no
/// heartbeat is sent.
pub(crate) fn stop_heartbeats(pending: &mut PendingState) {
    let since = pending.now();
    let heartbeats = pending
        .tables()
        .alert_channels()
        .filter(|channel| channel.spec.kind == ChannelKind::Heartbeat);
    for channel in heartbeats.map(|channel| redacted(channel)).collect::<Vec<_>>() {
        let message = "this swarm was restored from a backup, and does not send the original's heartbeat: if the \
                       original is gone, remove the channel and add it again"
            .to_owned();
        pending.put(AlertChannel {
            failure: Some(DeliveryFailure {
                since,
                message,
                retry: DeliveryRetry::default(),
            }),
            ..channel
        });
    }
}

/// Finds a channel by its exact name.
///
/// # Errors
/// Fails if no channel has the name.
pub fn find_channel<'a>(tables: &'a Tables, name: &str) -> Result<&'a Arc<AlertChannel>, ControlError> {
    check_channel_name(name)?;
    let unknown = || ControlError::new(ControlErrorKind::NotFound, format!("channel {name} not found"));
    tables
        .alert_channels()
        .find(|channel| channel.spec.name == name)
        .ok_or_else(unknown)
}

fn redacted(channel: &AlertChannel) -> AlertChannel {
    let mut channel = channel.clone();
    channel.spec.url.0.clear();
    channel.spec.secret.0.clear();
    channel
}

fn invalid(text: String) -> ControlError {
    ControlError::new(ControlErrorKind::Invalid, truncate_middle(text))
}

fn check_channel_name(name: &str) -> Result<(), ControlError> {
    if name.contains("://") {
        return Err(invalid(
            "invalid channel name: it is a URL; give the name first".to_owned(),
        ));
    }
    check_name("channel", name, NAME_PUNCTUATION)
}

fn check_channel(tables: &Tables, spec: &AlertChannelSpec) -> Result<(), ControlError> {
    check_channel_name(&spec.name)?;
    for stack in &spec.stacks {
        check_name("stack", stack, NAME_PUNCTUATION)?;
    }
    if find_channel(tables, &spec.name).is_ok() {
        let text = format!(
            "channel {} already exists: remove it first, or choose another name",
            spec.name
        );
        return Err(ControlError::new(ControlErrorKind::Conflict, text));
    }
    let has_filters =
        spec.releases || spec.quotes_logs || !spec.stacks.is_empty() || spec.severity != Severity::default();
    let problem = if tables.alert_channels().count() >= CHANNELS_MAX {
        format!("a swarm can have at most {CHANNELS_MAX} channels: remove one")
    } else if !codec::encode(spec).is_ok_and(|bytes| bytes.len() <= CHANNEL_BYTES) {
        format!("a channel can take at most {CHANNEL_BYTES} bytes: give only the root certificates that it needs")
    } else if spec.kind == ChannelKind::Heartbeat && has_filters {
        "a heartbeat gets no messages: leave out its stacks, severity, releases and logs".to_owned()
    } else if spec.kind == ChannelKind::PagerDuty && spec.releases {
        "each release would open an incident in PagerDuty: send releases to another channel".to_owned()
    } else if spec.reminder_interval.is_some() && matches!(spec.kind, ChannelKind::Heartbeat | ChannelKind::PagerDuty) {
        format!(
            "a {} channel takes no reminders: set them up in the receiving service",
            spec.kind
        )
    } else if let Some(interval) = spec.reminder_interval
        && interval < REMINDER_INTERVAL_MIN
    {
        format!("invalid interval of reminders {interval:?}: use at least {REMINDER_INTERVAL_MIN:?}")
    } else {
        return Ok(());
    };
    Err(invalid(problem))
}

/// Replaces the user's references with the node's ID and the service's name. The service's stack is added, so that the
/// stack's users see the silence. An empty field of the scope matches everything, and needs no lookup.
fn resolve_scope(tables: &Tables, mut scope: SilenceScope) -> Result<SilenceScope, ControlError> {
    if !scope.stack.is_empty() {
        check_name("stack", &scope.stack, NAME_PUNCTUATION)?;
    }
    if !scope.node.is_empty() {
        scope.node = find_node(tables, &scope.node)?.id.to_string();
    }
    if !scope.service.is_empty() {
        let spec = &find_service(tables, &scope.service)?.spec;
        let stack = spec.stack().unwrap_or_default();
        if !scope.stack.is_empty() && scope.stack != stack {
            return Err(invalid(format!(
                "service {} is not in stack {}: leave one out",
                spec.name, scope.stack
            )));
        }
        stack.clone_into(&mut scope.stack);
        scope.service.clone_from(&spec.name);
    }
    Ok(scope)
}

/// Returns whether the swarm or the stack has reached its limit of silences in effect.
fn has_too_many_silences(pending: &PendingState, stack: &str) -> bool {
    let active = || {
        pending
            .tables()
            .silences()
            .filter(|silence| silence.until > pending.now())
    };
    let in_stack = active().filter(|silence| silence.scope.stack == stack);
    active().count() >= SILENCES_MAX || in_stack.count() >= SILENCES_PER_STACK
}

fn check_silence(
    pending: &PendingState,
    scope: &SilenceScope,
    duration: Duration,
    comment: &str,
) -> Result<(), ControlError> {
    // The problem is given as a rule, or as an ID that begins with the rule and a colon.
    let rule = scope.problem.split(':').next().unwrap_or_default();
    let is_line = |text: &str| text.len() <= SILENCE_TEXT_BYTES && one_line(text) == text;
    let problem = if !is_line(comment) || !is_line(&scope.problem) {
        format!("a silence's comment or problem is invalid: use one line of at most {SILENCE_TEXT_BYTES} bytes")
    } else if !scope.problem.is_empty() && rule.parse::<Rule>().unwrap_or_default() == Rule::Unknown {
        format!(
            "unknown problem {:?}: give a rule such as node_down, or an ID from `shoal status --format json`",
            scope.problem
        )
    } else if !(Duration::from_secs(1)..=SILENCE_DURATION_MAX).contains(&duration) {
        let days = SILENCE_DURATION_MAX.as_secs() / 86_400;
        format!("invalid duration {duration:?}: a silence lasts from 1 second to {days} days")
    } else if has_too_many_silences(pending, &scope.stack) {
        format!("a swarm can have at most {SILENCES_MAX} silences, and a stack {SILENCES_PER_STACK}: remove one")
    } else {
        return Ok(());
    };
    Err(invalid(problem))
}
