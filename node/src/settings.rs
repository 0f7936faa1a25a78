//! The daemon's [`Settings`], merged from the command line, the configuration file and the defaults, in that order of
//! precedence.
//!
//! The flags are dockerd's and are defined in one table ([`flags`]), which generates the command line, names the
//! configuration file's keys, and marks the flags that Shoal ignores. Loading has no side effects. An invalid value is
//! rejected here, with the flag's name, before anything starts.

mod api;
mod bridge;
mod error;
mod file;
mod flags;
mod protection;
mod value;

use std::path::PathBuf;
use std::time::Duration;

pub use api::ApiSettings;
pub use error::{FileError, SettingsError};
use flags::{FLAGS, Support};
pub use flags::{SIMULATE, command};
pub use protection::ContainerProtection;
use value::Values;

use shoal_network::{BridgeSettings, Mechanism};
use shoal_proto::model::{GenericAmount, GenericResources, LogConfig, LogDriver};

use crate::limits::KEY_AGES;

/// The daemon's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Directory for persistent state.
    pub data_root: PathBuf,
    /// Directory for runtime state: sockets, namespaces and the keeper (the container supervisor).
    pub exec_root: PathBuf,
    pub api: ApiSettings,
    /// `--validate`: check the settings and exit.
    pub validate_only: bool,
    pub pidfile: PathBuf,
    /// The configuration file, which is reloaded on SIGHUP.
    pub config_file: PathBuf,
    /// Log level: debug, info, warn, error.
    pub log_level: String,
    /// Write log lines as JSON.
    pub log_json: bool,
    /// Registries that may be reached without TLS or without certificate verification: host[:port] or a subnet.
    pub insecure_registries: Vec<String>,
    /// Mirrors to try before docker.io.
    pub registry_mirrors: Vec<String>,
    /// Parent of all containers' cgroups.
    pub cgroup_parent: Option<String>,
    /// The backend that translates service virtual IPs.
    pub vip_translation: Mechanism,
    /// The backend that forwards packets for published ports.
    pub mesh_forwarding: Mechanism,
    pub bridges: BridgeSettings,
    pub protection: ContainerProtection,
    /// The address or interface to advertise if `swarm init` or `swarm join` specifies none.
    pub advertise_default: Option<String>,
    /// The node's engine labels.
    pub labels: Vec<(String, String)>,
    /// The node's generic resources.
    pub generic: GenericResources,
    /// The sockets of CSI plugins, by name.
    pub csi_plugins: Vec<(String, PathBuf)>,
    /// The default log driver for containers.
    pub log_driver: LogDriver,
    /// Rotation interval for the encrypted-network key. `None` uses the worker's default.
    pub tunnel_key_age: Option<Duration>,
    /// Warnings to log once logging is set up.
    pub warnings: Vec<String>,
}

const DEFAULT_CONFIG_FILE: &str = "/etc/shoal/daemon.json";

impl Settings {
    /// Merges the command line, the configuration file and the defaults, in that order of precedence.
    ///
    /// # Errors
    /// Fails if a value is invalid. The error names the flag or key, its value and what is expected.
    pub fn load(matches: &clap::ArgMatches) -> Result<Self, SettingsError> {
        let from_flags = Values::from_matches(matches);
        let named = from_flags.last("config-file").map(PathBuf::from);
        let config_file = named.clone().unwrap_or_else(|| PathBuf::from(DEFAULT_CONFIG_FILE));
        let from_file = file::read(&config_file, named.is_some())?;
        Self::build(&from_flags.merged_over(from_file), config_file)
    }

    fn build(values: &Values, config_file: PathBuf) -> Result<Self, SettingsError> {
        let path = |name: &str, default: &str| PathBuf::from(values.last(name).unwrap_or(default));
        let log_level = match (values.flag("debug")?, values.last("log-level")) {
            (true, _) => "debug".to_owned(),
            (false, level) => parse_log_level(level.unwrap_or("info"))?,
        };
        let mut warnings = warnings(values)?;
        Ok(Self {
            data_root: path("data-root", "/var/lib/shoal"),
            exec_root: path("exec-root", "/run/shoal"),
            api: ApiSettings::parse(values)?,
            validate_only: values.flag("validate")?,
            pidfile: path("pidfile", "/run/shoald.pid"),
            config_file,
            log_level,
            log_json: values.last("log-format") == Some("json"),
            insecure_registries: values.all("insecure-registry"),
            registry_mirrors: values.all("registry-mirror"),
            cgroup_parent: values.last("cgroup-parent").map(str::to_owned),
            vip_translation: parse_mechanism(values, "vip-translation")?,
            mesh_forwarding: parse_mechanism(values, "mesh-forwarding")?,
            bridges: bridge::parse(values)?,
            protection: ContainerProtection::parse(values)?,
            advertise_default: values.last("swarm-default-advertise-addr").map(str::to_owned),
            labels: parse_pairs("--label", &values.all("label"))?,
            generic: parse_generic(&values.all("node-generic-resource"))?,
            csi_plugins: parse_sockets("--csi-plugin", &values.all("csi-plugin"))?,
            log_driver: parse_log_driver(values, &mut warnings)?,
            tunnel_key_age: values.last("tunnel-key-age").map(parse_key_age).transpose()?,
            warnings,
        })
    }
}

fn warnings(values: &Values) -> Result<Vec<String>, SettingsError> {
    let mut warnings = Vec::new();
    for flag in FLAGS.iter().filter(|flag| flag.support == Support::Accepted && values.is_set(flag.long)) {
        warnings.push(format!("--{} is accepted for dockerd compatibility but has no effect in Shoal", flag.long));
    }
    match values.last("storage-driver") {
        None | Some("" | "overlay2" | "overlayfs") => {}
        Some(other) => {
            let remedy = "Shoal supports only overlayfs: omit the flag or set it to overlay2".to_owned();
            return Err(SettingsError::Value { name: "--storage-driver".to_owned(), value: other.to_owned(), remedy });
        }
    }
    Ok(warnings)
}

fn parse_log_level(level: &str) -> Result<String, SettingsError> {
    match level {
        "debug" | "info" | "warn" | "error" => Ok(level.to_owned()),
        "fatal" | "panic" => Ok("error".to_owned()),
        other => Err(SettingsError::Value {
            name: "--log-level".to_owned(),
            value: other.to_owned(),
            remedy: "expected debug, info, warn, error or fatal".to_owned(),
        }),
    }
}

fn parse_mechanism(values: &Values, flag: &str) -> Result<Mechanism, SettingsError> {
    let name = values.last(flag).unwrap_or("auto");
    name.parse().map_err(|_| SettingsError::Value {
        name: format!("--{flag}"),
        value: name.to_owned(),
        remedy: "expected auto, ebpf or nftables".to_owned(),
    })
}

fn parse_key_age(text: &str) -> Result<Duration, SettingsError> {
    // A number without a unit means seconds.
    let age = text.parse().map(Duration::from_secs).or_else(|_| shoal_syntax::duration::parse(text));
    let age = age.ok().filter(|age| KEY_AGES.contains(age));
    age.ok_or_else(|| SettingsError::Value {
        name: "--tunnel-key-age".to_owned(),
        value: text.to_owned(),
        remedy: "expected a duration from 10s to 720h, such as 12h".to_owned(),
    })
}

fn parse_pairs(name: &str, pairs: &[String]) -> Result<Vec<(String, String)>, SettingsError> {
    let parse = |pair: &String| match pair.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(SettingsError::Value {
            name: name.to_owned(),
            value: pair.clone(),
            remedy: "expected KEY=VALUE".to_owned(),
        }),
    };
    pairs.iter().map(parse).collect()
}

/// Falls back to the `local` driver with a warning, so that the daemon still starts with a dockerd configuration file
/// that names an unsupported driver or option.
fn parse_log_driver(values: &Values, warnings: &mut Vec<String>) -> Result<LogDriver, SettingsError> {
    let name = values.last("log-driver").unwrap_or("json-file").to_owned();
    let driver = LogDriver { name, options: parse_pairs("--log-opt", &values.all("log-opt"))?.into_iter().collect() };
    let Err(problems) = LogConfig::parse(&driver) else { return Ok(driver) };
    warnings.push(format!("falling back to the local log driver for containers: {}", problems.join("; ")));
    Ok(LogDriver { name: "local".to_owned(), ..LogDriver::default() })
}

fn parse_sockets(name: &str, pairs: &[String]) -> Result<Vec<(String, PathBuf)>, SettingsError> {
    let socket = |(key, path): (String, String)| (key, PathBuf::from(path.trim_start_matches("unix://")));
    Ok(parse_pairs(name, pairs)?.into_iter().map(socket).collect())
}

/// Parses generic resources: `gpu=2` gives a count, and `gpu=GPU-1a` names one unit. One value may list several,
/// separated by commas.
fn parse_generic(values: &[String]) -> Result<GenericResources, SettingsError> {
    const FLAG: &str = "--node-generic-resource";
    let mut found = GenericResources::new();
    let values: Vec<String> =
        values.iter().flat_map(|word| word.split(',')).map(|word| word.trim().to_owned()).collect();
    for (kind, value) in parse_pairs(FLAG, &values)? {
        let invalid = |remedy: &str| {
            Err(SettingsError::Value {
                name: FLAG.to_owned(),
                value: format!("{kind}={value}"),
                remedy: remedy.to_owned(),
            })
        };
        if value.is_empty() || value.starts_with('-') {
            return invalid("expected a non-negative number or a name");
        }
        match (value.parse::<u64>(), found.get_mut(&kind)) {
            (Ok(count), None) => {
                found.insert(kind, GenericAmount::Count(count));
            }
            (Err(_), None) => {
                found.insert(kind, GenericAmount::Names([value].into()));
            }
            (Err(_), Some(GenericAmount::Names(names))) => {
                names.insert(value);
            }
            _ => return invalid("specify either a single count or the name of each unit"),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use shoal_api::ListenAddress;

    use super::*;

    fn load(arguments: &[&str]) -> Result<Settings, SettingsError> {
        let arguments = std::iter::once(&"shoald").chain(arguments);
        Settings::load(&command().try_get_matches_from(arguments).unwrap())
    }

    #[test]
    fn generic_resources_are_counted_or_named() {
        let flag = "--node-generic-resource";
        let settings = load(&[flag, "gpu=GPU-1", flag, "gpu=GPU-2,licence=3"]).unwrap();
        let names = ["GPU-1", "GPU-2"].map(str::to_owned);
        let expected =
            [("gpu".to_owned(), GenericAmount::Names(names.into())), ("licence".to_owned(), GenericAmount::Count(3))];
        assert_eq!(settings.generic, expected.into());
        for wrong in ["gpu", "gpu=-1", "gpu=", "gpu=2,gpu=a", "gpu=2,gpu=2"] {
            let message = load(&[flag, wrong]).unwrap_err().to_string();
            assert!(message.contains(flag), "{message}");
        }
    }

    #[test]
    fn defaults_apply_without_flags() {
        let settings = load(&["--config-file", "/dev/null"]).unwrap();
        assert_eq!(settings.api.hosts, [ListenAddress::Unix(PathBuf::from("/var/run/shoal.sock"))]);
        assert_eq!(settings.log_level, "info");
        assert!(settings.warnings.is_empty());
    }

    #[test]
    fn flags_win_over_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = r#"{"data-root": "/from/file", "labels": ["a=b", "c=d"], "debug": true, "iptables": false}"#;
        std::fs::write(file.path(), text).unwrap();
        let settings = load(&["--data-root", "/from/flag", "--config-file", file.path().to_str().unwrap()]).unwrap();
        assert_eq!(settings.data_root, PathBuf::from("/from/flag"));
        assert_eq!(settings.labels, [("a".into(), "b".into()), ("c".into(), "d".into())]);
        assert_eq!(settings.log_level, "debug");
        assert_eq!(settings.warnings.len(), 1);
    }

    #[test]
    fn key_ages_have_units() {
        for (text, seconds) in [("10", 10), ("30s", 30), ("2m", 120), ("12h", 43_200)] {
            let settings = load(&["--config-file=/dev/null", "--tunnel-key-age", text]).unwrap();
            assert_eq!(settings.tunnel_key_age, Some(Duration::from_secs(seconds)));
        }
    }

    #[test]
    fn host_flag_is_repeatable() {
        let settings =
            load(&["--config-file=/dev/null", "-H", "unix:///tmp/a.sock", "-H", "tcp://127.0.0.1:0"]).unwrap();
        let tcp = ListenAddress::Tcp("127.0.0.1:0".parse().unwrap());
        assert_eq!(settings.api.hosts, [ListenAddress::Unix(PathBuf::from("/tmp/a.sock")), tcp]);
    }

    #[test]
    fn other_dockerd_flags_cause_one_warning_unless_they_promise_protection() {
        for flag in FLAGS.iter().filter(|flag| flag.support == Support::Accepted) {
            let argument = match flag.kind {
                flags::Kind::Switch => format!("--{}", flag.long),
                flags::Kind::One | flags::Kind::Many => format!("--{}=1", flag.long),
            };
            let protects = ["userns-remap", "authorization-plugin", "selinux-enabled", "rootless", "default-runtime"];
            let loaded = load(&["--config-file=/dev/null", &argument]);
            if protects.contains(&flag.long) {
                assert!(matches!(loaded, Err(SettingsError::Unsupported { .. })), "{argument}");
            } else {
                assert_eq!(loaded.unwrap().warnings.len(), 1, "{argument}");
            }
        }
    }

    #[test]
    fn errors_name_flag_value_and_fix() {
        let cases: [&[&str]; 16] = [
            &["--ip", "localhost"],
            &["--bip", "10.60.0.0/24"],
            &["--bip", "fd00::1/64"],
            &["--default-ulimit", "nofile=9:1"],
            &["--default-ulimit", "files=1"],
            &["--seccomp-profile", "/nonexistent.json"],
            &["--seccomp-profile", "/dev/null"],
            &["--vip-translation", "ipvs"],
            &["-H", "http://x"],
            &["-H", "unix://relative"],
            &["--label", "novalue"],
            &["--default-address-pool", "base=10.0.0.0/8,size=4"],
            &["-l", "loud"],
            &["-s", "btrfs"],
            &["--tunnel-key-age", "9s"],
            &["--tunnel-key-age", "721h"],
        ];
        for case in cases {
            let arguments: Vec<&str> = ["--config-file=/dev/null"].iter().chain(case).copied().collect();
            let message = load(&arguments).unwrap_err().to_string();
            assert!(message.contains(case[1]) && message.contains("--"), "{message}");
        }
    }
}
