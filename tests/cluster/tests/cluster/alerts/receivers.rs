//! Runs `receivers.py` on the spare host, adds a channel for each of its services, and reads what arrives.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use shoal_cluster_tests::{Follower, Swarm};

const SCRIPT: &str = include_str!("receivers.py");
const TIMEOUT: Duration = Duration::from_secs(90);

/// Each URL and password contains this word, except the webhook's key, which has it in base64.
pub(super) const SECRETS: [&str; 2] = ["sesame", "c2VzYW1l"];

/// The kind, which is also the channel's name, the URL and the password.
pub(super) const CHANNELS: [(&str, &str, &str); 8] = [
    ("slack", "https://hooks.slack.com/services/T0/B0/sesame", ""),
    ("discord", "https://discord.com/api/webhooks/1/sesame", ""),
    (
        "teams",
        "https://prod-1.westus.logic.azure.com/workflows/1/triggers/manual/paths/invoke?sig=sesame",
        "",
    ),
    (
        "telegram",
        "https://api.telegram.org/bot1:sesame/sendMessage?chat_id=-100123",
        "",
    ),
    ("ntfy", "https://ntfy.sh/sesame", "tk_sesame"),
    (
        "pagerduty",
        "https://events.pagerduty.com/v2/enqueue",
        "sesame00000000000000000000000000",
    ),
    (
        "email",
        "smtp://shoal@mail.shop.test?from=shoal@shop.test&to=ops@shop.test,dev@shop.test",
        "sesame",
    ),
    (
        "webhook",
        "https://hooks.shop.test/sesame",
        "whsec_c2VzYW1lc2VzYW1lc2VzYW1lc2VzYW1l",
    ),
];

pub(super) struct Receivers(Follower);

/// The start or the end of one problem. A message can have several.
#[derive(Debug)]
struct Notice {
    is_end: bool,
    /// It begins with the headline.
    text: String,
}

impl Notice {
    fn is_about(&self, title: &str) -> bool {
        self.text
            .lines()
            .next()
            .is_some_and(|headline| headline.contains(title))
    }
}

impl Receivers {
    /// Restarts the hosts so that the services' real names lead to the stand-ins, caps the rules' delays, and adds the
    /// channels.
    pub(super) fn start(swarm: &mut Swarm, delay: &str) -> Self {
        let number = swarm.hosts.len() + 1;
        fs::write(swarm.directory().join("receivers.py"), SCRIPT).unwrap();
        // Debian's aiosmtpd is installed only for Debian's Python.
        let mut python = swarm.lan.command(number, "/usr/bin/python3");
        python
            .args(["receivers.py", &swarm.lan.address(number)])
            .current_dir(swarm.directory());
        let mut script = Follower::start(&mut python);
        script.wait("start", TIMEOUT, |lines| lines.iter().any(|line| line == "ready"));
        for host in 0..swarm.hosts.len() {
            swarm.hosts[host].power_off();
            power_on(swarm, host);
        }
        swarm.wait_ready(swarm.hosts.len());
        // These depend on the machine that runs the tests.
        for rule in ["node_pressure", "disk_filling_up", "disk_full"] {
            swarm.cli_ok(&format!("alert silence --for 1h --problem {rule}"));
        }
        swarm.cli_ok(&format!("swarm update --alert-delay {delay}"));

        let directory = swarm.directory().display();
        let add = format!("alert add --ca {directory}/ca.pem");
        for (kind, url, password) in CHANNELS {
            fs::write(swarm.directory().join("password"), password).unwrap();
            let flag = if password.is_empty() {
                String::new()
            } else {
                format!("--password-file {directory}/password")
            };
            swarm.cli_ok(&format!("{add} {flag} {kind} {url}"));
        }
        swarm.cli_ok(&format!("{add} --heartbeat heartbeat https://hc-ping.com/sesame"));
        Self(script)
    }

    /// Waits until the receiver has the start of a problem, and checks that it contains `parts`.
    #[track_caller]
    pub(super) fn wait_start(&mut self, kind: &str, title: &str, parts: &[&str]) {
        let text = self.wait(kind, title, false);
        for part in parts {
            assert!(text.contains(part), "{kind} did not get {part:?} in {text}");
        }
    }

    #[track_caller]
    pub(super) fn wait_end(&mut self, kind: &str, title: &str) {
        self.wait(kind, title, true);
    }

    #[track_caller]
    pub(super) fn wait(&mut self, kind: &str, title: &str, is_end: bool) -> String {
        let find = |lines: &[String]| {
            notices(lines, kind)
                .into_iter()
                .find(|it| it.is_end == is_end && it.is_about(title))
        };
        let what = format!("{} of {title:?} for {kind}", if is_end { "end" } else { "start" });
        find(self.0.wait(&what, TIMEOUT, |lines| find(lines).is_some()))
            .unwrap()
            .text
    }

    /// Waits for a heartbeat that arrives after this call.
    pub(super) fn wait_heartbeat(&mut self) {
        let before = self.heartbeats();
        self.0.wait("heartbeat", TIMEOUT, |lines| {
            messages(lines, "heartbeat").len() > before
        });
    }

    pub(super) fn heartbeats(&mut self) -> usize {
        messages(self.read(), "heartbeat").len()
    }

    /// Checks that the receiver has the start and then the end of each problem once, and nothing else.
    #[track_caller]
    pub(super) fn assert_only(&mut self, kind: &str, titles: &[&str]) {
        let all = notices(self.read(), kind);
        for title in titles {
            let ends: Vec<bool> = all.iter().filter(|it| it.is_about(title)).map(|it| it.is_end).collect();
            assert_eq!(ends, [false, true], "{title:?} for {kind}: {all:#?}");
        }
        assert_eq!(all.len(), 2 * titles.len(), "{kind} got other problems: {all:#?}");
    }

    /// Returns all lines that the script has printed so far. It fails if the script has refused a request.
    fn read(&mut self) -> &[String] {
        assert_eq!(self.0.try_line(r#""refused""#, Duration::ZERO), None);
        self.0.seen()
    }
}

/// Also cuts the link. A kernel that still answers would mean that only the daemon has stopped.
pub(super) fn power_off(swarm: &mut Swarm, host: usize) {
    swarm.hosts[host].partition();
    swarm.hosts[host].power_off();
}

pub(super) fn power_on(swarm: &mut Swarm, host: usize) {
    swarm.hosts[host].heal();
    let file = swarm.directory().join("hosts");
    swarm.hosts[host].start_with_hosts_file(&file);
}

fn messages(lines: &[String], kind: &str) -> Vec<String> {
    let mut texts = Vec::new();
    for event in lines.iter().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        assert!(event["refused"].is_null(), "{event}");
        assert!(
            !event.to_string().contains(SECRETS[0]),
            "a message has a secret: {event}"
        );
        if event["kind"] == kind {
            texts.push(event["text"].as_str().unwrap().to_owned());
        }
    }
    texts
}

/// Splits the messages at their headlines. Test messages have the severity "Info", and are left out.
fn notices(lines: &[String], kind: &str) -> Vec<Notice> {
    let mut notices = Vec::new();
    for message in messages(lines, kind) {
        let mut found: Vec<Notice> = Vec::new();
        for line in message.lines() {
            let is_end = line.starts_with("Resolved") || line.starts_with("Removed");
            if is_end || line.starts_with("Critical: ") || line.starts_with("Warning: ") {
                found.push(Notice {
                    is_end,
                    text: line.to_owned(),
                });
            } else if let Some(notice) = found.last_mut() {
                notice.text += &format!("\n{line}");
            }
        }
        notices.extend(found);
    }
    notices.retain(|notice| !notice.is_about("Test of the channel"));
    notices
}
