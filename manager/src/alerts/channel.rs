//! Validates a new notification channel, and infers its kind from its URL. No error repeats the URL, which may hold a
//! secret.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::RootCertStore;
use shoal_proto::model::{AlertChannelSpec, ChannelKind};
use url::Url;

use super::mail::Account;
use super::secrets::{parameter, parse_url, signing_key};
use crate::http::add_roots;

/// Checks the URL, the secret and the root certificates, and sets the kind and the destination. A webhook without a
/// secret gets a new one, which the caller must show to the user.
///
/// # Errors
/// Fails with a message for the user.
pub fn parse_channel(mut spec: AlertChannelSpec, kind: Option<ChannelKind>) -> Result<AlertChannelSpec, String> {
    let url = parse_url(&spec)?;
    spec.kind = kind.unwrap_or_else(|| kind_of(&url));
    let is_email = spec.kind == ChannelKind::Email;
    if is_email != is_smtp(&url) {
        return Err(format!(
            "the kind {} does not use {}:// URLs: leave out the kind",
            spec.kind,
            url.scheme()
        ));
    }
    if !spec.ca_pem.is_empty() && !has_valid_roots(&spec.ca_pem) {
        return Err("the channel's root certificates are invalid: give them in PEM".to_owned());
    }
    let host = url.host_str().unwrap_or_default();
    spec.destination = match url.port() {
        Some(port) => format!("{host}:{port}"),
        None => host.to_owned(),
    };
    check_for_kind(spec.kind, &url, &mut spec.secret.0)?;
    Ok(spec)
}

fn is_smtp(url: &Url) -> bool {
    url.scheme().starts_with("smtp")
}

fn has_valid_roots(pem: &str) -> bool {
    let mut roots = RootCertStore::empty();
    add_roots(&mut roots, pem).is_ok() && !roots.is_empty()
}

/// Checks what `kind` requires of the URL and the secret. Fills in an empty secret if the kind needs one.
fn check_for_kind(kind: ChannelKind, url: &Url, secret: &mut String) -> Result<(), String> {
    match kind {
        ChannelKind::Email => Account::new(url, secret).map(drop),
        ChannelKind::Webhook if secret.is_empty() => {
            *secret = format!("whsec_{}", STANDARD.encode(rand::random::<[u8; 32]>()));
            Ok(())
        }
        ChannelKind::Webhook => signing_key(secret).map(drop).map_err(str::to_owned),
        ChannelKind::PagerDuty if secret.is_empty() => {
            let missing = "PagerDuty needs an integration key: use --password-stdin, or add ?routing_key=KEY";
            *secret = parameter(url, "routing_key").ok_or(missing)?;
            Ok(())
        }
        ChannelKind::PagerDuty => check_token(secret),
        ChannelKind::Ntfy => {
            if url.path() == "/" {
                return Err("the ntfy URL has no topic: add /TOPIC".to_owned());
            }
            if !secret.is_empty() && !url.username().is_empty() {
                return Err("the ntfy channel has both a token and a user: give only one".to_owned());
            }
            check_token(secret)
        }
        ChannelKind::Telegram => {
            if !url.path().ends_with("/sendMessage") || parameter(url, "chat_id").is_none() {
                return Err(
                    "invalid Telegram URL: use https://api.telegram.org/botTOKEN/sendMessage?chat_id=ID".to_owned(),
                );
            }
            check_no_secret(kind, secret)
        }
        ChannelKind::Slack | ChannelKind::Discord | ChannelKind::Teams | ChannelKind::Heartbeat => {
            check_no_secret(kind, secret)
        }
    }
}

fn check_token(token: &str) -> Result<(), String> {
    if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("the password contains a space or a special character: give only the token".to_owned());
    }
    Ok(())
}

fn check_no_secret(kind: ChannelKind, secret: &str) -> Result<(), String> {
    if !secret.is_empty() {
        return Err(format!("the kind {kind} takes no password: leave it out"));
    }
    Ok(())
}

/// Guesses the kind from the URL's scheme and host. An unknown host is a webhook.
fn kind_of(url: &Url) -> ChannelKind {
    let host = url.host_str().unwrap_or_default();
    let is_under = |domain: &str| {
        host.strip_suffix(domain)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    if is_smtp(url) {
        return ChannelKind::Email;
    }
    if is_under("discord.com") || is_under("discordapp.com") {
        return ChannelKind::Discord;
    }
    if is_under("logic.azure.com") || is_under("api.powerplatform.com") {
        return ChannelKind::Teams;
    }
    match host {
        "hooks.slack.com" | "hooks.slack-gov.com" => ChannelKind::Slack,
        "api.telegram.org" => ChannelKind::Telegram,
        "ntfy.sh" => ChannelKind::Ntfy,
        "events.pagerduty.com" | "events.eu.pagerduty.com" => ChannelKind::PagerDuty,
        _ => ChannelKind::Webhook,
    }
}
