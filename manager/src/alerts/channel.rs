//! Checks a new channel, whose URL tells its kind. No error repeats the URL.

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
    if (spec.kind == ChannelKind::Email) != url.scheme().starts_with("smtp") {
        return Err(format!(
            "the kind {} does not use {}:// URLs: leave out the kind",
            spec.kind,
            url.scheme()
        ));
    }
    let mut roots = RootCertStore::empty();
    if !spec.ca_pem.is_empty() && (add_roots(&mut roots, &spec.ca_pem).is_err() || roots.is_empty()) {
        return Err("the channel's root certificates are invalid: give them in PEM".to_owned());
    }
    let host = url.host_str().unwrap_or_default();
    spec.destination = url
        .port()
        .map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
    let secret = &mut spec.secret.0;
    match spec.kind {
        ChannelKind::Email => drop(Account::new(&url, secret)?),
        ChannelKind::Webhook if secret.is_empty() => {
            *secret = format!("whsec_{}", STANDARD.encode(rand::random::<[u8; 32]>()));
        }
        ChannelKind::Webhook => drop(signing_key(secret)?),
        ChannelKind::PagerDuty if secret.is_empty() => {
            let missing = "PagerDuty needs an integration key: use --password-stdin, or add ?routing_key=KEY";
            *secret = parameter(&url, "routing_key").ok_or(missing)?;
        }
        ChannelKind::Telegram if !url.path().ends_with("/sendMessage") || parameter(&url, "chat_id").is_none() => {
            return Err(
                "invalid Telegram URL: use https://api.telegram.org/botTOKEN/sendMessage?chat_id=ID".to_owned(),
            );
        }
        ChannelKind::Ntfy if url.path() == "/" => return Err("the ntfy URL has no topic: add /TOPIC".to_owned()),
        ChannelKind::Ntfy if !secret.is_empty() && !url.username().is_empty() => {
            return Err("the ntfy channel has both a token and a user: give only one".to_owned());
        }
        ChannelKind::Ntfy | ChannelKind::PagerDuty if !secret.bytes().all(|byte| byte.is_ascii_graphic()) => {
            return Err("the password contains a space or a special character: give only the token".to_owned());
        }
        ChannelKind::Ntfy | ChannelKind::PagerDuty => {}
        _ if secret.is_empty() => {}
        kind => return Err(format!("the kind {kind} takes no password: leave it out")),
    }
    Ok(spec)
}

fn kind_of(url: &Url) -> ChannelKind {
    let host = url.host_str().unwrap_or_default();
    let is_under = |domain: &str| {
        host.strip_suffix(domain)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    match host {
        _ if url.scheme().starts_with("smtp") => ChannelKind::Email,
        "hooks.slack.com" | "hooks.slack-gov.com" => ChannelKind::Slack,
        "api.telegram.org" => ChannelKind::Telegram,
        "ntfy.sh" => ChannelKind::Ntfy,
        "events.pagerduty.com" | "events.eu.pagerduty.com" => ChannelKind::PagerDuty,
        _ if is_under("discord.com") || is_under("discordapp.com") => ChannelKind::Discord,
        _ if is_under("logic.azure.com") || is_under("api.powerplatform.com") => ChannelKind::Teams,
        _ => ChannelKind::Webhook,
    }
}
