//! Plans `RUN`: the command, its environment, its network and its mounts.
//!
//! The plan names secrets but never holds their values, so they cannot reach the history or a cache key.

use std::collections::BTreeMap;

use serde::Serialize;

use super::config::command_line;
use super::draft::{StagePlanner, check_literal_source};
use super::{Action, Origin, parse_bool};
use crate::dockerfile::{Command, Instruction, Scope, with_heredocs};
use crate::error::BuildError;
use crate::paths::{absolute, relative};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct RunCommand {
    pub(crate) args: Vec<String>,
    /// A here-document that begins with `#!`. It is provided as the executable file `args[0]`.
    pub(crate) script: Option<String>,
    /// The image's environment and the declared arguments.
    pub(crate) env: Vec<String>,
    /// Proxy arguments that the Dockerfile does not declare. They are left out of the cache key, because they differ
    /// between hosts and may hold passwords.
    #[serde(skip)]
    pub(crate) proxies: Vec<String>,
    pub(crate) user: String,
    pub(crate) working_dir: String,
    pub(crate) network: Network,
    pub(crate) mounts: Vec<Mount>,
    pub(crate) secrets: Vec<Secret>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) ssh: Vec<SshMount>,
    /// Directories that the command finds even if no layer has them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) volumes: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize)]
pub(crate) enum Network {
    /// The build's network.
    #[default]
    Default,
    None,
    Host,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Mount {
    /// An absolute path.
    pub(crate) target: String,
    pub(crate) writable: bool,
    pub(crate) kind: MountKind,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) enum MountKind {
    Bind {
        /// Left out of the cache key, which has the digest of the source's files instead.
        #[serde(skip)]
        from: Origin,
        /// A relative path.
        source: String,
    },
    Cache(CacheMount),
    Tmpfs {
        size: Option<u64>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct CacheMount {
    pub(crate) id: String,
    /// Only one step may use it at a time.
    pub(crate) is_exclusive: bool,
    /// The origin and the relative path of its first content. The cache key has their digest instead.
    #[serde(skip)]
    pub(crate) seed: Option<(Origin, String)>,
    pub(crate) owner: (u32, u32),
    pub(crate) mode: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Secret {
    pub(crate) id: String,
    pub(crate) is_required: bool,
    /// The file's absolute path.
    pub(crate) target: Option<String>,
    /// The environment variable's name.
    pub(crate) variable: Option<String>,
    pub(crate) owner: (u32, u32),
    pub(crate) mode: u32,
}

/// A socket that leads to an SSH agent of the client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct SshMount {
    pub(crate) id: String,
    pub(crate) is_required: bool,
    /// An absolute path.
    pub(crate) target: String,
    pub(crate) owner: (u32, u32),
    pub(crate) mode: u32,
}

impl Mount {
    /// Returns the origin and the path of the files that the mount reads.
    pub(crate) fn source(&self) -> Option<(&Origin, &str)> {
        match &self.kind {
            MountKind::Bind { from, source } => Some((from, source)),
            MountKind::Cache(cache) => cache.seed.as_ref().map(|(from, source)| (from, source.as_str())),
            MountKind::Tmpfs { .. } => None,
        }
    }
}

impl RunCommand {
    pub(crate) fn sources(&self) -> impl Iterator<Item = (&Origin, &str)> {
        self.mounts.iter().filter_map(Mount::source)
    }
}

pub(super) fn is_proxy(name: &str) -> bool {
    ["HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY"]
        .iter()
        .any(|proxy| proxy.eq_ignore_ascii_case(name))
}

/// Combines a command with its here-documents. Returns the command to run and, if the whole command is a here-document
/// that begins with `#!`, that script.
fn command_and_script(command: &Command, instruction: &Instruction) -> (Command, Option<String>) {
    match (command, instruction.heredocs.as_slice()) {
        (Command::Shell(text), [heredoc]) if heredoc.is_all_of(text) => {
            let content = heredoc.content();
            if content.starts_with("#!") {
                // The script is mounted below /dev, which is a tmpfs, so its mount point leaves no trace in the layer.
                let path = absolute("/dev/pipes", &heredoc.name);
                (Command::Exec(vec![path]), Some(content))
            } else {
                (Command::Shell(content), None)
            }
        }
        (Command::Shell(text), heredocs) => (Command::Shell(with_heredocs(text, heredocs)), None),
        (Command::Exec(_), _) => (command.clone(), None),
    }
}

/// Plans a `RUN` instruction. Returns the text for the image's history, and the action.
pub(super) fn plan_run(
    stage: &mut StagePlanner<'_>,
    instruction: &Instruction,
    command: &Command,
    scope: &Scope,
) -> Result<(String, Action), BuildError> {
    let config = &stage.config().config;
    let (command, script) = command_and_script(command, instruction);
    let build_args: Vec<String> = stage
        .args()
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    // A build argument replaces the image's variable of the same name.
    let mut env = config.env.clone();
    env.retain(|entry| !stage.args().contains_key(entry.split('=').next().unwrap_or(entry)));
    env.extend_from_slice(&build_args);
    let mut run = RunCommand {
        args: command_line(config, &command),
        script,
        env,
        proxies: proxies(&stage.request().args, scope),
        user: config.user.clone(),
        working_dir: absolute("/", &config.working_dir),
        network: network(stage, instruction)?,
        ..RunCommand::default()
    };
    if stage.request().is_classic {
        run.volumes = config.volumes.iter().map(|path| absolute("/", path)).collect();
    }
    if instruction.flag("device").is_some() {
        return Err(BuildError::unsupported(
            "RUN --device is not supported: build steps get no devices",
        ));
    }
    if let Some(mode) = instruction.flag("security").filter(|mode| *mode != "sandbox") {
        return Err(BuildError::unsupported(format!(
            "RUN --security={mode} is not supported: build steps are never privileged"
        )));
    }
    for text in instruction.flag_values("mount") {
        text.split(',')
            .filter_map(|field| field.strip_prefix("from="))
            .try_for_each(check_literal_source)?;
        // A relative target gets a copy of the working directory, which counts against the memory budget.
        scope.budget.charge(run.working_dir.len())?;
        add_mount(stage, &mut run, &scope.expand(text)?)?;
    }
    if let Some(first) = run.ssh.first()
        && !scope.variables.contains_key("SSH_AUTH_SOCK")
    {
        run.env.push(format!("SSH_AUTH_SOCK={}", first.target));
    }
    // As in Docker, the history shows the build arguments and their count: `RUN |2 A=1 B=2 COMMAND`.
    let args_prefix = if build_args.is_empty() {
        String::new()
    } else {
        format!("|{} {} ", build_args.len(), build_args.join(" "))
    };
    Ok((format!("RUN {args_prefix}{}", run.args.join(" ")), Action::Run(run)))
}

/// Returns the request's proxy arguments as `NAME=value`, except those that the Dockerfile sets itself. Programs
/// disagree about the case of these names, so each is set in upper and lower case, unless the request gives the two
/// separately.
fn proxies(given: &BTreeMap<String, String>, scope: &Scope) -> Vec<String> {
    let mut proxies = BTreeMap::new();
    for (name, value) in given.iter().filter(|(name, _)| is_proxy(name)) {
        proxies.entry(name.to_ascii_uppercase()).or_insert(value);
        proxies.entry(name.to_ascii_lowercase()).or_insert(value);
        proxies.insert(name.clone(), value);
    }
    proxies.retain(|name, _| !scope.variables.contains_key(name));
    proxies.iter().map(|(name, value)| format!("{name}={value}")).collect()
}

fn network(stage: &StagePlanner<'_>, instruction: &Instruction) -> Result<Network, BuildError> {
    let request = stage.request();
    match instruction.flag("network").unwrap_or("default") {
        "default" => Ok(Network::Default),
        "none" => Ok(Network::None),
        "host" if request.allow_host_network || request.container.network_mode == "host" => Ok(Network::Host),
        "host" => Err(BuildError::invalid(
            "network.host is not allowed: build with --allow network.host or --network host",
        )),
        mode => Err(BuildError::invalid(format!(
            "invalid network mode {mode:?}: use default, none or host"
        ))),
    }
}

/// The fields of one `--mount`. Each is removed when it is used, so that those that remain can be refused.
struct Fields(BTreeMap<String, String>);

/// Parses one `--mount` and adds it to the command's secrets, SSH sockets or other mounts.
fn add_mount(stage: &mut StagePlanner<'_>, run: &mut RunCommand, text: &str) -> Result<(), BuildError> {
    let mut fields = Fields::parse(text)?;
    let kind = fields
        .take("type")
        .map_or_else(|| "bind".to_owned(), |kind| kind.to_ascii_lowercase());
    let target = fields.take("target").map(|target| absolute(&run.working_dir, &target));
    let read_write = fields.boolean("readwrite")?;
    let read_only = fields.boolean("readonly")?;
    let writable = read_write.or(read_only.map(|read_only| !read_only));
    let directory = target.clone().unwrap_or_else(|| run.working_dir.clone());
    // Without a target, secrets and SSH sockets go below /run, and other mounts at the working directory.
    let has_default_target = matches!(kind.as_str(), "secret" | "ssh");
    let is_mounted_at_directory = target.is_some() || !has_default_target;
    if is_mounted_at_directory && directory == "/" {
        return Err(BuildError::invalid(
            "invalid mount target \"/\": give the mount another target",
        ));
    }
    match kind.as_str() {
        "secret" => run.secrets.push(secret(&mut fields, target)?),
        "ssh" => {
            let target = target.unwrap_or_else(|| format!("/run/buildkit/ssh_agent.{}", run.ssh.len()));
            run.ssh.push(ssh_mount(&mut fields, target)?);
        }
        _ => run.mounts.push(Mount {
            kind: mount_kind(stage, &mut fields, &kind, &directory)?,
            target: directory,
            writable: writable.unwrap_or(kind != "bind"),
        }),
    }
    // These fields are tolerated where they have no meaning, because BuildKit accepts them and published Dockerfiles
    // have them.
    let is_meaningless = |key: &str| matches!((kind.as_str(), key), (_, "id" | "env") | ("tmpfs", "from" | "source"));
    // Any other field that is still left is unknown for this type.
    match fields.0.keys().find(|key| !is_meaningless(key)) {
        Some(key) => Err(BuildError::invalid(format!(
            "unexpected key '{key}' for mount type '{kind}'"
        ))),
        None => Ok(()),
    }
}

fn ssh_mount(fields: &mut Fields, target: String) -> Result<SshMount, BuildError> {
    Ok(SshMount {
        id: fields.take("id").unwrap_or_else(|| "default".to_owned()),
        is_required: fields.boolean("required")?.unwrap_or(false),
        target,
        owner: fields.owner()?,
        mode: fields.mode()?.unwrap_or(0o600),
    })
}

/// Reads the fields that are specific to a bind, cache or tmpfs mount.
fn mount_kind(
    stage: &mut StagePlanner<'_>,
    fields: &mut Fields,
    kind: &str,
    target: &str,
) -> Result<MountKind, BuildError> {
    match kind {
        "bind" => {
            let from = stage.source(fields.take("from").as_deref())?;
            let source = relative(&fields.take("source").unwrap_or_default());
            Ok(MountKind::Bind { from, source })
        }
        "cache" => cache(stage, fields, target).map(MountKind::Cache),
        "tmpfs" => {
            let size = fields.take("size").as_deref().map(parse_size).transpose()?;
            Ok(MountKind::Tmpfs { size })
        }
        _ => Err(BuildError::invalid(format!(
            "unsupported mount type {kind:?}: use bind, cache, secret, ssh or tmpfs"
        ))),
    }
}

fn cache(stage: &mut StagePlanner<'_>, fields: &mut Fields, target: &str) -> Result<CacheMount, BuildError> {
    let source = relative(&fields.take("source").unwrap_or_default());
    let has_owner_or_mode = ["uid", "gid", "mode"].iter().any(|key| fields.0.contains_key(*key));
    let seed = match fields.take("from") {
        // As in BuildKit, `from` with an owner or a mode but no `source` gives an empty directory, without a seed.
        Some(_) if source.is_empty() && has_owner_or_mode => None,
        Some(from) => Some((stage.source(Some(&from))?, source)),
        None if source.is_empty() => None,
        None => {
            return Err(BuildError::invalid(format!(
                "the cache mount's source {source:?} needs from=STAGE"
            )));
        }
    };
    let sharing = fields.take("sharing").map(|value| value.to_ascii_lowercase());
    let is_exclusive = match sharing.as_deref() {
        None | Some("shared") => false,
        Some("locked" | "private") => true,
        Some(other) => {
            return Err(BuildError::invalid(format!(
                "unsupported sharing value {other:?}: use shared, locked or private"
            )));
        }
    };
    let id = fields.take("id").unwrap_or_else(|| target.to_owned());
    Ok(CacheMount {
        id,
        is_exclusive,
        seed,
        owner: fields.owner()?,
        mode: fields.mode()?.unwrap_or(0o755),
    })
}

fn secret(fields: &mut Fields, target: Option<String>) -> Result<Secret, BuildError> {
    let base_name = |path: &str| path.rsplit('/').next().unwrap_or(path).to_owned();
    let id = fields
        .take("id")
        .or_else(|| fields.take("source"))
        .or_else(|| target.as_deref().map(base_name));
    let id = id.ok_or_else(|| BuildError::invalid("invalid secret mount: give it an id or a target"))?;
    let variable = fields.take("env");
    // A secret that goes into a variable gets a file only if the mount names one.
    let target = match target {
        None if variable.is_none() => Some(absolute("/run/secrets", &base_name(&id))),
        target => target,
    };
    Ok(Secret {
        is_required: fields.boolean("required")?.unwrap_or(false),
        target,
        owner: fields.owner()?,
        mode: fields.mode()?.unwrap_or(0o400),
        id,
        variable,
    })
}

impl Fields {
    /// Parses `KEY=VALUE,...`, and replaces each alias of a key with its main name.
    fn parse(text: &str) -> Result<Self, BuildError> {
        let mut fields = BTreeMap::new();
        for field in text.split(',') {
            let (key, value) = match field.split_once('=') {
                Some((key, value)) => (key, Some(value)),
                None => (field, None),
            };
            let key = key.to_ascii_lowercase();
            let key = match key.as_str() {
                "src" => "source",
                "dst" | "destination" => "target",
                "ro" => "readonly",
                "rw" => "readwrite",
                key => key,
            };
            let is_boolean = matches!(key, "readonly" | "readwrite" | "required");
            if value.is_none() && !is_boolean {
                return Err(BuildError::invalid(format!(
                    "invalid field '{field}' must be a key=value pair"
                )));
            }
            fields.insert(key.to_owned(), value.unwrap_or("true").to_owned());
        }
        Ok(Self(fields))
    }

    /// An empty value counts as none.
    fn take(&mut self, key: &str) -> Option<String> {
        self.0.remove(key).filter(|value| !value.is_empty())
    }

    fn boolean(&mut self, key: &str) -> Result<Option<bool>, BuildError> {
        self.take(key).map(|value| parse_bool(key, &value)).transpose()
    }

    fn number(&mut self, key: &str, radix: u32) -> Result<Option<u32>, BuildError> {
        let Some(value) = self.take(key) else { return Ok(None) };
        match u32::from_str_radix(&value, radix) {
            // The largest value is refused, because chown(2) reads that ID as "unchanged".
            Ok(u32::MAX) | Err(_) => Err(BuildError::invalid(format!(
                "invalid value {value} for {key}: use a number"
            ))),
            Ok(number) => Ok(Some(number)),
        }
    }

    /// Takes the file mode, which is octal.
    fn mode(&mut self) -> Result<Option<u32>, BuildError> {
        self.number("mode", 8)
    }

    /// Takes the UID and the GID, which default to root's.
    fn owner(&mut self) -> Result<(u32, u32), BuildError> {
        Ok((
            self.number("uid", 10)?.unwrap_or(0),
            self.number("gid", 10)?.unwrap_or(0),
        ))
    }
}

/// Parses a size with an optional binary unit, such as `64m` or `1GiB`.
fn parse_size(text: &str) -> Result<u64, BuildError> {
    let size = shoal_syntax::size::parse(text);
    size.map_err(|_| BuildError::invalid(format!("invalid value for size: {text}: write for example 64m")))
}
