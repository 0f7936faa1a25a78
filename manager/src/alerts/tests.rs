//! Checks each format against its service's limits with hostile texts, and sends to receivers on loopback.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::http::request::Parts;
use serde_json::{Value, json};
use shoal_manager_core::alerts::{FailureScope, Item};
use shoal_proto::model::*;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;
use crate::Tables;

const HOSTILE: &str = "@everyone <!here> <at>a</at> ```[a](https://b.example)``` /stop\r\nBcc: c@example.com \u{1f41f}";
const FIX: &str = "Run `shoal service logs web`.";
const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

fn parse(url: &str, secret: &str, kind: Option<ChannelKind>) -> Result<AlertChannelSpec, String> {
    let spec = AlertChannelSpec {
        url: Sensitive(url.to_owned()),
        secret: Sensitive(secret.to_owned()),
        ..AlertChannelSpec::default()
    };
    parse_channel(spec, kind)
}

/// Returns news of 30 problems with the longest texts.
fn message(url: &str, secret: &str) -> Message {
    let spec = parse(url, secret, None).unwrap();
    let channel = AlertChannel {
        id: AlertChannelId::from_random(1),
        meta: Meta::default(),
        spec,
        failure: None,
    };
    let problem = Problem {
        rule: Rule::CrashLoop,
        subject: ProblemSubject {
            id: "web".to_owned(),
            ..ProblemSubject::default()
        },
        severity: Severity::Critical,
        since: Timestamp(0),
        title: HOSTILE.repeat(100),
        cause: HOSTILE.repeat(100),
        fix: FIX.to_owned(),
        caused_by: None,
    };
    Message {
        id: "msg_1".to_owned(),
        purpose: shoal_manager_core::alerts::Purpose::News,
        channel: Arc::new(channel),
        swarm: "abc".to_owned(),
        swarm_name: "abc".to_owned(),
        recipients: Vec::new(),
        items: vec![Item::new(&problem, None, vec![HOSTILE.to_owned(); 100]); 10],
        records: vec![(ProblemId::from_random(1), Announced::Start(Severity::Critical)); 30],
    }
}

async fn format(message: &Message) -> (Parts, String) {
    let (head, body) = formats::request(message, Timestamp(7_000_000_000))
        .unwrap()
        .into_parts();
    (
        head,
        String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap(),
    )
}

async fn json_of(message: &Message) -> Value {
    serde_json::from_str(&format(message).await.1).unwrap()
}

fn check_text(text: &str, limit: usize) {
    assert!(text.len() <= limit, "{}", text.len());
    for part in ["Critical: ", "Cause: ", FIX, " more: run `shoal status`", "Swarm abc"] {
        assert!(text.contains(part), "{part} is missing in {text}");
    }
    assert!(!text.contains("\nBcc") && !text.contains('\r'), "{text}");
}

fn check_block(text: &Value, limit: usize) {
    let text = text.as_str().unwrap();
    check_text(text, limit);
    let inner = text.strip_prefix("```\n").unwrap().strip_suffix("\n```").unwrap();
    assert!(!inner.contains("``") && !inner.contains("@everyone"), "{text}");
}

#[tokio::test]
async fn log_lines_stay_text_and_take_only_the_room_that_is_left() {
    for url in ["https://discord.com/api/webhooks/1/a", "https://example.com/hook"] {
        let mut message = message(url, "");
        let item = &mut message.items[0];
        item.problem.cause = "It fails.".to_owned();
        item.affected.clear();
        item.excerpt.name = "web.1".to_owned();
        for number in 0..9 {
            item.excerpt.push(&format!("{number} {}", HOSTILE.repeat(10)));
        }
        item.excerpt.push("Fix: \x1b[1;31mno such table\x1b[0m\n");
        item.excerpt.push("\n");
        let document = json_of(&message).await;
        if message.channel.spec.kind == ChannelKind::Discord {
            check_block(&document["content"], 2000);
            let text = document["content"].as_str().unwrap();
            assert!(text.contains("\nLog of web.1:\n| "), "{text}");
            assert!(text.contains("\n| Fix: no such table\n\n"), "{text}");
        } else {
            let lines = document["data"]["logs"]["lines"].as_array().unwrap();
            assert_eq!(lines.len(), 5);
            assert_eq!(lines[4], "Fix: no such table");
        }
    }
}

#[test]
fn the_url_tells_the_kind() {
    for (url, kind, destination) in [
        ("https://hooks.slack.com/services/hidden", "slack", "hooks.slack.com"),
        (
            "https://ptb.discord.com/api/webhooks/1/hidden",
            "discord",
            "ptb.discord.com",
        ),
        (
            "https://a.westus.logic.azure.com:443/workflows?sig=hidden",
            "teams",
            "a.westus.logic.azure.com",
        ),
        (
            "https://a.environment.api.powerplatform.com/hidden",
            "teams",
            "a.environment.api.powerplatform.com",
        ),
        (
            "https://api.telegram.org/bot1:hidden/sendMessage?chat_id=-5",
            "telegram",
            "api.telegram.org",
        ),
        ("https://ntfy.sh/hidden", "ntfy", "ntfy.sh"),
        (
            "https://events.eu.pagerduty.com/v2/enqueue?routing_key=hidden",
            "pagerduty",
            "events.eu.pagerduty.com",
        ),
        (
            "smtps://a:hidden@example.com?from=a@example.com&to=b@example.com",
            "email",
            "example.com",
        ),
        (
            "http://a:hidden@notdiscord.com:81/hidden",
            "webhook",
            "notdiscord.com:81",
        ),
        (
            "https://hooks.slack.com.example.com/",
            "webhook",
            "hooks.slack.com.example.com",
        ),
    ] {
        let spec = parse(url, "", None).unwrap();
        assert_eq!(
            (spec.kind.to_string().as_str(), spec.destination.as_str()),
            (kind, destination)
        );
    }
    assert_eq!(
        parse("http://example.com/a", "", Some(ChannelKind::Ntfy)).unwrap().kind,
        ChannelKind::Ntfy
    );
    let [one, other] = [(); 2].map(|()| parse("http://example.com", "", None).unwrap().secret.0);
    assert!(one != other && secrets::signing_key(&one).is_ok());
}

#[test]
fn an_unusable_channel_is_refused_without_repeating_its_secrets() {
    let mail = |start: &str, end: &str| format!("{start}example.com?from=a@example.com&to=b@example.com{end}");
    for (url, secret) in [
        ("hidden", ""),
        ("hidden://example.com", ""),
        ("https://example.com/#hidden", ""),
        ("https://example.com/", "hidden"),
        ("https://hooks.slack.com/hidden", "hidden"),
        ("https://api.telegram.org/bothidden/sendMessage", ""),
        ("https://ntfy.sh", ""),
        ("https://ntfy.sh/a", "hidden\nX: y"),
        ("https://events.pagerduty.com/v2/enqueue", ""),
        ("smtp://example.com?from=a@example.com", ""),
        (&mail("smtp://a:hidden@", "&tls=off"), ""),
        (&mail("smtp://a:1/hidden@", ""), ""),
        (&mail("smtp://a:hidden@", ""), "hidden"),
        (&mail("smtp://a@", "&client_id=a&token_url=http://a/hidden"), "hidden"),
        (&mail("smtp://", ""), "hidden"),
        (&mail("smtp://", "&password=hidden"), ""),
        (&mail("smtp://", "%0d%0aBcc:c@example.com"), ""),
    ] {
        assert!(!parse(url, secret, None).expect_err(url).contains("hidden"), "{url}");
    }
    assert!(parse("https://example.com", "", Some(ChannelKind::Email)).is_err());
    let spec = parse("https://example.com", "", None).unwrap();
    assert!(
        parse_channel(
            AlertChannelSpec {
                ca_pem: "text".to_owned(),
                ..spec
            },
            None
        )
        .is_err()
    );
}

#[tokio::test]
async fn chats_get_bounded_text_without_markup_or_mentions() {
    let slack = json_of(&message("https://hooks.slack.com/a", "")).await;
    check_block(&slack["text"], 4000);
    assert!(!slack["text"].as_str().unwrap().contains('<'));

    let discord = message("https://discord.com/api/webhooks/1/a?thread_id=2", "");
    assert_eq!(format(&discord).await.0.uri.query(), Some("thread_id=2&wait=true"));
    let discord = json_of(&discord).await;
    check_block(&discord["content"], 2000);
    assert_eq!(discord["allowed_mentions"], json!({"parse": []}));

    let telegram = json_of(&message("https://api.telegram.org/bot1:a/sendMessage?chat_id=-5", "")).await;
    let text = telegram["text"].as_str().unwrap();
    check_text(text, 4096);
    assert_eq!(
        telegram["entities"],
        json!([{"type": "pre", "offset": 0, "length": text.encode_utf16().count()}])
    );
    assert_eq!(
        (&telegram["chat_id"], &telegram["parse_mode"]),
        (&json!("-5"), &Value::Null)
    );

    let (_, teams) = format(&message("https://a.logic.azure.com/a", "")).await;
    check_text(&teams, 28_000);
    assert!(!teams.contains("<at>") && !teams.contains("\"TextBlock\""), "{teams}");
}

#[test]
fn text_is_cut_between_characters_at_any_limit() {
    let message = message("https://ntfy.sh/a", "");
    for limit in 400..1500 {
        check_text(&message.text(limit, str::to_owned), limit);
    }
    for limit in 100..400 {
        assert!(message.text(limit, str::to_owned).len() <= limit);
    }
}

#[tokio::test]
async fn ntfy_and_mail_get_no_added_header() {
    let (head, body) = format(&message("https://ntfy.sh/a", "tk_a")).await;
    check_text(&body, 4095);
    assert!(head.headers["title"].to_str().unwrap().starts_with("=?UTF-8?B?"));
    assert_eq!(
        [&head.headers["priority"], &head.headers["authorization"]],
        ["5", "Bearer tk_a"]
    );

    let message = message(
        "smtp://example.com?from=a@example.com&to=b+ops@example.com,d@example.com",
        "",
    );
    let account = mail::Account::new(&secrets::parse_url(&message.channel.spec).unwrap(), "").unwrap();
    let mail = String::from_utf8(account.compose(&message).unwrap().formatted()).unwrap();
    let head = mail.split("\r\n\r\n").next().unwrap();
    assert!(
        mail.lines().all(|line| line.len() <= 998) && !head.contains("\nBcc"),
        "{mail}"
    );
    for header in [
        "To: b+ops@example.com, d@example.com",
        "Message-ID: <msg_1@example.com>",
        "Date: ",
        "text/plain",
    ] {
        assert!(head.contains(header), "{head}");
    }
}

#[tokio::test]
async fn pager_duty_resolves_the_incident_that_it_triggered_unless_the_swarm_is_a_copy() {
    let mut message = message("https://events.pagerduty.com/v2/enqueue", "key");
    let start = json_of(&message).await;
    assert_eq!([&start["routing_key"], &start["event_action"]], ["key", "trigger"]);
    assert_eq!(
        [
            &start["payload"]["severity"],
            &start["payload"]["custom_details"]["fix"]
        ],
        ["critical", FIX]
    );
    assert!(start["payload"]["summary"].as_str().unwrap().len() <= 1024);
    message.items[0].end = Some(ProblemEnd {
        at: Timestamp(0),
        is_removed: false,
    });
    message.items[0].problem.rule = Rule::NoRunningTask;
    let end = json_of(&message).await;
    assert_eq!(
        (&end["event_action"], &end["dedup_key"]),
        (&json!("resolve"), &start["dedup_key"])
    );
    message.swarm += " (restored)";
    assert_ne!(json_of(&message).await["dedup_key"], start["dedup_key"]);
}

#[tokio::test]
async fn a_webhook_is_signed_as_the_specification_says() {
    let example = r#"msg_p5jXN8AQM9LWM0D4loKWxJek.1614265330.{"test": 2432232314}"#;
    assert_eq!(
        formats::sign(SECRET, example).unwrap(),
        "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
    );
    let message = message("https://a:b%40@example.com/hook?c=d", SECRET);
    let (head, body) = format(&message).await;
    assert_eq!(head.uri, "https://example.com/hook?c=d");
    let headers =
        ["authorization", "webhook-id", "webhook-timestamp", "webhook-signature"].map(|name| &head.headers[name]);
    assert_eq!(
        headers,
        [
            "Basic YTpiQA==",
            "msg_1",
            "7",
            &formats::sign(SECRET, &format!("msg_1.7.{body}")).unwrap()
        ]
    );
    assert!(body.len() < 20_000);
    let body = json_of(&message).await;
    assert_eq!(
        [&body["type"], &body["timestamp"]],
        ["problem.started", "1970-01-01T00:00:00Z"]
    );
    assert_eq!(
        [&body["data"]["swarm"], &body["data"]["id"], &body["data"]["fix"]],
        ["abc", "crash_loop:web", FIX]
    );
}

/// Sends a test message to a receiver that writes `greeting`, and then what `answer` returns for each line.
async fn converse(url: &str, greeting: &str, answer: fn(&str) -> &'static str) -> (Result<(), SendError>, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let channel = message(&url.replace("HOST", &listener.local_addr().unwrap().to_string()), "").channel;
    let message = Message::test(&Tables::default(), &channel, Timestamp(0));
    let serve = async { answer_lines(listener.accept().await.unwrap().0, greeting, answer).await };
    tokio::join!(send(&message), serve)
}

/// Serves one connection, and returns what it has received.
async fn answer_lines(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    greeting: &str,
    answer: fn(&str) -> &'static str,
) -> String {
    let mut stream = BufReader::new(stream);
    stream.write_all(greeting.as_bytes()).await.unwrap();
    let mut received = String::new();
    let mut line = String::new();
    while stream.flush().await.is_ok() && stream.read_line(&mut line).await.is_ok_and(|length| length > 0) {
        received += &line;
        let _ = stream.write_all(answer(&std::mem::take(&mut line)).as_bytes()).await;
    }
    received
}

#[tokio::test]
async fn mail_logs_in_with_the_token_instead_of_the_clients_secret() {
    fn issuer(line: &str) -> &'static str {
        let response = "HTTP/1.0 200 OK\r\nContent-Length: 20\r\n\r\n{\"access_token\":\"t\"}";
        if line == "\r\n" { response } else { "" }
    }
    fn mail_server(line: &str) -> &'static str {
        match line.get(..4).unwrap_or(line) {
            "EHLO" => "250-a\r\n250 AUTH PLAIN XOAUTH2\r\n",
            "AUTH" => "235 a\r\n",
            "MAIL" | "RCPT" | ".\r\n" | "QUIT" => "250 a\r\n",
            "DATA" => "354 a\r\n",
            _ => "",
        }
    }
    let identity = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    let key = rustls_pki_types::PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(shoal_tls::provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key.into())
        .unwrap();
    let tls = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = listener.local_addr().unwrap();
    let url = format!("smtps://a@{host}?from=a@a.example&to=b@a.example&client_id=c&token_url=https://{host}/token");
    let mut channel = message(&url, "hidden").channel;
    Arc::make_mut(&mut channel).spec.ca_pem = identity.cert.pem();
    let test_message = Message::test(&Tables::default(), &channel, Timestamp(0));
    let sending = async { send(&test_message).await.unwrap() };
    let serving = async {
        let first = tls.accept(listener.accept().await.unwrap().0).await.unwrap();
        assert!(answer_lines(first, "", issuer).await.starts_with("POST /token "));
        let second = tls.accept(listener.accept().await.unwrap().0).await.unwrap();
        answer_lines(second, "220 a\r\n", mail_server).await
    };
    let ((), received) = tokio::join!(sending, serving);
    // This is `user=a^Aauth=Bearer t^A^A` in Base64.
    assert!(
        received.contains("AUTH XOAUTH2 dXNlcj1hAWF1dGg9QmVhcmVyIHQBAQ==\r\n"),
        "{received}"
    );
}

#[tokio::test]
async fn only_2xx_is_success_and_an_error_has_no_secret() {
    let url = "http://HOST/hidden";
    let accept = |line: &str| if line == "\r\n" { "HTTP/1.1 204 OK\r\n\r\n" } else { "" };
    assert_eq!(converse(url, "", accept).await.0, Ok(()));
    let redirect = |line: &str| {
        if line == "\r\n" {
            "HTTP/1.1 307 A\r\nLocation: /b\r\nContent-Length: 7\r\n\r\n/hidden"
        } else {
            ""
        }
    };
    let error = converse(url, "", redirect).await.0.unwrap_err().message;
    assert!(error.contains("307") && !error.contains("hidden"), "{error}");
    let limit = |line: &str| {
        if line == "\r\n" {
            "HTTP/1.1 429 A\r\nRetry-After: 9\r\nContent-Length: 0\r\n\r\n"
        } else {
            ""
        }
    };
    assert_eq!(
        converse(url, "", limit).await.0.unwrap_err().retry_after,
        Some(Duration::from_secs(9))
    );
}

#[tokio::test]
async fn a_closed_connection_may_concern_one_message_but_a_refused_one_concerns_all() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let message = message(&format!("http://{}/", listener.local_addr().unwrap()), "");
    let close = async { drop(listener.accept().await.unwrap()) };
    let (result, ()) = tokio::join!(send(&message), close);
    assert_eq!(result.unwrap_err().scope, FailureScope::Unclear);
    drop(listener);
    assert_eq!(send(&message).await.unwrap_err().scope, FailureScope::Channel);
}

#[tokio::test]
async fn a_server_without_tls_gets_mail_but_no_password() {
    let answer = |line: &str| match line.get(..4).unwrap_or(line) {
        "EHLO" => "250-a\r\n250 AUTH PLAIN LOGIN\r\n",
        "MAIL" | "RCPT" | "AUTH" | ".\r\n" | "QUIT" => "250 a\r\n",
        "DATA" => "354 a\r\n",
        _ => "",
    };
    let (result, received) = converse("smtp://HOST?from=a@example.com&to=b@example.com", "220 a\r\n", answer).await;
    assert_eq!(result, Ok(()));
    assert!(received.contains("Subject: Info: Test of the channel"), "{received}");
    let (result, received) = converse(
        "smtp://a:b@HOST?from=a@example.com&to=b@example.com",
        "220 a\r\n",
        answer,
    )
    .await;
    assert!(result.unwrap_err().message.contains("STARTTLS"));
    assert!(!received.contains("AUTH") && !received.contains("MAIL"), "{received}");
}

#[test]
fn a_response_gives_its_reason_and_its_scope() {
    let spec = parse("https://a.example/hidden?chat_id=-5", "", None).unwrap();
    for (status, body, expected, scope) in [
        (200_u16, "OK (not found)", "does not exist", FailureScope::Channel),
        (
            400,
            r#"{"description":"chat not found"}"#,
            "chat not found",
            FailureScope::Message,
        ),
        (401, "No key for /hidden", "No key for ...", FailureScope::Unclear),
        (429, "Slow down", "Slow down", FailureScope::Channel),
    ] {
        let response = hyper::Response::builder()
            .status(status)
            .body(bytes::Bytes::from(body))
            .unwrap();
        let error = http::interpret(&spec, &response).unwrap_err();
        assert!(error.message.contains(expected), "{error:?}");
        assert_eq!(error.scope, scope);
    }
}

#[tokio::test]
async fn a_refused_recipient_is_named_and_blocks_no_other() {
    let answer = |line: &str| match line.get(..4).unwrap_or(line) {
        "RCPT" if line.contains("bob@") => "550 5.1.1 No such user\r\n",
        "RCPT" if line.contains("eve@") => "450 4.2.0 Greylisted\r\n",
        "RCPT" if line.contains("max@") => "552 Mailbox full\r\n",
        "RCPT" if line.contains("sam@") => "550 5.2.2 Over quota\r\n",
        "RCPT" if line.contains("tim@") => "550 Mailbox is full\r\n",
        "RCPT" if !line.is_ascii() => "553 Invalid address\r\n",
        "MAIL" if line.contains("SMTPUTF8") => "555 Unsupported option\r\n",
        "EHLO" | "MAIL" | "RCPT" | ".\r\n" | "QUIT" => "250 a\r\n",
        "DATA" => "354 a\r\n",
        _ => "",
    };
    let url = "smtp://HOST?from=a@a.example&to=ops@m%C3%BCller.example,bob@a.example,ann@a.example,eve@a.example,\
               max@a.example,sam@a.example,tim@a.example";
    let (result, received) = converse(url, "220 a\r\n", answer).await;
    assert!(
        received.contains("Subject: ") && !received.contains("EHLO ["),
        "{received}"
    );
    let error = result.unwrap_err();
    let expected = "bob@a.example was refused: permanent error (550): 5.1.1 No such user";
    assert!(error.message.contains(expected), "{error:?}");
    let deferred = ["eve", "max", "sam", "tim"]
        .map(|name| format!("{name}@a.example"))
        .to_vec();
    let rejection = Some(expected.to_owned());
    assert_eq!(error.scope, FailureScope::Recipients { deferred, rejection });
}

/// Serves one mail. It hangs up on `bob` and `eve`, and finds the mailbox of `max` full after the data. Returns the
/// commands that named the recipients, if it has accepted the mail.
async fn serve_strictly(stream: tokio::net::TcpStream) -> Option<String> {
    let mut stream = BufReader::new(stream);
    stream.write_all(b"220 a\r\n").await.unwrap();
    let mut recipients = String::new();
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).await.unwrap() == 0 {
            return None;
        }
        let (reply, is_last) = match line.get(..4).unwrap_or(&line) {
            "RCPT" if line.contains("bob@") => ("550 5.1.1 No such user\r\n", true),
            "RCPT" if line.contains("eve@") => ("421 4.7.0 Closing\r\n", true),
            "RCPT" => {
                recipients += &line;
                ("250 a\r\n", false)
            }
            ".\r\n" if recipients.contains("max@") => ("552 Mailbox full\r\n", true),
            ".\r\n" => {
                stream.write_all(b"250 a\r\n").await.unwrap();
                return Some(recipients);
            }
            "EHLO" | "MAIL" => ("250 a\r\n", false),
            "DATA" => ("354 a\r\n", false),
            _ => ("", false),
        };
        stream.write_all(reply.as_bytes()).await.unwrap();
        if is_last {
            return None;
        }
    }
}

#[tokio::test]
async fn a_recipient_that_fails_the_whole_transaction_blocks_no_other() {
    for (name, reason, is_deferred) in [("bob", "550", false), ("eve", "421", true), ("max", "552", true)] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap();
        let address = format!("{name}@a.example");
        let message = message(
            &format!("smtp://{host}?from=a@a.example&to={address},ann@a.example"),
            "",
        );
        let serve = async {
            let mut accepted = Vec::new();
            for _connection in 0..3 {
                accepted.extend(serve_strictly(listener.accept().await.unwrap().0).await);
            }
            accepted
        };
        let (result, accepted) = tokio::join!(send(&message), serve);
        assert_eq!(accepted, ["RCPT TO:<ann@a.example>\r\n"], "{name}");
        let error = result.unwrap_err();
        assert!(error.message.contains(reason), "{error:?}");
        let FailureScope::Recipients { deferred, rejection } = error.scope else {
            panic!("{error:?}");
        };
        assert_eq!(deferred.contains(&address), is_deferred, "{name}");
        assert_eq!(rejection.is_none(), is_deferred, "{name}");
    }
}

#[test]
fn mail_greets_with_a_full_name_and_quotes_no_password() {
    for (hostname, expected) in [
        ("h.b.example", "h.b.example"),
        ("h", "h.a.example"),
        ("localhost", "a.example"),
    ] {
        assert_eq!(mail::greeting_name(hostname, "a.example").to_string(), expected);
    }
    let spec = parse("smtp://a@a.example?from=a@a.example&to=a@a.example", "hidden", None).unwrap();
    let account = mail::Account::new(&secrets::parse_url(&spec).unwrap(), "hidden").unwrap();
    assert_eq!(
        account.describe(&"5.7.139 hidden aGlkZGVu AGEAaGlkZGVu"),
        "5.7.139 ... ... ..."
    );
}

#[tokio::test]
async fn a_token_is_requested_with_the_clients_credentials() {
    let client = oauth::OAuthClient {
        token_url: "https://a.example/token".to_owned(),
        id: "app".to_owned(),
        scope: Some("mail".to_owned()),
    };
    assert!(client.is_valid());
    let body = client.request("a&b").unwrap().into_body().collect().await.unwrap();
    assert_eq!(
        body.to_bytes(),
        "grant_type=client_credentials&client_id=app&client_secret=a%26b&scope=mail"
    );
}
