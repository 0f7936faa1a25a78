//! `shoal alert`: manages the channels that are notified of the swarm's problems, and the silences that hold those
//! notifications back.
//!
//! A channel's URL and password are credentials, so no message of these commands repeats them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use shoal_api::types::{Channel, ChannelRequest, Service, Silence, SystemInfo};
use shoal_client::Client;
use shoal_compose::STACK_LABEL;
use shoal_console::error::{EXIT_SUCCESS, Error, try_each};
use shoal_console::human;
use shoal_console::input::{read_hidden, read_text};
use shoal_console::limits::KEY_BYTES_MAX;
use shoal_console::streams::{note, print_line};
use shoal_syntax::duration::parse_with_days;
use shoal_syntax::problem::{ChannelKind, Severity};

use crate::flags::enum_value::parse_enum;
use crate::flags::pem::pem_file;
use crate::output::{ListFormat, Listing, Row};

const CHANNELS: &str = "/shoal/alerts/channels";
const SILENCES: &str = "/shoal/alerts/silences";

/// The first format version whose daemons send reminders and logs. Earlier ones would ignore those settings.
const REMINDERS_AND_LOGS_FORMAT: u32 = 17;

#[derive(Subcommand, Debug)]
pub(crate) enum AlertCommand {
    /// Add a channel that is notified of problems
    #[command(visible_alias = "create")]
    Add(AddArgs),
    /// List channels, with the error of each that fails
    #[command(visible_alias = "list")]
    Ls(ListFormat),
    /// Remove channels
    #[command(visible_alias = "remove")]
    Rm {
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Hold back the notifications of matching problems, or of all, for a time
    Silence(SilenceArgs),
    /// Send a test message to a channel
    Test { name: String },
}

#[derive(Args, Debug)]
pub(crate) struct AddArgs {
    name: String,
    /// The receiver's URL, a file that contains it, or - for STDIN
    url: String,
    /// The format, if the URL does not tell it ("slack", "discord", "teams", "telegram", "ntfy", "pagerduty", "email", "webhook")
    #[arg(long, value_name = "kind", value_parser = parse_enum::<ChannelKind>)]
    kind: Option<ChannelKind>,
    /// Send no messages, but request the URL regularly, so that its receiver notices if the swarm is gone
    #[arg(long, conflicts_with_all = ["kind", "stack", "severity", "releases", "remind", "logs"])]
    heartbeat: bool,
    /// Only the problems of these stacks
    #[arg(long, value_name = "list", value_delimiter = ',')]
    stack: Vec<String>,
    /// The lowest severity that is sent ("info", "warning", "critical") (default "warning")
    #[arg(long, value_name = "severity", value_parser = parse_enum::<Severity>)]
    severity: Option<Severity>,
    /// Also announce successful releases
    #[arg(long)]
    releases: bool,
    /// Repeat open critical problems at this interval, such as 30m
    #[arg(long, value_name = "duration", value_parser = parse_with_days)]
    remind: Option<Duration>,
    /// Quote the last log lines of a failing task; the channel's readers then see whatever it prints
    #[arg(long)]
    logs: bool,
    /// Take the password, token or signing secret from STDIN, after the URL if that is there too
    #[arg(long, conflicts_with = "password_file")]
    password_stdin: bool,
    /// Read the password, token or signing secret from a file
    #[arg(long, value_name = "file")]
    password_file: Option<PathBuf>,
    /// PEM file with the CA of a receiver that the managers do not trust
    #[arg(long, value_name = "file", value_parser = pem_file)]
    ca: Option<String>,
}

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct SilenceArgs {
    #[command(subcommand)]
    command: Option<SilenceCommand>,
    /// How long the silence lasts, such as 2h or 7d
    #[arg(long = "for", value_name = "duration", required = true, value_parser = parse_with_days)]
    duration: Option<Duration>,
    /// Only this rule, such as node_down, or the problem with this ID
    #[arg(long, value_name = "string")]
    problem: Option<String>,
    /// Only the problems of this stack
    #[arg(long, value_name = "name")]
    stack: Option<String>,
    /// Only the problems of this service
    #[arg(long, value_name = "name")]
    service: Option<String>,
    /// Only the problems of this node
    #[arg(long, value_name = "name")]
    node: Option<String>,
    /// The reason, for others to read
    #[arg(long, value_name = "string")]
    comment: Option<String>,
}

#[derive(Subcommand, Debug)]
enum SilenceCommand {
    /// List silences
    #[command(visible_alias = "list")]
    Ls(ListFormat),
    /// End silences
    #[command(visible_alias = "remove")]
    Rm {
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
}

impl AlertCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        let outcome = match self {
            Self::Add(args) => add(args, client).await,
            Self::Ls(format) => list_channels(&format, client).await,
            Self::Rm { names } => remove(client, CHANNELS, &names, "remove the channel").await,
            Self::Silence(args) => match &args.command {
                None => silence(args, client).await,
                Some(SilenceCommand::Ls(format)) => list_silences(format, client).await,
                Some(SilenceCommand::Rm { ids }) => remove(client, SILENCES, ids, "end the silence").await,
            },
            Self::Test { name } => send_test_message(&name, client).await,
        };
        outcome.map(|()| EXIT_SUCCESS).map_err(Error::or_unsupported)
    }
}

async fn send_test_message(name: &str, client: &Client) -> Result<(), Error> {
    let path = path_of(CHANNELS, name)? + "/test";
    client.post(path, "test the channel").done().await?;
    print_line(&format!("The receiver of {name} accepted the test message."))
}

impl AddArgs {
    /// Returns the receiver's URL. The argument is the URL itself, a file that contains it, or `-` for standard input.
    fn read_url(&self) -> Result<String, Error> {
        match self.url.as_str() {
            "-" => read_hidden("URL:"),
            url if url.contains("://") => Ok(url.to_owned()),
            path if Path::new(path).exists() => read_text(Path::new(path), KEY_BYTES_MAX),
            _ => Err(Error::usage(
                "the URL has no scheme and is not a file",
                "start it with https://, for example",
            )),
        }
    }

    /// Returns an empty string if no flag asks for a password.
    fn read_password(&self) -> Result<String, Error> {
        let text = match &self.password_file {
            Some(path) => read_text(path, KEY_BYTES_MAX)?,
            None if self.password_stdin => read_hidden("Password:")?,
            None => return Ok(String::new()),
        };
        let password = text.trim_end_matches(['\r', '\n']);
        check_one_line("password", password)?;
        if password.is_empty() {
            return Err(Error::usage(
                "the password is empty",
                "give it as one line, or omit the flag",
            ));
        }
        Ok(password.to_owned())
    }
}

fn check_one_line(what: &str, text: &str) -> Result<(), Error> {
    if text.contains(['\r', '\n']) {
        return Err(Error::usage(
            format!("the {what} has more than one line"),
            "remove the other lines",
        ));
    }
    Ok(())
}

async fn add(args: AddArgs, client: &Client) -> Result<(), Error> {
    let url = args.read_url()?;
    check_one_line("URL", url.trim())?;
    let password = args.read_password()?;
    if args.remind.is_some() || args.logs {
        let info: SystemInfo = client.get("/info", "check the daemon's version").fetch().await?;
        if info.format_version < REMINDERS_AND_LOGS_FORMAT {
            return Err(Error::usage(
                "this daemon is too old for reminders and logs",
                "first run `shoal swarm upgrade`",
            ));
        }
    }
    let request = ChannelRequest {
        name: args.name,
        url: url.trim().to_owned(),
        kind: if args.heartbeat {
            Some(ChannelKind::Heartbeat)
        } else {
            args.kind
        },
        password,
        ca: args.ca.unwrap_or_default(),
        stacks: args.stack,
        severity: args.severity.unwrap_or_default(),
        releases: args.releases,
        reminder_interval: args
            .remind
            .map(|interval| u64::try_from(interval.as_nanos()).unwrap_or(u64::MAX)),
        logs: args.logs,
    };
    let channel: Channel = client.post(CHANNELS, "add the channel").json(&request).fetch().await?;
    note(&format!(
        "Added the {} channel {name}. Try it with `shoal alert test {name}`.",
        channel.kind,
        name = channel.name
    ));
    warn_of_unknown_stacks(&request.stacks, client).await;
    if channel.signing_secret.is_empty() {
        return Ok(());
    }
    note("Its requests are signed with this secret, which is not shown again:");
    print_line(&channel.signing_secret)
}

/// Warns of a name that may be a typo. It is not refused, because the stack may be deployed later. A failed lookup only
/// loses the warning, because the channel has been added.
async fn warn_of_unknown_stacks(stacks: &[String], client: &Client) {
    if stacks.is_empty() {
        return;
    }
    let listing: Result<Vec<Service>, Error> = client.get("/services", "list the services").fetch().await;
    let Ok(services) = listing else { return };
    let known: BTreeSet<&str> = services
        .iter()
        .filter_map(|service| service.spec.labels.get(STACK_LABEL))
        .map(String::as_str)
        .collect();
    let existing = if known.is_empty() {
        "the swarm has no stacks".to_owned()
    } else {
        format!("the stacks are: {}", Vec::from_iter(known.iter().copied()).join(", "))
    };
    for stack in stacks.iter().filter(|stack| !known.contains(stack.as_str())) {
        note(&format!(
            "WARNING: stack {stack} does not exist, so the channel gets no alerts for it until it is deployed; {existing}"
        ));
    }
}

async fn list_channels(format: &ListFormat, client: &Client) -> Result<(), Error> {
    let channels: Vec<Channel> = client.get(CHANNELS, "list the channels").fetch().await?;
    let row = |channel: Channel| {
        let remind = channel
            .reminder_interval
            .map(|nanos| format!("{:?}", Duration::from_nanos(nanos)));
        let failing_since = channel.failing_since.map(|since| human::timestamp(since.0));
        Row::default()
            .with("Name", channel.name)
            .with("Kind", channel.kind.to_string())
            .with("Destination", channel.destination)
            .with("Stacks", channel.stacks.join(","))
            .with("Severity", channel.severity.to_string())
            .with_flag("Releases", channel.releases)
            .with("Remind", remind.unwrap_or_default())
            .with_flag("Logs", channel.logs)
            .with("Error", channel.error)
            .with("FailingSince", failing_since.unwrap_or_default())
    };
    format.print(&Listing {
        table: vec![
            ("Name", "NAME"),
            ("Kind", "KIND"),
            ("Destination", "DESTINATION"),
            ("Stacks", "STACKS"),
            ("Severity", "SEVERITY"),
            ("Releases", "RELEASES"),
            ("Error", "ERROR"),
        ],
        extra_columns: vec![
            ("FailingSince", "FAILING SINCE"),
            ("Remind", "REMIND"),
            ("Logs", "LOGS"),
        ],
        identifier: "Name",
        rows: channels.into_iter().map(row).collect(),
    })
}

async fn silence(args: SilenceArgs, client: &Client) -> Result<(), Error> {
    // The daemon takes an empty value to match everything. Refuse it, because it may come from an unset variable in a
    // script, and would silence more than was meant.
    let matchers = [&args.problem, &args.stack, &args.service, &args.node];
    if matchers.iter().any(|value| value.as_deref() == Some("")) {
        return Err(Error::usage(
            "--problem, --stack, --service or --node is empty",
            "give a name, or omit the flag",
        ));
    }
    let duration_nanos = args.duration.unwrap_or_default().as_nanos();
    let request = Silence {
        problem: args.problem.unwrap_or_default(),
        stack: args.stack.unwrap_or_default(),
        service: args.service.unwrap_or_default(),
        node: args.node.unwrap_or_default(),
        comment: args.comment.unwrap_or_default(),
        duration: u64::try_from(duration_nanos).unwrap_or(u64::MAX),
        ..Silence::default()
    };
    let added: Silence = client.post(SILENCES, "add the silence").json(&request).fetch().await?;
    print_line(&added.id)
}

async fn list_silences(format: &ListFormat, client: &Client) -> Result<(), Error> {
    let silences: Vec<Silence> = client.get(SILENCES, "list the silences").fetch().await?;
    let row = |silence: Silence| {
        Row::default()
            .with("ID", silence.id)
            .with("Problem", silence.problem)
            .with("Stack", silence.stack)
            .with("Service", silence.service)
            .with("Node", silence.node)
            .with("Until", human::timestamp_unix(silence.until.0.unix_timestamp()))
            .with("Author", silence.author)
            .with("Comment", silence.comment)
    };
    format.print(&Listing {
        table: vec![
            ("ID", "ID"),
            ("Problem", "PROBLEM"),
            ("Stack", "STACK"),
            ("Service", "SERVICE"),
            ("Node", "NODE"),
            ("Until", "UNTIL"),
            ("Author", "AUTHOR"),
            ("Comment", "COMMENT"),
        ],
        extra_columns: Vec::new(),
        identifier: "ID",
        rows: silences.into_iter().map(row).collect(),
    })
}

/// Returns the API path of a channel or a silence. A name with a slash, such as a URL given by mistake, is refused: it
/// would select an unknown endpoint, and the error would blame an older daemon.
fn path_of(collection: &str, name: &str) -> Result<String, Error> {
    if name.is_empty() || name.contains('/') {
        return Err(Error::usage(
            "the name is empty or contains a slash",
            "give a channel's name or a silence's ID",
        ));
    }
    Ok(format!("{collection}/{name}"))
}

/// Deletes each name from `collection`, which is [`CHANNELS`] or [`SILENCES`], and continues after a failure.
async fn remove(client: &Client, collection: &str, names: &[String], action: &'static str) -> Result<(), Error> {
    let remove_one = async |name: &str| {
        client
            .delete(path_of(collection, name)?, action)
            .done()
            .await
            .map_err(Error::or_unsupported)?;
        print_line(name)
    };
    let (_, failures) = try_each(names, remove_one).await;
    Error::all(failures)
}
