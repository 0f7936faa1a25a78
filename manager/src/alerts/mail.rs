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
    tls: Option<fn(TlsParameters) -> Tls>,
    user: String,
    password: String,
    from: Mailbox,
    to: Vec<Mailbox>,
}

impl Account {
    pub(super) fn new(url: &Url, secret: &str) -> Result<Self, String> {
        let invalid = |problem: &str| {
            format!("invalid mail URL ({problem}): use smtp://[USER[:PASSWORD]@]HOST[:PORT]?from=ADDRESS&to=ADDRESS")
        };
        let mailbox = |text: &str| {
            decode(text)
                .parse::<Mailbox>()
                .map_err(|_| invalid("an address is malformed"))
        };
        let user = decode(url.username());
        let password = url.password().map_or_else(|| secret.to_owned(), decode);
        let is_wrapped = url.scheme() == "smtps";
        let mut tls: Option<fn(TlsParameters) -> Tls> = match (is_wrapped, user.is_empty()) {
            (true, _) => Some(Tls::Wrapper),
            (false, false) => Some(Tls::Required),
            (false, true) => Some(Tls::Opportunistic),
        };
        let mut from = None;
        let mut to = Vec::new();
        // This is not form encoding, because `+` is common in addresses.
        for pair in url.query().unwrap_or_default().split_terminator('&') {
            match pair.split_once('=') {
                Some(("from", address)) if from.is_none() => from = Some(mailbox(address)?),
                Some(("to", list)) => list.split(',').try_for_each(|it| mailbox(it).map(|it| to.push(it)))?,
                Some(("tls", "off")) if user.is_empty() && !is_wrapped => tls = None,
                Some(("tls", "off")) => return Err("tls=off is only for smtp:// without a user: remove it".to_owned()),
                _ => return Err(invalid("a parameter is unknown or repeated")),
            }
        }
        if url.password().is_some() && !secret.is_empty() {
            return Err("the password is given both in the URL and apart from it: give only one".to_owned());
        }
        let from = match from {
            _ if url.path().len() > 1 => return Err(invalid("it has a path")),
            _ if user.is_empty() != password.is_empty() => return Err(invalid("the user or the password is missing")),
            Some(from) if !to.is_empty() => from,
            Some(_) | None => return Err(invalid("from or to is missing")),
        };
        let host = match url.host() {
            Some(Host::Ipv6(address)) => address.to_string(),
            _ => url.host_str().unwrap_or_default().to_owned(),
        };
        let port = url
            .port()
            .unwrap_or(if is_wrapped { SUBMISSIONS_PORT } else { SUBMISSION_PORT });
        Ok(Self {
            host,
            port,
            tls,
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
        mail = self.to.iter().cloned().fold(mail, |mail, to| mail.to(to));
        let text = message.text(MAIL_TEXT_BYTES, str::to_owned);
        mail.header(ContentType::TEXT_PLAIN)
            .body(text)
            .map_err(|error| format!("failed to compose the mail: {error}"))
    }

    fn submit(&self, mail: &lettre::Message, ca_pem: &str) -> Result<(), Error> {
        let mut server = SmtpTransport::builder_dangerous(&self.host)
            .port(self.port)
            .timeout(Some(ALERT_SEND_TIMEOUT));
        if let Some(tls) = self.tls {
            let mut parameters = TlsParameters::builder(self.host.clone());
            if !ca_pem.is_empty() {
                parameters = parameters.add_root_certificate(Certificate::from_pem(ca_pem.as_bytes())?);
            }
            server = server.tls(tls(parameters.build()?));
        }
        if !self.user.is_empty() {
            server = server.credentials(Credentials::new(self.user.clone(), self.password.clone()));
        }
        server.build().send(mail).map(drop)
    }
}

pub(super) async fn send(message: &Message) -> Result<(), String> {
    let spec = message.channel.spec.clone();
    let account = Account::new(&parse_url(&spec)?, &spec.secret.0)?;
    let mail = account.compose(message)?;
    let (reply, result) = oneshot::channel();
    let submit = move || {
        let result = account.submit(&mail, &spec.ca_pem).map_err(|error| {
            // After a login, the server's own words could repeat the credentials.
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
    // The daemon would wait for a thread of the runtime when it stops.
    std::thread::Builder::new()
        .name("mail".to_owned())
        .spawn(submit)
        .map_err(|error| error.to_string())?;
    result.await.map_err(|error| error.to_string())?
}
