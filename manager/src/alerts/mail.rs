//! Reads the URL of a mail channel, composes its plain-text mail, and logs in to its server. A password is sent only
//! over TLS. `smtp` delivers the mail.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use lettre::Address;
use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS, Mechanism};
use lettre::transport::smtp::client::{Certificate, SmtpConnection, TlsParameters};
use lettre::transport::smtp::commands::Mail;
use lettre::transport::smtp::extension::{ClientId, Extension, MailBodyParameter, MailParameter};
use lettre::transport::smtp::{Error, SUBMISSION_PORT, SUBMISSIONS_PORT};
use shoal_manager_core::alerts::{Message, SendError};
use shoal_proto::model::is_host_name;
use url::{Host, Url};

use super::oauth::OAuthClient;
use super::secrets::decode;
use crate::limits::{MAIL_REPLY_TIMEOUT, MAIL_TEXT_BYTES};
use crate::refusal::redact;

/// The settings in a mail URL. It has no `Debug`, which would print the password.
pub(super) struct Account {
    host: String,
    port: u16,
    security: Security,
    user: String,
    /// With OAuth, this is the client's secret until the access token replaces it.
    password: String,
    oauth: Option<OAuthClient>,
    from: Mailbox,
    to: Vec<Mailbox>,
}

/// How the connection to the mail server is encrypted.
#[derive(Clone, Copy)]
enum Security {
    /// TLS from the first byte, for `smtps://`.
    ImplicitTls,
    /// The server must offer STARTTLS, because a password follows.
    RequiredStartTls,
    /// STARTTLS if the server offers it.
    OptionalStartTls,
    /// No encryption, for `tls=off`.
    Off,
}

impl Account {
    /// Parses a mail URL. `secret` is the password if the URL has none.
    pub(super) fn new(url: &Url, secret: &str) -> Result<Self, String> {
        let user = decode(url.username());
        let password = match url.password() {
            Some(encoded) => decode(encoded),
            None => secret.to_owned(),
        };
        let is_smtps = url.scheme() == "smtps";
        let mut security = if is_smtps {
            Security::ImplicitTls
        } else if user.is_empty() {
            Security::OptionalStartTls
        } else {
            Security::RequiredStartTls
        };
        let mut oauth: Option<OAuthClient> = None;
        let mut from = None;
        let mut to = Vec::new();
        // The query is split by hand, because form decoding would turn a `+` in an address into a space.
        for pair in url.query().unwrap_or_default().split_terminator('&') {
            match pair.split_once('=') {
                Some(("from", address)) if from.is_none() => from = Some(parse_mailbox(address)?),
                Some(("to", list)) => {
                    for address in list.split(',') {
                        to.push(parse_mailbox(address)?);
                    }
                }
                Some(("token_url", value)) => oauth.get_or_insert_default().token_url = decode(value),
                Some(("client_id", value)) => oauth.get_or_insert_default().id = decode(value),
                Some(("scope", value)) => oauth.get_or_insert_default().scope = Some(decode(value)),
                Some(("tls", "off")) if user.is_empty() && !is_smtps => security = Security::Off,
                Some(("tls", "off")) => return Err("tls=off is only for smtp:// without a user: remove it".to_owned()),
                _ => return Err(invalid_url("a parameter is unknown or repeated")),
            }
        }
        if url.password().is_some() && !secret.is_empty() {
            return Err("the password is given both in the URL and apart from it: give only one".to_owned());
        }
        if url.path().len() > 1 {
            return Err(invalid_url("it has a path"));
        }
        if user.is_empty() != password.is_empty() {
            return Err(invalid_url("the user or the password is missing"));
        }
        if oauth
            .as_ref()
            .is_some_and(|client| user.is_empty() || !client.is_valid())
        {
            return Err("OAuth needs a user, client_id=ID and token_url=https://...: add what is missing".to_owned());
        }
        let from = match from {
            Some(from) if !to.is_empty() => from,
            Some(_) | None => return Err(invalid_url("from or to is missing")),
        };
        // `host_str` would keep the brackets around an IPv6 address.
        let host = match url.host() {
            Some(Host::Ipv6(address)) => address.to_string(),
            _ => url.host_str().unwrap_or_default().to_owned(),
        };
        let default_port = if is_smtps { SUBMISSIONS_PORT } else { SUBMISSION_PORT };
        Ok(Self {
            host,
            port: url.port().unwrap_or(default_port),
            security,
            user,
            password,
            oauth,
            from,
            to,
        })
    }

    pub(super) fn compose(&self, message: &Message) -> Result<lettre::Message, String> {
        let mut mail = lettre::Message::builder()
            .from(self.from.clone())
            .subject(message.subject());
        mail = mail.message_id(Some(format!("<{}@{}>", message.id, self.from.email.domain())));
        for recipient in &self.to {
            mail = mail.to(recipient.clone());
        }
        let text = message.text(MAIL_TEXT_BYTES, str::to_owned);
        mail.header(ContentType::TEXT_PLAIN)
            .body(text)
            .map_err(|error| format!("failed to compose the mail: {error}"))
    }

    /// Connects and logs in. It blocks.
    fn connect(&self, ca_pem: &str) -> Result<SmtpConnection, Error> {
        let hostname = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let name = greeting_name(hostname.trim(), self.from.email.domain());
        let implicit_tls = match self.security {
            Security::ImplicitTls => Some(self.tls_parameters(ca_pem)?),
            Security::RequiredStartTls | Security::OptionalStartTls | Security::Off => None,
        };
        let address = (self.host.as_str(), self.port);
        let mut server =
            SmtpConnection::connect(address, Some(MAIL_REPLY_TIMEOUT), &name, implicit_tls.as_ref(), None)?;
        let starts_tls = match self.security {
            Security::RequiredStartTls => true,
            Security::OptionalStartTls => server.can_starttls(),
            Security::ImplicitTls | Security::Off => false,
        };
        if starts_tls {
            server.starttls(&self.tls_parameters(ca_pem)?, &name)?;
        }
        if !self.user.is_empty() {
            let mechanisms: &[Mechanism] = if self.oauth.is_some() {
                &[Mechanism::Xoauth2]
            } else {
                DEFAULT_MECHANISMS
            };
            server.auth(mechanisms, &Credentials::new(self.user.clone(), self.password.clone()))?;
        }
        Ok(server)
    }

    /// Opens a connection, and begins a transaction for `mail`. It blocks.
    pub(super) fn begin(&self, ca_pem: &str, mail: &[u8]) -> Result<SmtpConnection, Error> {
        let mut server = self.connect(ca_pem)?;
        // A server that lacks an extension would refuse the option, and with it every recipient.
        let supports = |extension| server.server_info().supports_feature(extension);
        let mut options = Vec::new();
        let mut mailboxes = self.to.iter().chain([&self.from]);
        if supports(Extension::SmtpUtfEight) && mailboxes.any(|mailbox| !mailbox.email.to_string().is_ascii()) {
            options.push(MailParameter::SmtpUtfEight);
        }
        if supports(Extension::EightBitMime) && !mail.is_ascii() {
            options.push(MailParameter::Body(MailBodyParameter::EightBitMime));
        }
        server.command(Mail::new(Some(self.from.email.clone()), options))?;
        Ok(server)
    }

    pub(super) fn recipients(&self) -> Vec<Address> {
        self.to.iter().map(|mailbox| mailbox.email.clone()).collect()
    }

    /// Replaces an OAuth client's secret with an access token. Without OAuth, it does nothing.
    pub(super) async fn fetch_token(&mut self, ca_pem: &str) -> Result<(), SendError> {
        if let Some(client) = &self.oauth {
            self.password = client.fetch_token(&self.password, ca_pem).await?;
        }
        Ok(())
    }

    /// Returns the error with the server's reply, but without the password in any form in which it was sent.
    pub(super) fn describe(&self, error: &dyn std::fmt::Display) -> String {
        let Self { user, password, .. } = self;
        let secrets = [
            password.clone(),
            STANDARD.encode(password),
            STANDARD.encode(format!("\0{user}\0{password}")),
            STANDARD.encode(format!("user={user}\x01auth=Bearer {password}\x01\x01")),
        ];
        redact(&error.to_string(), &secrets)
    }

    fn tls_parameters(&self, ca_pem: &str) -> Result<TlsParameters, Error> {
        let mut parameters = TlsParameters::builder(self.host.clone());
        if !ca_pem.is_empty() {
            parameters = parameters.add_root_certificate(Certificate::from_pem(ca_pem.as_bytes())?);
        }
        parameters.build()
    }
}

/// Returns the name for EHLO. Servers refuse a loopback address or a name without a domain, so a short host name gets
/// the sender's domain.
pub(super) fn greeting_name(hostname: &str, sender_domain: &str) -> ClientId {
    let candidates = [
        hostname.to_owned(),
        format!("{hostname}.{sender_domain}"),
        sender_domain.to_owned(),
    ];
    for name in candidates.map(|name| name.to_ascii_lowercase()) {
        if name.contains('.') && !name.starts_with("localhost") && is_host_name(&name) {
            return ClientId::Domain(name);
        }
    }
    ClientId::default()
}

fn invalid_url(problem: &str) -> String {
    format!("invalid mail URL ({problem}): use smtp://[USER[:PASSWORD]@]HOST[:PORT]?from=ADDRESS&to=ADDRESS")
}

fn parse_mailbox(encoded: &str) -> Result<Mailbox, String> {
    decode(encoded)
        .parse()
        .map_err(|_| invalid_url("an address is malformed"))
}
