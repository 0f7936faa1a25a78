//! Sends a message as plain-text mail. A password is sent only over TLS.

use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, Tls, TlsParameters};
use lettre::transport::smtp::{Error, SUBMISSION_PORT, SUBMISSIONS_PORT};
use lettre::{SmtpTransport, Transport};
use shoal_manager_core::alerts::Message;
use tokio::sync::oneshot;
use url::{Host, Url};

use super::secrets::{decode, parse_url};
use crate::limits::{ALERT_SEND_TIMEOUT, MAIL_TEXT_BYTES};

/// The settings in a mail URL. It has no `Debug`, which would print the password.
pub(super) struct Account {
    host: String,
    port: u16,
    security: Security,
    user: String,
    password: String,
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

    /// Hands the mail to the server. It blocks.
    fn submit(&self, mail: &lettre::Message, ca_pem: &str) -> Result<(), Error> {
        let tls = match self.security {
            Security::ImplicitTls => Tls::Wrapper(self.tls_parameters(ca_pem)?),
            Security::RequiredStartTls => Tls::Required(self.tls_parameters(ca_pem)?),
            Security::OptionalStartTls => Tls::Opportunistic(self.tls_parameters(ca_pem)?),
            Security::Off => Tls::None,
        };
        let mut server = SmtpTransport::builder_dangerous(&self.host)
            .port(self.port)
            .timeout(Some(ALERT_SEND_TIMEOUT))
            .tls(tls);
        if !self.user.is_empty() {
            server = server.credentials(Credentials::new(self.user.clone(), self.password.clone()));
        }
        server.build().send(mail).map(drop)
    }

    fn tls_parameters(&self, ca_pem: &str) -> Result<TlsParameters, Error> {
        let mut parameters = TlsParameters::builder(self.host.clone());
        if !ca_pem.is_empty() {
            parameters = parameters.add_root_certificate(Certificate::from_pem(ca_pem.as_bytes())?);
        }
        parameters.build()
    }
}

fn invalid_url(problem: &str) -> String {
    format!("invalid mail URL ({problem}): use smtp://[USER[:PASSWORD]@]HOST[:PORT]?from=ADDRESS&to=ADDRESS")
}

fn parse_mailbox(encoded: &str) -> Result<Mailbox, String> {
    decode(encoded)
        .parse()
        .map_err(|_| invalid_url("an address is malformed"))
}

pub(super) async fn send(message: &Message) -> Result<(), String> {
    let spec = message.channel.spec.clone();
    let account = Account::new(&parse_url(&spec)?, &spec.secret.0)?;
    let mail = account.compose(message)?;
    let (reply, result) = oneshot::channel();
    let submit = move || {
        let result = account.submit(&mail, &spec.ca_pem).map_err(|error| {
            // After a login, the server's reply could repeat the credentials, so only its code is reported.
            match error.status() {
                Some(code) if !account.user.is_empty() => {
                    format!(
                        "{} refused the mail with code {code}: check the user, the password and the addresses",
                        spec.destination
                    )
                }
                _ => format!("failed to send mail through {}: {error}", spec.destination),
            }
        });
        // Fails only if the caller has stopped waiting.
        let _ = reply.send(result);
    };
    // Use a separate thread instead of `spawn_blocking`. A stopping daemon waits for the runtime's blocking threads, so
    // a slow mail server would delay it.
    std::thread::Builder::new()
        .name("mail".to_owned())
        .spawn(submit)
        .map_err(|error| error.to_string())?;
    result.await.map_err(|error| error.to_string())?
}
