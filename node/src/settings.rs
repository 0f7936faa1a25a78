//! The daemon's [`Settings`], merged from the command line, the configuration file and the defaults, in that order of
//! precedence.
//!
//! The flags are dockerd's and are defined in one table ([`flags`]), which generates the command line, names the
//! configuration file's keys, and marks the flags that Shoal ignores. Loading has no side effects. An invalid value is
//! rejected here, with the flag's name, before anything starts.

mod api;
mod bridge;
mod containers;
mod dns;
mod error;
mod file;
mod flags;
mod json_text;
mod metrics;
mod network_defaults;
mod protection;
mod registry;
mod userns_remap;
mod value;

use std::path::PathBuf;
use std::time::Duration;

pub use api::ApiSettings;
pub(crate) use api::DEFAULT_SOCKET;
pub use error::{FileError, SettingsError};
pub use flags::{ADMIT, CLEANUP, COPY_VOLUMES, DOCTOR, MAN, MAN_DIRECTORY, SIMULATE, command, write_man_page};
use flags::{FLAGS, Support};
pub use metrics::MetricsAddress;
pub use network_defaults::NetworkDefaults;
pub use protection::ContainerProtection;
use value::Values;

use shoal_image::RegistrySettings;
use shoal_network::{BridgeSettings, Mechanism};
use shoal_proto::model::{DnsConfig, GenericAmount, GenericResources, LogConfig, LogDriver};
use shoal_worker::config::ContainerSettings;

use crate::limits::KEY_AGES;

/// The daemon's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// Directory for persistent state.
    pub data_root: PathBuf,
    /// Directory for runtime state: sockets, namespaces and the keeper (the container supervisor).
    pub exec_root: PathBuf,
    pub api: ApiSettings,
    /// `None` turns metrics off.
    pub metrics_addr: Option<MetricsAddress>,
    /// `--validate`: check the settings and exit.
    pub validate_only: bool,
    pub pidfile: PathBuf,
    /// The configuration file, which is reloaded on SIGHUP.
    pub config_file: PathBuf,
    /// Log level: debug, info, warn, error.
    pub log_level: String,
    /// Write log lines as JSON.
    pub log_json: bool,
    pub registries: RegistrySettings,
    /// Disk usage in percent above which unused images of tasks are removed. Zero disables that.
    pub image_gc_threshold: u8,
    pub log_retention: shoal_worker::LogRetention,
    /// DNS settings of containers that do not set their own.
    pub dns: DnsConfig,
    /// Parent of all containers' cgroups.
    pub cgroup_parent: Option<String>,
    /// The backend that translates service virtual IPs.
    pub vip_translation: Mechanism,
    /// The backend that forwards packets for published ports.
    pub mesh_forwarding: Mechanism,
    pub bridges: BridgeSettings,
    pub network_defaults: NetworkDefaults,
    pub containers: ContainerSettings,
    pub protection: ContainerProtection,
    /// The address or interface to advertise if `swarm init` or `swarm join` specifies none.
    pub advertise_default: Option<String>,
    /// The node's engine labels.
    pub labels: Vec<(String, String)>,
    /// The node's generic resources.
    pub generic: GenericResources,
    /// The sockets of CSI plugins, by name.
    pub csi_plugins: Vec<(String, PathBuf)>,
    /// The directory of socket plugins. `None` means Docker's directories.
    pub plugin_dir: Option<PathBuf>,
    /// The default log driver for containers.
    pub log_driver: LogDriver,
    /// Rotation interval for the encrypted-network key. `None` uses the worker's default.
    pub tunnel_key_age: Option<Duration>,
    /// Warnings to log once logging is set up.
    pub warnings: Vec<String>,
}

const DEFAULT_CONFIG_FILE: &str = "/etc/shoal/daemon.json";
pub(crate) const DEFAULT_EXEC_ROOT: &str = "/run/shoal";

impl Settings {
    /// Merges the command line, the configuration file and the defaults, in that order of precedence.
    ///
    /// # Errors
    /// Fails if a value is invalid. The error names the flag or key, its value and what is expected.
    pub fn load(matches: &clap::ArgMatches) -> Result<Self, SettingsError> {
        let mut settings = Self::from_flags_and_file(matches)?;
        settings
            .warnings
            .extend(registry::add_environment(&mut settings.registries));
        Ok(settings)
    }

    fn from_flags_and_file(matches: &clap::ArgMatches) -> Result<Self, SettingsError> {
        let from_flags = Values::from_matches(matches);
        let explicit_file = from_flags.last("config-file").map(PathBuf::from);
        let config_file = explicit_file
            .clone()
            .unwrap_or_else(|| PathBuf::from(DEFAULT_CONFIG_FILE));
        let from_file = file::read(&config_file, explicit_file.is_some())?;
        let values = from_flags.merged_over(from_file.values);
        let add_file_line = |error: SettingsError| match error.flag().and_then(|flag| values.line(flag)) {
            Some(line) => SettingsError::InFile {
                path: config_file.clone(),
                line,
                source: Box::new(error),
            },
            None => error,
        };
        let mut settings = Self::build(&values, config_file.clone()).map_err(add_file_line)?;
        settings.warnings.extend(from_file.warnings);
        Ok(settings)
    }

    fn build(values: &Values, config_file: PathBuf) -> Result<Self, SettingsError> {
        let path = |name: &str, default: &str| PathBuf::from(values.text(name).unwrap_or(default));
        let log_level = if values.flag("debug")? {
            "debug".to_owned()
        } else {
            parse_log_level(values.text("log-level").unwrap_or("info"))?
        };
        check_storage_driver(values)?;
        let mut warnings = ignored_flag_warnings(values);
        Ok(Self {
            data_root: path("data-root", "/var/lib/shoal"),
            exec_root: path("exec-root", DEFAULT_EXEC_ROOT),
            api: ApiSettings::parse(values)?,
            metrics_addr: MetricsAddress::parse(values, &mut warnings),
            validate_only: values.flag("validate")?,
            pidfile: path("pidfile", "/run/shoald.pid"),
            config_file,
            log_level,
            log_json: values.last("log-format") == Some("json"),
            registries: registry::parse(values)?,
            image_gc_threshold: registry::collection_threshold(values)?,
            log_retention: containers::log_retention(values)?,
            dns: dns::parse(values)?,
            cgroup_parent: values.text("cgroup-parent").map(str::to_owned),
            vip_translation: parse_mechanism(values, "vip-translation")?,
            mesh_forwarding: parse_mechanism(values, "mesh-forwarding")?,
            bridges: bridge::parse(values)?,
            network_defaults: NetworkDefaults::parse(values, &mut warnings)?,
            containers: containers::parse(values)?,
            protection: ContainerProtection::parse(values)?,
            advertise_default: values.text("swarm-default-advertise-addr").map(str::to_owned),
            labels: parse_pairs("--label", &values.all("label"))?,
            generic: parse_generic(&values.all("node-generic-resource"))?,
            csi_plugins: parse_sockets("--csi-plugin", &values.all("csi-plugin"))?,
            plugin_dir: values.text("plugin-dir").map(PathBuf::from),
            log_driver: parse_log_driver(values, &mut warnings)?,
            tunnel_key_age: values.text("tunnel-key-age").map(parse_key_age).transpose()?,
            warnings,
        })
    }
}

/// Returns warnings about the flags that have no effect.
fn ignored_flag_warnings(values: &Values) -> Vec<String> {
    let mut warnings = Vec::new();
    // `--feature` is ignored as a whole, except for `cdi=`, so that value alone causes no warning.
    let has_only_supported_features = values.all("feature").iter().all(|feature| feature.starts_with("cdi="));
    for flag in FLAGS {
        let is_ignored = flag.support == Support::Accepted && values.is_set(flag.long);
        let is_supported_feature = flag.long == "feature" && has_only_supported_features;
        if !is_ignored || is_supported_feature {
            continue;
        }
        warnings.push(format!(
            "--{} is accepted for dockerd compatibility but has no effect in Shoal",
            flag.long
        ));
    }
    if let Some(name) = values.text("bridge").filter(|name| *name != "none") {
        warnings.push(format!(
            "--bridge {name} has no effect: Shoal creates its own bridge, and supports only --bridge none"
        ));
    }
    if let Some(format) = values.text("log-format")
        && !matches!(format, "text" | "json")
    {
        warnings.push(format!(
            "unknown --log-format '{format}': expected text or json; using text"
        ));
    }
    warnings
}

fn check_storage_driver(values: &Values) -> Result<(), SettingsError> {
    match values.last("storage-driver") {
        None | Some("" | "overlay2" | "overlayfs") => Ok(()),
        Some(other) => Err(SettingsError::Value {
            name: "--storage-driver".to_owned(),
            value: other.to_owned(),
            remedy: "Shoal supports only overlayfs: omit the flag or set it to overlay2".to_owned(),
        }),
    }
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
    let name = values.text(flag).unwrap_or("auto");
    name.parse().map_err(|_| SettingsError::Value {
        name: format!("--{flag}"),
        value: name.to_owned(),
        remedy: "expected auto, ebpf or nftables".to_owned(),
    })
}

fn parse_key_age(text: &str) -> Result<Duration, SettingsError> {
    // A number without a unit means seconds.
    let age = text
        .parse()
        .map(Duration::from_secs)
        .or_else(|_| shoal_syntax::duration::parse(text));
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
    let name = values.text("log-driver").unwrap_or("json-file").to_owned();
    let driver = LogDriver {
        name,
        options: parse_pairs("--log-opt", &values.all("log-opt"))?.into_iter().collect(),
    };
    let Err(problems) = LogConfig::parse(&driver) else {
        return Ok(driver);
    };
    warnings.push(format!(
        "falling back to the local log driver for containers: {}",
        problems.join("; ")
    ));
    Ok(LogDriver {
        name: "local".to_owned(),
        ..LogDriver::default()
    })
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
    let values: Vec<String> = values
        .iter()
        .flat_map(|word| word.split(','))
        .map(|word| word.trim().to_owned())
        .collect();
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
        // A number is a count, and anything else is the name of a unit. A kind has one count or any number of names.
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
        Settings::from_flags_and_file(&command().try_get_matches_from(arguments).unwrap())
    }

    #[test]
    fn generic_resources_are_counted_or_named() {
        let flag = "--node-generic-resource";
        let settings = load(&[flag, "gpu=GPU-1", flag, "gpu=GPU-2,licence=3"]).unwrap();
        let names = ["GPU-1", "GPU-2"].map(str::to_owned);
        let expected = [
            ("gpu".to_owned(), GenericAmount::Names(names.into())),
            ("licence".to_owned(), GenericAmount::Count(3)),
        ];
        assert_eq!(settings.generic, expected.into());
        for wrong in ["gpu", "gpu=-1", "gpu=", "gpu=2,gpu=a", "gpu=2,gpu=2"] {
            let message = load(&[flag, wrong]).unwrap_err().to_string();
            assert!(message.contains(flag), "{message}");
        }
    }

    #[test]
    fn defaults_apply_without_flags() {
        let settings = load(&["--config-file", "/dev/null"]).unwrap();
        assert_eq!(
            settings.api.hosts,
            [ListenAddress::Unix(PathBuf::from("/var/run/shoal.sock"))]
        );
        assert_eq!(settings.log_level, "info");
        assert!(settings.warnings.is_empty());
    }

    #[test]
    fn flags_win_over_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = r#"{"data-root": "/from/file", "labels": ["a=b", "c=d"], "debug": true, "iptables": false}"#;
        std::fs::write(file.path(), text).unwrap();
        let settings = load(&[
            "--data-root",
            "/from/flag",
            "--config-file",
            file.path().to_str().unwrap(),
        ])
        .unwrap();
        assert_eq!(settings.data_root, PathBuf::from("/from/flag"));
        assert_eq!(settings.labels, [("a".into(), "b".into()), ("c".into(), "d".into())]);
        assert_eq!(settings.log_level, "debug");
        assert_eq!(settings.warnings.len(), 1);
    }

    fn load_file(text: &str, flags: &[&str]) -> Result<Settings, SettingsError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        load(&[&["--config-file", file.path().to_str().unwrap()], flags].concat())
    }

    #[test]
    fn a_dockerd_configuration_takes_effect() {
        let text = r#"{
            "builder": {"gc": {"enabled": true, "policy": [{"keepStorage": "10GB", "filter": ["unused-for=2200h"]}]}},
            "data-root": "", "log-level": "", "log-driver": null, "host-gateway-ip": "", "mtu": "1400",
            "metrics-addr": "localhost:9323",
            "default-address-pools": [{"base": "10.61.0.0/16", "size": 24}, {"base": "fd00:61::/48", "size": 64}],
            "dns": ["192.0.2.53", "2001:db8::53"], "dns-search": ["example.org"], "dns-opts": ["ndots:2"],
            "proxies": {"http-proxy": "http://a:3128", "https-proxy": "http://user:secret@b:3128", "no-proxy": "c"}
        }"#;
        let settings = load_file(text, &["--no-proxy=d"]).unwrap();
        assert_eq!(settings.data_root, PathBuf::from("/var/lib/shoal"));
        assert_eq!(
            (settings.bridges.mtu, settings.bridges.address_pools.len()),
            (Some(1400), 2)
        );
        assert_eq!(settings.dns.nameservers, ["192.0.2.53", "2001:db8::53"]);
        assert_eq!(settings.dns.search, ["example.org"]);
        assert_eq!(settings.dns.options, ["ndots:2"]);
        assert_eq!(
            settings.metrics_addr,
            Some(MetricsAddress {
                host: "127.0.0.1".to_owned(),
                port: 9323
            })
        );
        let proxies = &settings.registries.proxies;
        assert_eq!(
            [&proxies.http, &proxies.https, &proxies.no_proxy],
            ["http://a:3128", "http://user:secret@b:3128", "d"]
        );
        assert!(!format!("{settings:?}").contains("secret"));
    }

    #[test]
    fn an_invalid_value_in_the_file_is_reported_with_its_line() {
        for setting in [
            r#""mtu": 1"#,
            r#""userns-remap": "no-such-user""#,
            r#""https-proxy": "ftp://user:secret@b""#,
        ] {
            let message = shoal_fs::chain(&load_file(&format!("{{\n{setting}\n}}"), &[]).unwrap_err());
            assert!(message.contains("line 2") && !message.contains("secret"), "{message}");
        }
        assert!(matches!(
            load_file(r#"{"mtu": 1400}"#, &["--mtu=1"]),
            Err(SettingsError::Value { .. })
        ));
    }

    #[test]
    fn subcommands_take_the_flags_before_or_after_their_name() {
        for subcommand in [CLEANUP, DOCTOR] {
            let settings = load(&[
                "--exec-root=/a",
                subcommand,
                "--data-root=/b",
                "--config-file=/dev/null",
            ])
            .unwrap();
            assert_eq!(
                (settings.exec_root, settings.data_root),
                (PathBuf::from("/a"), PathBuf::from("/b"))
            );
        }
    }

    #[test]
    fn the_man_page_lists_the_flags() {
        let directory = tempfile::tempdir().unwrap();
        write_man_page(directory.path()).unwrap();
        assert!(
            std::fs::read_to_string(directory.path().join("shoald.8"))
                .unwrap()
                .contains("pidfile")
        );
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
        let settings = load(&[
            "--config-file=/dev/null",
            "-H",
            "unix:///tmp/a.sock",
            "-H",
            "tcp://127.0.0.1:0",
        ])
        .unwrap();
        let tcp = ListenAddress::Tcp("127.0.0.1:0".parse().unwrap());
        assert_eq!(
            settings.api.hosts,
            [ListenAddress::Unix(PathBuf::from("/tmp/a.sock")), tcp]
        );
    }

    #[test]
    fn other_dockerd_flags_cause_one_warning_unless_they_promise_protection() {
        for flag in FLAGS.iter().filter(|flag| flag.support == Support::Accepted) {
            let argument = match flag.kind {
                flags::Kind::Switch => format!("--{}", flag.long),
                flags::Kind::One | flags::Kind::Many => format!("--{}=1", flag.long),
            };
            let protects = ["authorization-plugin", "selinux-enabled", "rootless", "default-runtime"];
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
        let cases: [&[&str]; 23] = [
            &["--dns", "10.0.0.1:53"],
            &["--dns-search", "a.example b.example"],
            &["--dns-opt", "ndots:1\nnameserver"],
            &["--mtu", "67"],
            &["--image-gc-threshold", "101"],
            &["--task-log-max-age", "week"],
            &["--task-log-max-size", "much"],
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
