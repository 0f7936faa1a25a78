//! Builds the HTTP request for each kind of channel, within the size that its service accepts.
//!
//! Chats get a code block, or runs of plain text, so that no name or error can add markup, a link or a mention.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use hyper::http::request::Builder;
use hyper::{Method, Request};
use ring::hmac;
use serde_json::{Value, json};
use shoal_manager_core::alerts::{Item, Message, Purpose};
use shoal_proto::model::{ChannelKind, Problem, Rule, Severity, Timestamp};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use url::Url;

use super::secrets::{decode, parameter, parse_url, signing_key};
use crate::limits::{DISCORD_TEXT_BYTES, MESSAGE_TEXT_BYTES};

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// Builds the request that delivers `message`. A user and a password in the channel's URL become basic authentication.
pub(super) fn request(message: &Message, now: Timestamp) -> Result<Request<Full<Bytes>>, String> {
    let spec = &message.channel.spec;
    let mut url = parse_url(spec)?;
    let mut head = Request::builder().header(USER_AGENT, concat!("shoal/", env!("CARGO_PKG_VERSION")));
    if !url.username().is_empty() || url.password().is_some() {
        let credentials = decode(&format!("{}:{}", url.username(), url.password().unwrap_or_default()));
        head = head.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(credentials)));
        // Remove the credentials from the URL. Both calls fail only for a URL without a host.
        let _ = url.set_password(None).and(url.set_username(""));
    }
    // Without this, Discord answers before it knows whether it accepts the message.
    if spec.kind == ChannelKind::Discord && parameter(&url, "wait").is_none() {
        url.query_pairs_mut().append_pair("wait", "true");
    }
    head = head.uri(url.as_str());
    // A message without items, such as a heartbeat, is a GET request without a body.
    let Some(item) = message.items.first() else {
        return finish(head, String::new());
    };
    let document = match spec.kind {
        ChannelKind::Heartbeat | ChannelKind::Email => return finish(head, String::new()),
        ChannelKind::Ntfy => return ntfy(head.method(Method::POST), message, item),
        ChannelKind::Slack => slack(message),
        ChannelKind::Discord => discord(message),
        ChannelKind::Teams => teams(message),
        ChannelKind::Telegram => telegram(message, &url),
        ChannelKind::PagerDuty => pager_duty(message, item),
        ChannelKind::Webhook => webhook(message, item),
    };
    let body = document.to_string();
    if spec.kind == ChannelKind::Webhook {
        // The Standard Webhooks specification defines these headers and the signed text.
        let seconds = now.0 / NANOS_PER_SECOND;
        let signature = sign(&spec.secret.0, &format!("{}.{seconds}.{body}", message.id))?;
        head = head
            .header("webhook-id", &message.id)
            .header("webhook-timestamp", seconds)
            .header("webhook-signature", signature);
    }
    finish(head.method(Method::POST).header(CONTENT_TYPE, "application/json"), body)
}

fn finish(head: Builder, body: String) -> Result<Request<Full<Bytes>>, String> {
    head.body(Full::from(body))
        .map_err(|error| format!("the channel's URL or secret is invalid: {error}"))
}

/// Prevents mentions by putting a zero-width space after each `@` that starts a word. An `@` inside a word stays as it
/// is, so that text such as an image's digest can still be copied.
fn without_mentions(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        let is_mention = character == '@' && !escaped.ends_with(|last: char| last.is_ascii_alphanumeric());
        escaped.push(character);
        if is_mention {
            escaped.push('\u{200b}');
        }
    }
    escaped
}

/// Keeps a text from closing a Markdown code block.
fn in_block(text: &str) -> String {
    without_mentions(text).replace("``", "''")
}

fn slack(message: &Message) -> Value {
    let escape = |text: &str| {
        in_block(text)
            .replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
    };
    json!({"text": format!("```\n{}\n```", message.text(MESSAGE_TEXT_BYTES, escape)), "unfurl_links": false})
}

fn discord(message: &Message) -> Value {
    json!({
        "content": format!("```\n{}\n```", message.text(DISCORD_TEXT_BYTES, in_block)),
        "allowed_mentions": {"parse": []},
    })
}

fn telegram(message: &Message, url: &Url) -> Value {
    // Telegram finds no mentions, commands or links inside a `pre` entity.
    let text = message.text(MESSAGE_TEXT_BYTES, without_mentions);
    json!({
        "chat_id": parameter(url, "chat_id"),
        "entities": [{"type": "pre", "offset": 0, "length": text.encode_utf16().count()}],
        "text": text,
        "link_preview_options": {"is_disabled": true},
    })
}

/// Builds an Adaptive Card. Each line is a `TextRun`, which is not parsed as Markdown, unlike a `TextBlock`. Zero-width
/// spaces break up `<` and `{{`, so that they cannot start a tag or a function.
fn teams(message: &Message) -> Value {
    let escape = |text: &str| {
        without_mentions(text)
            .replace('<', "<\u{200b}")
            .replace("{{", "{\u{200b}{")
    };
    let text = message.text(MESSAGE_TEXT_BYTES, escape);
    let mut blocks = Vec::new();
    for paragraph in text.split("\n\n") {
        for (number, line) in paragraph.lines().enumerate() {
            let (weight, spacing) = if number == 0 {
                ("Bolder", "Medium")
            } else {
                ("Default", "None")
            };
            let run = json!({"type": "TextRun", "text": line, "weight": weight});
            blocks.push(json!({"type": "RichTextBlock", "spacing": spacing, "inlines": [run]}));
        }
    }
    let card = json!({"type": "AdaptiveCard", "version": "1.2", "body": blocks, "msteams": {"width": "Full"}});
    json!({"type": "message", "attachments": [{"contentType": "application/vnd.microsoft.card.adaptive", "content": card}]})
}

fn ntfy(mut head: Builder, message: &Message, item: &Item) -> Result<Request<Full<Bytes>>, String> {
    let token = &message.channel.spec.secret.0;
    if !token.is_empty() {
        head = head.header(AUTHORIZATION, format!("Bearer {token}").into_bytes());
    }
    let mut title = message.subject();
    // ntfy decodes the encoded words of RFC 2047 in this header. Encode a title that is not ASCII, or that ntfy would
    // mistake for an encoded word.
    if !title.is_ascii() || title.contains("=?") {
        title = format!("=?UTF-8?B?{}?=", STANDARD.encode(title));
    }
    // On ntfy's scale, 3 is the default, 4 is high and 5 is urgent.
    let priority = match (item.resolution(), item.problem.severity) {
        (None, Severity::Critical) => 5,
        (None, Severity::Warning) => 4,
        (None, Severity::Info) | (Some(_), _) => 3,
    };
    head = head
        .header("Title", title)
        .header("Priority", priority)
        .header(CONTENT_TYPE, "text/plain; charset=utf-8");
    finish(head, message.text(MESSAGE_TEXT_BYTES, str::to_owned))
}

fn pager_duty(message: &Message, item: &Item) -> Value {
    let problem = &item.problem;
    // PagerDuty merges the events that have the same key, which normally names the problem's record. Without a leader,
    // several managers may announce the outage with different records, so the problem's own key is used instead.
    let occurrence = match message.records.first() {
        Some((record, _)) if problem.rule != Rule::NoLeader => record.to_string(),
        Some(_) | None => problem.key(),
    };
    let mut details = json!({"cause": problem.cause, "fix": problem.fix, "affected": item.affected});
    add_logs(&mut details, item);
    json!({
        "routing_key": message.channel.spec.secret.0,
        "event_action": if item.resolution().is_some() { "resolve" } else { "trigger" },
        "dedup_key": format!("shoal {} {occurrence}", message.swarm),
        "payload": {
            "summary": message.subject(),
            "source": format!("swarm {}", message.swarm),
            "severity": problem.severity,
            "timestamp": utc(problem.since),
            "class": problem.rule,
            "custom_details": details,
        },
    })
}

fn webhook(message: &Message, item: &Item) -> Value {
    let Problem {
        rule,
        subject,
        severity,
        since,
        title,
        cause,
        fix,
        caused_by: _,
    } = &item.problem;
    let kind = if message.purpose == Purpose::Test {
        "test"
    } else if message.purpose == Purpose::Reminder {
        "problem.reminder"
    } else if item.resolution().is_some() {
        "problem.ended"
    } else if rule.is_event() {
        "event"
    } else {
        "problem.started"
    };
    let mut document = json!({
        "type": kind,
        "timestamp": utc(item.end.map_or(*since, |end| end.at)),
        "data": {
            "swarm": message.swarm,
            "swarm_name": message.swarm_name,
            "id": item.problem.key(),
            "occurrence": message.records.first().map(|(record, _)| record),
            "rule": rule,
            "severity": severity,
            "subject": subject,
            "title": title,
            "cause": cause,
            "fix": fix,
            "affected": item.affected,
            "since": utc(*since),
            "ended": item.end.map(|end| utc(end.at)),
            "removed": item.end.is_some_and(|end| end.is_removed),
        },
    });
    add_logs(&mut document["data"], item);
    document
}

/// Adds the item's log lines to a JSON object, if it has any.
fn add_logs(object: &mut Value, item: &Item) {
    let lines = item.excerpt.lines();
    if !lines.is_empty() {
        object["logs"] = json!({"source": item.excerpt.name, "lines": lines});
    }
}

/// Returns the signature of the Standard Webhooks specification.
pub(super) fn sign(secret: &str, content: &str) -> Result<String, &'static str> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &signing_key(secret)?);
    Ok(format!("v1,{}", STANDARD.encode(hmac::sign(&key, content.as_bytes()))))
}

fn utc(time: Timestamp) -> String {
    let time = OffsetDateTime::from_unix_timestamp(time.0 / NANOS_PER_SECOND).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default()
}
