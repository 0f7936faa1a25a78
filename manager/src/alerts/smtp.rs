//! Delivers a mail to each recipient that the server accepts (RFC 5321, 3.3), and reports the others. lettre's own
//! `send` would not tell which were refused.

use std::error::Error as _;
use std::io;

use lettre::Address;
use lettre::transport::smtp::Error;
use lettre::transport::smtp::client::SmtpConnection;
use lettre::transport::smtp::commands::{Data, Rcpt};
use shoal_manager_core::alerts::{FailureScope, Message, SendError};
use tokio::sync::oneshot;

use super::mail::Account;
use super::secrets::parse_url;
use crate::limits::{MAIL_QUIT_TIMEOUT, MAIL_REPLY_TIMEOUT};

/// The reply after which an SMTP server takes no further command.
const CLOSING_CONNECTION: u16 = 421;
/// The reply for a full mailbox. For a recipient, it counts as temporary (RFC 5321, 4.5.3.1.10).
const STORAGE_EXCEEDED: u16 = 552;
/// How other replies report a full mailbox: with the enhanced status code (RFC 3463), or only in words.
const MAILBOX_FULL: [&str; 4] = [" 5.2.2 ", "mailbox is full", "mailbox full", "quota"];

/// One mail on its way. Its methods block.
struct Delivery {
    account: Account,
    ca_pem: String,
    mail: Vec<u8>,
    recipients: Vec<Address>,
    /// Whether other recipients got the mail earlier.
    is_retry: bool,
}

/// A recipient that did not get the mail.
struct Refusal {
    address: Address,
    error: Error,
}

pub(super) async fn send(message: &Message) -> Result<(), SendError> {
    let spec = &message.channel.spec;
    let mut account = Account::new(&parse_url(spec)?, &spec.secret.0)?;
    account.fetch_token(&spec.ca_pem).await?;
    let is_retry = !message.recipients.is_empty();
    let mut recipients = account.recipients();
    if is_retry {
        recipients.retain(|address| message.recipients.contains(&address.to_string()));
    }
    let delivery = Delivery {
        mail: account.compose(message)?.formatted(),
        account,
        ca_pem: spec.ca_pem.clone(),
        recipients,
        is_retry,
    };
    let (reply, result) = oneshot::channel();
    // Use a separate thread instead of `spawn_blocking`. A stopping daemon waits for the runtime's blocking threads, so
    // a slow mail server would delay it.
    std::thread::Builder::new()
        .name("mail".to_owned())
        .spawn(move || {
            // Fails only if the caller has stopped waiting.
            let _ = reply.send(delivery.run());
        })
        .map_err(|error| error.to_string())?;
    let result = result.await.map_err(|error| error.to_string())?;
    result.map_err(|error| SendError {
        message: format!("failed to send mail through {}: {}", spec.destination, error.message),
        ..error
    })
}

impl Delivery {
    fn run(&self) -> Result<(), SendError> {
        let server = self.begin().map_err(|error| self.describe(&error))?;
        let error = match self.complete(server, &self.recipients) {
            Ok(refusals) => return self.outcome(&refusals),
            Err(error) => error,
        };
        let mut message = self.describe(&error);
        // One recipient can fail the whole transaction: a server may hang up on an unknown address, or find a mailbox
        // full only after the data.
        if self.recipients.len() > 1 {
            let refusals = self.send_to_each_alone();
            match self.outcome(&refusals) {
                Err(failure) if refusals.len() == self.recipients.len() => message = failure.message,
                outcome => return outcome,
            }
        }
        let is_final = error.is_permanent() && !is_mailbox_full(&error);
        Err(SendError {
            message,
            retry_after: None,
            scope: if is_final {
                FailureScope::Message
            } else {
                FailureScope::Unclear
            },
        })
    }

    fn describe(&self, error: &Error) -> String {
        // A socket's timeout has the text of EAGAIN.
        let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
        if cause.is_some_and(|cause| cause.kind() == io::ErrorKind::WouldBlock) {
            return format!("no reply within {MAIL_REPLY_TIMEOUT:?}");
        }
        self.account.describe(error)
    }

    fn begin(&self) -> Result<SmtpConnection, Error> {
        self.account.begin(&self.ca_pem, &self.mail)
    }

    /// Completes the transaction, and closes the connection.
    fn complete(&self, mut server: SmtpConnection, recipients: &[Address]) -> Result<Vec<Refusal>, Error> {
        let result = self.submit(&mut server, recipients);
        // The answer to QUIT changes nothing, so a slow one must not delay the result.
        let _ = server.set_timeout(Some(MAIL_QUIT_TIMEOUT));
        server.abort();
        result
    }

    fn submit(&self, server: &mut SmtpConnection, recipients: &[Address]) -> Result<Vec<Refusal>, Error> {
        let mut refusals = Vec::new();
        for address in recipients {
            match server.command(Rcpt::new(address.clone(), Vec::new())) {
                Ok(_) => {}
                Err(error) if ends_connection(&error) => return Err(error),
                Err(error) => refusals.push(Refusal {
                    address: address.clone(),
                    error,
                }),
            }
        }
        if refusals.len() < recipients.len() {
            server.command(Data)?;
            server.message(&self.mail)?;
        }
        Ok(refusals)
    }

    fn send_to_each_alone(&self) -> Vec<Refusal> {
        let mut refusals = Vec::new();
        for address in &self.recipients {
            let alone = std::slice::from_ref(address);
            match self.begin().and_then(|server| self.complete(server, alone)) {
                Ok(refusal) => refusals.extend(refusal),
                Err(error) => refusals.push(Refusal {
                    address: address.clone(),
                    error,
                }),
            }
        }
        refusals
    }

    /// Returns the result of a delivery in which all recipients but the refused ones got the mail.
    fn outcome(&self, refusals: &[Refusal]) -> Result<(), SendError> {
        if refusals.is_empty() {
            return Ok(());
        }
        let mut reasons = Vec::new();
        let mut deferred = Vec::new();
        let mut rejection = None;
        for Refusal { address, error } in refusals {
            let reason = format!("{address} was refused: {}", self.describe(error));
            if error.is_permanent() && !is_mailbox_full(error) {
                rejection = Some(reason.clone());
            } else {
                deferred.push(address.to_string());
            }
            reasons.push(reason);
        }
        let mut error = SendError::from(reasons.join("; "));
        if refusals.len() < self.recipients.len() || self.is_retry {
            error.message += "; the other recipients got the mail";
            error.scope = FailureScope::Recipients { deferred, rejection };
        }
        Err(error)
    }
}

fn ends_connection(error: &Error) -> bool {
    error.status().is_none() || has_code(error, CLOSING_CONNECTION)
}

fn is_mailbox_full(error: &Error) -> bool {
    let reply = error.to_string().to_lowercase();
    has_code(error, STORAGE_EXCEEDED) || MAILBOX_FULL.iter().any(|phrase| reply.contains(phrase))
}

fn has_code(error: &Error, expected: u16) -> bool {
    error.status().is_some_and(|code| u16::from(code) == expected)
}
