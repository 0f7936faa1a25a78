//! Applies the instructions that change an image's configuration, for builds and for `--change` of commit and import.

use std::collections::{BTreeMap, BTreeSet};

use shoal_image::{ContainerConfig, Healthcheck, ImageConfig};
use shoal_runtime::signal::Signal;
use shoal_syntax::duration;

use crate::budget::Budget;
use crate::dockerfile::{Command, Instruction, Kind, Scope, Setting, parse_instructions};
use crate::error::BuildError;
use crate::paths::absolute;

/// Applies the instructions of `docker commit --change` or `docker import --change`. Does no I/O.
///
/// # Errors
/// Fails if an instruction is malformed or would change files. The configuration may then be partly changed.
pub fn apply_changes(config: &mut ImageConfig, changes: &[String]) -> Result<(), BuildError> {
    let mut editor = Editor::default();
    let budget = Budget::default();
    for instruction in parse_instructions(&changes.join("\n"), '\\')? {
        let Kind::Config(setting) = &instruction.kind else {
            return Err(BuildError::invalid(format!(
                "{} is not a valid change command",
                instruction.keyword()
            )));
        };
        editor.apply(
            config,
            &instruction,
            setting,
            &Scope::new('\\', &BTreeMap::new(), &config.config.env, &budget),
        )?;
    }
    Ok(())
}

/// The state that the instructions of one stage share.
#[derive(Debug, Default)]
pub(super) struct Editor {
    has_cmd: bool,
    /// The names that `ENV` has set since the caller last emptied this list.
    pub(super) assigned: Vec<String>,
}

impl Editor {
    /// Applies one instruction to the configuration. Returns the instruction as the image's history shows it.
    pub(super) fn apply(
        &mut self,
        image: &mut ImageConfig,
        instruction: &Instruction,
        setting: &Setting,
        scope: &Scope,
    ) -> Result<String, BuildError> {
        let config = &mut image.config;

        Ok(match setting {
            Setting::Cmd(command) => {
                self.has_cmd = true;
                let words = command_line(config, command);
                let history = format!("CMD {words:?}");
                config.cmd = Some(words);
                history
            }
            Setting::Entrypoint(command) => {
                // The base image's command was meant for its own entrypoint, so it is dropped unless this stage has set
                // one.
                if !self.has_cmd {
                    config.cmd = None;
                }
                let words = command_line(config, command);
                let history = format!("ENTRYPOINT {words:?}");
                config.entrypoint = Some(words);
                history
            }
            Setting::Env(text) => assign("ENV", text, scope, |name, value| {
                self.assigned.push(name.to_owned());
                set_variable(&mut config.env, name, value);
            })?,
            Setting::Label(text) => assign("LABEL", text, scope, |name, value| {
                config.labels.insert(name.to_owned(), value.to_owned());
            })?,
            Setting::Expose(words) => {
                let text = scope.expand(&words.join(" "))?;
                for word in text.split_whitespace() {
                    add_sorted(&mut config.exposed_ports, ports(word)?);
                }
                format!("EXPOSE {text}")
            }
            Setting::Volume(words) => {
                let paths = words
                    .iter()
                    .map(|word| scope.expand(word.trim()))
                    .collect::<Result<Vec<_>, _>>()?;
                if paths.iter().any(String::is_empty) {
                    return Err(BuildError::invalid("VOLUME specified can not be an empty string"));
                }
                add_sorted(&mut config.volumes, paths.clone());
                format!("VOLUME {paths:?}")
            }
            Setting::Healthcheck(command) => {
                config.healthcheck = Some(health_check(instruction, command.as_ref())?);
                instruction.text.clone()
            }
            Setting::Onbuild(trigger) => {
                config.on_build.get_or_insert_default().push(trigger.clone());
                format!("ONBUILD {trigger}")
            }
            Setting::Shell(words) => {
                config.shell = Some(words.clone());
                format!("SHELL {words:?}")
            }
            Setting::StopSignal(word) => {
                config.stop_signal = signal(scope.expand(word)?)?;
                format!("STOPSIGNAL {}", config.stop_signal)
            }
            Setting::User(word) => {
                config.user = scope.expand(word)?;
                format!("USER {}", config.user)
            }
            Setting::Workdir(word) => {
                config.working_dir = absolute(&config.working_dir, &scope.expand(word)?);
                format!("WORKDIR {}", config.working_dir)
            }
            Setting::Maintainer(name) => {
                image.author.clone_from(name);
                format!("MAINTAINER {name}")
            }
        })
    }
}

/// Returns a command's arguments. The shell form runs in the image's shell.
pub(super) fn command_line(config: &ContainerConfig, command: &Command) -> Vec<String> {
    match command {
        Command::Exec(words) => words.clone(),
        Command::Shell(text) => {
            let mut words = match &config.shell {
                Some(shell) if !shell.is_empty() => shell.clone(),
                Some(_) | None => vec!["/bin/sh".to_owned(), "-c".to_owned()],
            };
            words.push(text.clone());
            words
        }
    }
}

/// Expands `name=value ...` or `name value`, calls `set` for each pair, and returns the text for the image's history.
/// All values are expanded in the same scope, so in `ENV a=1 b=$a`, `b` gets the earlier value of `a`.
fn assign(keyword: &str, text: &str, scope: &Scope, mut set: impl FnMut(&str, &str)) -> Result<String, BuildError> {
    let mut history = keyword.to_owned();
    for (name, value) in split_pairs(keyword, text, scope)? {
        let name = scope.expand(name)?;
        let value = scope.expand(value)?;
        if name.is_empty() {
            return Err(BuildError::invalid(format!("{keyword} names can not be blank")));
        }
        set(&name, &value);
        history.extend([" ", &name, "=", &value]);
    }
    Ok(history)
}

/// Splits `name=value ...` or `name value` into names and values, without expanding them.
fn split_pairs<'a>(keyword: &str, text: &'a str, scope: &Scope) -> Result<Vec<(&'a str, &'a str)>, BuildError> {
    let words: Vec<&str> = scope.split(text).collect();
    let uses_equals_signs = words.first().is_some_and(|first| first.contains('='));
    if !uses_equals_signs {
        let Some((name, value)) = text.split_once(char::is_whitespace) else {
            return Err(BuildError::invalid(format!("{keyword} must have two arguments")));
        };
        return Ok(vec![(name, value.trim_start())]);
    }
    let mut pairs = Vec::new();
    for word in words {
        let Some(pair) = word.split_once('=') else {
            let message = format!("Syntax error - can't find = in {word:?}. Must be of the form: name=value");
            return Err(BuildError::invalid(message));
        };
        pairs.push(pair);
    }
    Ok(pairs)
}

fn set_variable(env: &mut Vec<String>, name: &str, value: &str) {
    let entry = format!("{name}={value}");
    match env.iter_mut().find(|known| known.split('=').next() == Some(name)) {
        Some(known) => *known = entry,
        None => env.push(entry),
    }
}

/// Adds values to a list, and leaves it sorted and without duplicates.
fn add_sorted(set: &mut Vec<String>, new: Vec<String>) {
    *set = set.drain(..).chain(new).collect::<BTreeSet<_>>().into_iter().collect();
}

/// Parses `PORT[-PORT][/PROTOCOL]`. Like Docker, it skips a host address and port before it.
fn ports(word: &str) -> Result<Vec<String>, BuildError> {
    let (range, protocol) = word.split_once('/').unwrap_or((word, ""));
    let range = range.rsplit(':').next().unwrap_or(range);
    let protocol = if protocol.is_empty() {
        "tcp".to_owned()
    } else {
        protocol.to_ascii_lowercase()
    };
    if !matches!(protocol.as_str(), "tcp" | "udp" | "sctp") {
        return Err(BuildError::invalid(format!(
            "invalid proto: {protocol}: use tcp, udp or sctp"
        )));
    }
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    match (first.parse::<u16>(), last.parse::<u16>()) {
        (Ok(first), Ok(last)) if first <= last => Ok((first..=last).map(|port| format!("{port}/{protocol}")).collect()),
        _ => Err(BuildError::invalid(format!(
            "invalid containerPort: {range}: write for example 80 or 8000-8009/udp"
        ))),
    }
}

fn signal(name: String) -> Result<String, BuildError> {
    match Signal::parse(&name) {
        Ok(_) => Ok(name),
        Err(_) => Err(BuildError::invalid(format!(
            "invalid signal: {name}: use a name or number such as SIGTERM or 15"
        ))),
    }
}

fn health_check(instruction: &Instruction, command: Option<&Command>) -> Result<Healthcheck, BuildError> {
    let test = match command {
        None => vec!["NONE".to_owned()],
        Some(Command::Exec(words)) => [&["CMD".to_owned()], words.as_slice()].concat(),
        Some(Command::Shell(text)) if text.is_empty() => {
            return Err(BuildError::invalid("Missing command after HEALTHCHECK CMD"));
        }
        Some(Command::Shell(text)) => vec!["CMD-SHELL".to_owned(), text.clone()],
    };
    // A missing flag gives 0, which means the default. Any other duration must be at least a millisecond.
    let nanos = |name: &str| match instruction.flag(name).map_or(Ok(0), duration::parse_nanos) {
        Ok(nanos @ (0 | 1_000_000..)) => Ok(nanos),
        Ok(_) => Err(BuildError::invalid(format!(
            "Interval \"{name}\" cannot be less than 1ms"
        ))),
        Err(error) => Err(BuildError::invalid(error.to_string())),
    };
    let retries = instruction.flag("retries").unwrap_or("0");
    let invalid_retries = |_| {
        BuildError::invalid(format!(
            "invalid --retries {retries:?}: use a number that is not negative"
        ))
    };
    Ok(Healthcheck {
        test,
        interval: nanos("interval")?,
        timeout: nanos("timeout")?,
        start_period: nanos("start-period")?,
        start_interval: nanos("start-interval")?,
        retries: retries.parse::<u32>().map_err(invalid_retries)?.into(),
    })
}
