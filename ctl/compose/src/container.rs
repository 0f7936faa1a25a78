//! Converts the container settings of a stack file's service to the API's container spec.

use std::collections::BTreeMap;

use shoal_api::types::{
    ConfigReference, ContainerSpec, CredentialSpec, DnsConfig, FileTarget, HealthConfig, Privileges, SecretReference,
    Ulimit,
};
use shoal_values::capability;
use shoal_values::duration::PositiveNanoseconds;
use shoal_values::host_access::{merge_devices, set_privileged_and_shm_size};
use shoal_values::host_entry::HostEntry;
use shoal_values::shell_split::ShellWords;
use shoal_values::ulimit::UlimitFlag;

use super::container_file::{
    CommandFile, ContainerFile, CredentialFile, DeviceFile, HealthFile, HostsFile, LongReference, OneOrMore,
    ReferenceFile, UlimitFile,
};
use super::file::{Pairs, Scalar, SecretOrConfigFile};
use super::mounts::{self, mount};
use super::scope::Scope;
use crate::error::StackError;
use crate::variables::variable_name;

impl ContainerFile {
    pub(super) fn into_spec(self, service: &str, scope: &Scope<'_>) -> Result<ContainerSpec, StackError> {
        let invalid = |key: &str, source: Box<dyn std::error::Error + Send + Sync>| StackError::Value {
            location: format!("services.{service}.{key}"),
            source,
        };
        let (capability_add, capability_drop) = capability::effective(&self.cap_add, &self.cap_drop);
        let mut mounts = self
            .volumes
            .into_iter()
            .map(|file| mount(file, service, scope))
            .collect::<Result<Vec<_>, _>>()?;
        for text in self.tmpfs.into_list() {
            mounts.push(mounts::tmpfs(&text, service, scope)?);
        }
        let secrets = references(self.secrets, service, "secrets", &scope.secrets, scope)?;
        let configs = references(self.configs, service, "configs", &scope.configs, scope)?;
        // Docker's container spec has no fields for `privileged`, `shm_size` and `devices`, so they become labels.
        let mut labels = scope.with_stack_label(&self.labels);
        set_privileged_and_shm_size(&mut labels, self.privileged, self.shm_size);
        let devices: Result<Vec<_>, _> = self.devices.into_iter().map(DeviceFile::parse).collect();
        devices
            .and_then(|devices| merge_devices(&mut labels, &devices, &[]))
            .map_err(|source| invalid("devices", source.into()))?;
        let ulimits: Result<Vec<_>, _> = self.ulimits.into_iter().map(ulimit).collect();
        Ok(ContainerSpec {
            image: self.image,
            labels,
            command: command_args(self.entrypoint).map_err(|source| invalid("entrypoint", source.into()))?,
            args: command_args(self.command).map_err(|source| invalid("command", source.into()))?,
            hostname: self.hostname.0,
            env: variables(self.environment),
            dir: self.working_dir,
            user: self.user.0,
            privileges: self.credential_spec.map(credentials),
            init: self.init,
            stop_signal: self.stop_signal.0,
            tty: self.tty.unwrap_or_default(),
            open_stdin: self.stdin_open.unwrap_or_default(),
            read_only: self.read_only.unwrap_or_default(),
            mounts,
            stop_grace_period: self.stop_grace_period.map(|period| period.0),
            healthcheck: self.healthcheck.map(health),
            hosts: hosts(self.extra_hosts).map_err(|source| invalid("extra_hosts", source.into()))?,
            dns_config: dns(self.dns, self.dns_search, self.dns_opt),
            groups: self.group_add,
            secrets: secrets.into_iter().map(secret_reference).collect(),
            configs: configs.into_iter().map(config_reference).collect(),
            isolation: self.isolation,
            sysctls: self.sysctls.into_map(),
            capability_add,
            capability_drop,
            ulimits: ulimits.map_err(|source| invalid("ulimits", source.into()))?,
            oom_score_adj: self.oom_score_adj.unwrap_or_default(),
        })
    }
}

fn secret_reference((secret_name, file): (String, FileTarget)) -> SecretReference {
    SecretReference {
        file: Some(file),
        secret_name,
        ..Default::default()
    }
}

fn config_reference((config_name, file): (String, FileTarget)) -> ConfigReference {
    ConfigReference {
        file: Some(file),
        config_name,
        ..Default::default()
    }
}

/// Returns the words of a command. One that is written as a string is split as a shell would.
pub(super) fn command_args(command: CommandFile) -> Result<Vec<String>, <ShellWords as std::str::FromStr>::Err> {
    match command {
        CommandFile::Words(words) => Ok(words.into_iter().map(|Scalar(word)| word).collect()),
        CommandFile::Line(Scalar(line)) => line.parse::<ShellWords>().map(|words| words.0),
    }
}

/// Converts environment variables to a sorted list, in which a repeated name has its last value. A name without a value
/// takes it from the deploying user's environment.
fn variables(variables: Pairs) -> Vec<String> {
    let list = match variables {
        Pairs::List(list) => list,
        map @ Pairs::Map(_) => map
            .into_map()
            .into_iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect(),
    };
    let mut by_name = BTreeMap::new();
    for variable in list {
        by_name.insert(variable_name(&variable).to_owned(), variable);
    }
    let mut list: Vec<String> = by_name.into_values().collect();
    list.sort();
    list
}

fn credentials(file: CredentialFile) -> Privileges {
    let spec = CredentialSpec {
        config: file.config,
        file: file.file,
        registry: file.registry,
    };
    Privileges {
        credential_spec: Some(spec),
        ..Privileges::default()
    }
}

fn health(file: HealthFile) -> HealthConfig {
    let nanoseconds = |time: Option<PositiveNanoseconds>| time.map_or(0, |time| time.0);
    let test = if file.disable == Some(true) {
        vec!["NONE".to_owned()]
    } else {
        match file.test {
            Some(OneOrMore::One(line)) => vec!["CMD-SHELL".to_owned(), line],
            Some(OneOrMore::More(words)) => words,
            None => Vec::new(),
        }
    };
    HealthConfig {
        test,
        interval: nanoseconds(file.interval),
        timeout: nanoseconds(file.timeout),
        start_period: nanoseconds(file.start_period),
        start_interval: nanoseconds(file.start_interval),
        retries: file.retries.unwrap_or_default(),
    }
}

/// Converts `extra_hosts` to lines in the format of `/etc/hosts`.
fn hosts(file: HostsFile) -> Result<Vec<String>, <HostEntry as std::str::FromStr>::Err> {
    let lines = match file {
        HostsFile::Lines(lines) => lines,
        HostsFile::ByName(names) => {
            let mut lines = Vec::new();
            for (name, addresses) in names {
                for address in addresses.into_list() {
                    lines.push(format!("{name}:{address}"));
                }
            }
            lines
        }
    };
    lines
        .iter()
        .map(|line| line.parse::<HostEntry>().map(|entry| entry.line()))
        .collect()
}

fn dns(servers: OneOrMore, search: OneOrMore, options: Vec<String>) -> Option<DnsConfig> {
    let config = DnsConfig {
        nameservers: servers.into_list(),
        search: search.into_list(),
        options,
    };
    (config != DnsConfig::default()).then_some(config)
}

fn ulimit((name, file): (String, UlimitFile)) -> Result<Ulimit, <UlimitFlag as std::str::FromStr>::Err> {
    let text = match file {
        UlimitFile::Both(Scalar(limit)) => format!("{name}={limit}"),
        UlimitFile::Each { soft, hard } => format!("{name}={}:{}", soft.0, hard.0),
    };
    text.parse::<UlimitFlag>().map(|limit| Ulimit {
        name: limit.name,
        soft: limit.soft,
        hard: limit.hard,
    })
}

/// Converts a service's secrets or configs. They are sorted by name as Docker does, like networks and ports.
fn references(
    files: Vec<ReferenceFile>,
    service: &str,
    section: &'static str,
    declared: &BTreeMap<String, SecretOrConfigFile>,
    scope: &Scope<'_>,
) -> Result<Vec<(String, FileTarget)>, StackError> {
    let mut references = Vec::new();
    for file in files {
        references.push(reference(file, service, section, declared, scope)?);
    }
    references.sort_by(|(left, _), (right, _)| left.cmp(right));
    Ok(references)
}

/// Returns the swarm name of a secret or config, and its file target in the container.
fn reference(
    file: ReferenceFile,
    service: &str,
    section: &'static str,
    declared: &BTreeMap<String, SecretOrConfigFile>,
    scope: &Scope<'_>,
) -> Result<(String, FileTarget), StackError> {
    let file = match file {
        ReferenceFile::Long(long) => long,
        ReferenceFile::Short(source) => LongReference {
            source,
            ..Default::default()
        },
    };
    let Some(declaration) = declared.get(&file.source) else {
        return Err(StackError::Undeclared {
            service: service.to_owned(),
            section,
            name: file.source,
        });
    };
    let non_empty_or = |text: String, other: &str| if text.is_empty() { other.to_owned() } else { text };
    let target = FileTarget {
        name: non_empty_or(file.target, &file.source),
        uid: non_empty_or(file.uid.0, "0"),
        gid: non_empty_or(file.gid.0, "0"),
        mode: file.mode.map_or(0o444, |mode| mode.0),
    };
    Ok((scope.name_of(&file.source, declaration), target))
}
