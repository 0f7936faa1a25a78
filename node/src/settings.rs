//! What the daemon was told: command line, then configuration file, then defaults, made into one [`Settings`].
//!
//! The flags are dockerd's, in one table ([`flags`]): it makes the command line, names the keys of the configuration
//! file and knows which flags Shoal has no meaning for. Reading has no side effects; a value that can't be used is
//! refused here, with the flag's name, before anything is started.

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
use flags::{FLAGS, Use};
pub use flags::{SIMULATE, command};
pub use protection::ContainerProtection;
use value::Values;

use shoal_network::{BridgeSettings, Mechanism};
use shoal_proto::model::{GenericAmount, GenericResources, LogDriver, LogWish};

use crate::limits::KEY_AGES;

/// All that the daemon was told.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Persistent state.
    pub data_root: PathBuf,
    /// State of a run: sockets, namespaces, keeper.
    pub exec_root: PathBuf,
    pub api: ApiSettings,
    /// `--validate`: check the settings and exit.
    pub validate_only: bool,
    /// Holds the process id while the daemon runs.
    pub pidfile: PathBuf,
    /// The configuration file, read again at SIGHUP.
    pub config_file: PathBuf,
    /// Log level: debug, info, warn, error.
    pub log_level: String,
    /// Log lines as JSON.
    pub log_json: bool,
    /// Registries spoken to without TLS or without verifying it: host[:port] or subnet.
    pub insecure_registries: Vec<String>,
    /// Asked before docker.io.
    pub registry_mirrors: Vec<String>,
    /// Parent of all containers' cgroups.
    pub cgroup_parent: Option<String>,
    /// How services' virtual addresses are translated.
    pub vip_translation: Mechanism,
    /// What leads packets for published ports.
    pub mesh_forwarding: Mechanism,
    pub bridges: BridgeSettings,
    pub protection: ContainerProtection,
    /// Advertised when `swarm init` and `join` name no address: address or interface.
    pub advertise_default: Option<String>,
    /// The node's engine labels.
    pub labels: Vec<(String, String)>,
    /// What the host has beside processors and memory.
    pub generic: GenericResources,
    /// The sockets of CSI plugins, by name.
    pub csi_plugins: Vec<(String, PathBuf)>,
    /// For containers that name none.
    pub log_driver: LogDriver,
    /// Age at which the key of encrypted networks is replaced; `None`: the worker's own.
    pub tunnel_key_age: Option<Duration>,
    /// What to warn about once logging is set up.
    pub warnings: Vec<String>,
}

const DEFAULT_CONFIG_FILE: &str = "/etc/shoal/daemon.json";

impl Settings {
    /// Merges the parsed command line over the configuration file over the defaults.
    ///
    /// # Errors
    /// [`SettingsError`], naming the flag or key, its value and what is expected.
    pub fn load(matches: &clap::ArgMatches) -> Result<Self, SettingsError> {
        let from_flags = Values::from_matches(matches);
        let named = from_flags.last("config-file").map(PathBuf::from);
        let config_file = named.clone().unwrap_or_else(|| PathBuf::from(DEFAULT_CONFIG_FILE));
        let from_file = file::read(&config_file, named.is_some())?;
        Self::build(&from_flags.over(from_file), config_file)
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
    for flag in FLAGS.iter().filter(|flag| flag.used == Use::Accepted && values.is_set(flag.long)) {
        warnings.push(format!("--{} is accepted and has no effect: Shoal has no such part", flag.long));
    }
    match values.last("storage-driver") {
        None | Some("" | "overlay2" | "overlayfs") => {}
        Some(other) => {
            let remedy = "Shoal stores images for overlayfs: leave it out or say overlay2".to_owned();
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
            remedy: "debug, info, warn, error or fatal are expected".to_owned(),
        }),
    }
}

fn parse_mechanism(values: &Values, flag: &str) -> Result<Mechanism, SettingsError> {
    let name = values.last(flag).unwrap_or("auto");
    name.parse().map_err(|_| SettingsError::Value {
        name: format!("--{flag}"),
        value: name.to_owned(),
        remedy: "auto, ebpf or nftables is expected".to_owned(),
    })
}

fn parse_key_age(text: &str) -> Result<Duration, SettingsError> {
    // A number without a unit means seconds.
    let age = text.parse().map(Duration::from_secs).or_else(|_| shoal_syntax::duration::parse(text));
    let age = age.ok().filter(|age| KEY_AGES.contains(age));
    age.ok_or_else(|| SettingsError::Value {
        name: "--tunnel-key-age".to_owned(),
        value: text.to_owned(),
        remedy: "10s to 720h is expected, such as 12h".to_owned(),
    })
}

fn parse_pairs(name: &str, pairs: &[String]) -> Result<Vec<(String, String)>, SettingsError> {
    let parse = |pair: &String| match pair.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(SettingsError::Value {
            name: name.to_owned(),
            value: pair.clone(),
            remedy: "KEY=VALUE is expected".to_owned(),
        }),
    };
    pairs.iter().map(parse).collect()
}

/// A file that was written for dockerd may name a driver or an option that is not here; the daemon starts all the same.
fn parse_log_driver(values: &Values, warnings: &mut Vec<String>) -> Result<LogDriver, SettingsError> {
    let name = values.last("log-driver").unwrap_or("json-file").to_owned();
    let driver = LogDriver { name, options: parse_pairs("--log-opt", &values.all("log-opt"))?.into_iter().collect() };
    let Err(wrong) = LogWish::read(&driver) else { return Ok(driver) };
    warnings.push(format!("logs of containers are kept by the driver local: {}", wrong.join("; ")));
    Ok(LogDriver { name: "local".to_owned(), ..LogDriver::default() })
}

fn parse_sockets(name: &str, pairs: &[String]) -> Result<Vec<(String, PathBuf)>, SettingsError> {
    let socket = |(key, place): (String, String)| (key, PathBuf::from(place.trim_start_matches("unix://")));
    Ok(parse_pairs(name, pairs)?.into_iter().map(socket).collect())
}

/// `gpu=2` says how many there are, `gpu=GPU-1a` names one; several may stand in one word, apart by commas.
fn parse_generic(words: &[String]) -> Result<GenericResources, SettingsError> {
    const FLAG: &str = "--node-generic-resource";
    let mut found = GenericResources::new();
    let words: Vec<String> = words.iter().flat_map(|word| word.split(',')).map(|word| word.trim().to_owned()).collect();
    for (kind, value) in parse_pairs(FLAG, &words)? {
        let wrong = |remedy: &str| {
            Err(SettingsError::Value {
                name: FLAG.to_owned(),
                value: format!("{kind}={value}"),
                remedy: remedy.to_owned(),
            })
        };
        if value.is_empty() || value.starts_with('-') {
            return wrong("a number from 0 on, or a name, is expected");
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
            _ => return wrong("say either how many there are, once, or the name of each"),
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
            let refused = load(&[flag, wrong]).unwrap_err().to_string();
            assert!(refused.contains(flag), "{refused}");
        }
    }

    #[test]
    fn defaults_need_nothing() {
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
    fn hosts_repeat() {
        let settings =
            load(&["--config-file=/dev/null", "-H", "unix:///tmp/a.sock", "-H", "tcp://127.0.0.1:0"]).unwrap();
        let tcp = ListenAddress::Tcp("127.0.0.1:0".parse().unwrap());
        assert_eq!(settings.api.hosts, [ListenAddress::Unix(PathBuf::from("/tmp/a.sock")), tcp]);
    }

    #[test]
    fn other_dockerd_flags_cause_one_warning_unless_they_promise_protection() {
        for flag in FLAGS.iter().filter(|flag| flag.used == Use::Accepted) {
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
    fn refusals_name_flag_value_and_remedy() {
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
            let refusal = load(&arguments).unwrap_err().to_string();
            assert!(refusal.contains(case[1]) && refusal.contains("--"), "{refusal}");
        }
    }
}
