//! Parses a log driver's options. Managers use this to validate them, and workers to apply them.

use shoal_syntax::size;

use super::{Labels, LogDriver};

/// The log drivers that every node supports.
pub const LOG_DRIVERS: [&str; 7] = ["fluentd", "gelf", "journald", "json-file", "local", "none", "syslog"];

/// Docker's other built-in drivers. A plugin cannot have these names.
const UNSUPPORTED_DRIVERS: [&str; 5] = ["awslogs", "etwlogs", "gcplogs", "logentries", "splunk"];

/// The options that apply to the local files of a plugin's log. The plugin validates all others.
const PLUGIN_OPTIONS: [&str; 4] = ["cache-max-size", "cache-max-file", "labels", "env"];

/// Maximum number of files per container log. Bounded because a reader opens all of them.
pub const LOG_FILES_MAX: u32 = 1000;

/// A parsed log configuration. With every driver, output is written to local files first and forwarded from there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogConfig {
    /// Maximum size of one file. `None` means no limit.
    pub file_bytes: Option<u64>,
    /// Maximum number of files.
    pub files: u32,
    /// Container labels to attach to each line.
    pub labels: Vec<String>,
    /// Environment variables to attach to each line.
    pub variables: Vec<String>,
    /// The tag template; see [`LogConfig::tag`].
    tag: Option<String>,
    /// The collector to which lines are forwarded.
    pub sink: Option<(LogFormat, LogAddress)>,
}

/// The wire format that a log collector expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    Syslog { facility: u8, header: SyslogHeader },
    Journald,
    Gelf,
    Fluentd,
}

/// The header format of a syslog message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyslogHeader {
    /// The format that syslog(3) writes: RFC 3164 without the hostname.
    Local,
    Rfc3164,
    Rfc5424,
}

/// Where a collector listens: `HOST:PORT`, or a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogAddress {
    Tcp(String),
    Udp(String),
    Unix(String),
    Unixgram(String),
}

impl LogDriver {
    /// Returns whether the name can only be that of a log plugin.
    #[must_use]
    pub fn is_plugin(&self) -> bool {
        let name = self.name.as_str();
        name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_.:/".contains(&byte))
            && !LOG_DRIVERS.contains(&name)
            && !UNSUPPORTED_DRIVERS.contains(&name)
    }
}

impl LogConfig {
    /// The fields that a tag template may use.
    pub const TAG_FIELDS: [&str; 7] = [
        "ID",
        "FullID",
        "Name",
        "ImageID",
        "ImageFullID",
        "ImageName",
        "DaemonName",
    ];

    /// Parses a driver's options. Returns `None` for the `none` driver, which keeps no logs.
    ///
    /// # Errors
    /// Returns every problem found, each with its fix.
    pub fn parse(driver: &LogDriver) -> Result<Option<Self>, Vec<String>> {
        let name = if driver.name.is_empty() {
            "json-file"
        } else {
            &driver.name
        };
        let is_plugin = driver.is_plugin();
        if !LOG_DRIVERS.contains(&name) && !is_plugin {
            let name = name.escape_debug();
            let known = LOG_DRIVERS.join(", ");
            return Err(vec![format!(
                "unsupported log driver '{name}': use a log plugin or one of {known}"
            )]);
        }
        if name == "none" {
            return Ok(None);
        }
        let mut options = Options {
            remaining: driver.options.clone(),
            known: Vec::new(),
            problems: Vec::new(),
        };
        if is_plugin {
            options
                .remaining
                .retain(|key, _| PLUGIN_OPTIONS.contains(&key.as_str()));
        }
        let sink = options.sink(name);
        // If the lines are forwarded, Docker calls the local files a cache, and names their options accordingly.
        let [bytes_key, files_key] = if sink.is_some() || is_plugin {
            ["cache-max-size", "cache-max-file"]
        } else {
            ["max-size", "max-file"]
        };
        // As in Docker, `json-file` defaults to one unlimited file, and the other drivers to five files of 20 MiB.
        let (default_bytes, default_files) = if name == "json-file" {
            (None, 1)
        } else {
            (Some(20 << 20), 5)
        };
        let tag_remedy = format!(
            "use only these fields, as in {{{{.Name}}}}: {}",
            Self::TAG_FIELDS.join(", ")
        );
        let config = Self {
            file_bytes: options
                .take(bytes_key, "use a size such as 10m", size)
                .unwrap_or(default_bytes),
            files: options
                .take(files_key, "use a number from 1 to 1000", parse_file_count)
                .unwrap_or(default_files),
            labels: options.take_list("labels"),
            variables: options.take_list("env"),
            tag: options.take("tag", &tag_remedy, |text| {
                // A trial expansion validates the tag. Any values will do.
                expand_tag(text, Self::TAG_FIELDS).map(|_| text.to_owned())
            }),
            sink,
        };
        let problems = options.into_problems(name);
        if problems.is_empty() {
            Ok(Some(config))
        } else {
            Err(problems)
        }
    }

    /// Expands the configured tag with these values of [`LogConfig::TAG_FIELDS`]. Returns `None` if no tag is
    /// configured.
    #[must_use]
    pub fn tag(&self, values: [&str; 7]) -> Option<String> {
        expand_tag(self.tag.as_ref()?, values)
    }
}

/// Parses `[SCHEME://]ADDRESS`. The scheme must be one of `schemes`, whose first is the default.
fn parse_address(text: &str, schemes: &[&str], default_port: u16) -> Option<LogAddress> {
    let (scheme, address) = text.split_once("://").unwrap_or((schemes[0], text));
    if address.is_empty() || !schemes.contains(&scheme) {
        return None;
    }
    match scheme {
        "tcp" => with_port(address, default_port).map(LogAddress::Tcp),
        "udp" => with_port(address, default_port).map(LogAddress::Udp),
        "unix" => Some(LogAddress::Unix(address.to_owned())),
        _ => Some(LogAddress::Unixgram(address.to_owned())),
    }
}

fn parse_file_count(text: &str) -> Option<u32> {
    text.parse().ok().filter(|files| (1..=LOG_FILES_MAX).contains(files))
}

/// Adds the default port to an address that has none. Returns `None` if its port is not valid.
fn with_port(address: &str, default_port: u16) -> Option<String> {
    // The colons in `[::1]` are part of the IPv6 address.
    let is_bare_ipv6 = address.ends_with(']');
    match address.rsplit_once(':') {
        Some((_, port)) if !is_bare_ipv6 => port.parse::<u16>().is_ok().then(|| address.to_owned()),
        Some(_) | None => Some(format!("{address}:{default_port}")),
    }
}

/// Parser state: the options not yet consumed, the supported keys and the problems found.
struct Options {
    remaining: Labels,
    known: Vec<&'static str>,
    problems: Vec<String>,
}

impl Options {
    /// Consumes and parses the option `key`. Returns `None` if it is not set, or if `parse` rejects it. A rejected
    /// value is also recorded as a problem, with `remedy` as its fix.
    fn take<T>(&mut self, key: &'static str, remedy: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        self.known.push(key);
        let text = self.remaining.remove(key)?;
        let value = parse(&text);
        if value.is_none() {
            self.problems
                .push(format!("log opt {key} '{text}' is invalid: {remedy}"));
        }
        value
    }

    /// Returns the problems found so far, and one for each option that was neither consumed nor is ignored.
    fn into_problems(mut self, driver: &str) -> Vec<String> {
        for key in self.remaining.keys() {
            if !IGNORED_OPTIONS.contains(&key.as_str()) {
                let known = self.known.join(", ");
                self.problems.push(format!(
                    "unknown log opt '{key}' for {driver} log driver: supported options are {known}"
                ));
            }
        }
        self.problems
    }

    /// Consumes an option that is a comma-separated list. The list is empty if the option is not set.
    fn take_list(&mut self, key: &'static str) -> Vec<String> {
        self.known.push(key);
        let Some(text) = self.remaining.remove(key) else {
            return Vec::new();
        };
        text.split(',').map(str::to_owned).collect()
    }

    /// Consumes the options of the driver's collector. Returns `None` if the driver forwards to no built-in collector.
    fn sink(&mut self, driver: &str) -> Option<(LogFormat, LogAddress)> {
        match driver {
            "journald" => Some((
                LogFormat::Journald,
                LogAddress::Unixgram("/run/systemd/journal/socket".to_owned()),
            )),
            "syslog" => {
                let address = self.address("syslog-address", &["udp", "tcp", "unix", "unixgram"], 514);
                let facility = self.take("syslog-facility", "use a facility such as daemon or local0", facility);
                let header = self.take(
                    "syslog-format",
                    "use rfc3164, rfc5424 or rfc5424micro",
                    |text| match text {
                        "rfc3164" => Some(SyslogHeader::Rfc3164),
                        "rfc5424" | "rfc5424micro" => Some(SyslogHeader::Rfc5424),
                        _ => None,
                    },
                );
                let facility = facility.unwrap_or(DAEMON_FACILITY);
                let header = header.unwrap_or(SyslogHeader::Local);
                Some((
                    LogFormat::Syslog { facility, header },
                    address.unwrap_or(LogAddress::Unixgram("/dev/log".to_owned())),
                ))
            }
            "gelf" => {
                // gelf has no default address, so a missing one is reported as invalid.
                self.remaining.entry("gelf-address".to_owned()).or_default();
                Some((LogFormat::Gelf, self.address("gelf-address", &["udp", "tcp"], 12201)?))
            }
            "fluentd" => {
                let address = self.address("fluentd-address", &["tcp", "unix"], 24224);
                Some((
                    LogFormat::Fluentd,
                    address.unwrap_or(LogAddress::Tcp("127.0.0.1:24224".to_owned())),
                ))
            }
            _ => None,
        }
    }

    /// Parses an address option. The first of `schemes` is the default scheme, and `port` is the default port.
    fn address(&mut self, key: &'static str, schemes: &[&str], port: u16) -> Option<LogAddress> {
        let remedy = format!("use SCHEME://ADDRESS, where SCHEME is one of {}", schemes.join(", "));
        self.take(key, &remedy, |text| parse_address(text, schemes, port))
    }
}

/// Replaces each `{{.Field}}` in the tag. `values` has the order of [`LogConfig::TAG_FIELDS`]. Returns `None` if a
/// field is unknown or its braces are not closed.
fn expand_tag(tag: &str, values: [&str; 7]) -> Option<String> {
    let mut parts = tag.split("{{");
    let mut expanded = parts.next()?.to_owned();
    for part in parts {
        let (field, rest) = part.split_once("}}")?;
        let name = field.trim().strip_prefix('.')?;
        let index = LogConfig::TAG_FIELDS.iter().position(|known| *known == name)?;
        expanded.push_str(values[index]);
        expanded.push_str(rest);
    }
    Some(expanded)
}

/// Parses `10m`, `512k`, `1g` or a number of bytes. Returns `Some(None)` for `-1`, which means no limit, and `None` if
/// the text is invalid.
fn size(text: &str) -> Option<Option<u64>> {
    match size::parse(text) {
        Ok(bytes) if (1..u64::MAX).contains(&bytes) => Some(Some(bytes)),
        _ if text == "-1" => Some(None),
        _ => None,
    }
}

/// Parses a syslog facility name or number (RFC 5424, section 6.2.1).
fn facility(text: &str) -> Option<u8> {
    // These names have the numbers 0 to 11. `local0` to `local7` have 16 to 23, which is the highest number.
    let names = "kern user mail daemon auth syslog lpr news uucp cron authpriv ftp";
    let named = names
        .split(' ')
        .zip(0..)
        .find_map(|(name, number)| (name == text).then_some(number));
    let local = || text.strip_prefix("local")?.parse::<u8>().ok()?.checked_add(16);
    named
        .or_else(local)
        .or_else(|| text.parse().ok())
        .filter(|number| *number < 24)
}

/// The number of the syslog facility `daemon`, which is the default.
const DAEMON_FACILITY: u8 = 3;

/// Options that are accepted but have no effect: containers never block on a collector, every line is retried until it
/// is sent, and nothing is compressed.
const IGNORED_OPTIONS: [&str; 12] = [
    "mode",
    "max-buffer-size",
    "compress",
    "cache-compress",
    "fluentd-async",
    "fluentd-buffer-limit",
    "fluentd-max-retries",
    "fluentd-retry-wait",
    "gelf-compression-level",
    "gelf-compression-type",
    "gelf-tcp-max-reconnect",
    "gelf-tcp-reconnect-delay",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str, options: &[(&str, &str)]) -> Result<LogConfig, Vec<String>> {
        let options = options
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        LogConfig::parse(&LogDriver {
            name: name.to_owned(),
            options,
        })
        .map(Option::unwrap)
    }

    #[test]
    fn a_plugin_validates_its_own_options() {
        let options = [
            ("loki-url", "http://far"),
            ("tag", "{{.Other}}"),
            ("max-file", "x"),
            ("cache-max-file", "2"),
        ];
        let config = parse("grafana/loki:3", &options).unwrap();
        assert_eq!((config.files, config.sink), (2, None));
        for name in ["splunk", "a b", "../a"] {
            assert!(
                parse(name, &[]).unwrap_err()[0].starts_with("unsupported log driver"),
                "{name}"
            );
        }
    }

    #[test]
    fn parses_sizes_like_docker() {
        for (text, bytes) in [
            ("10m", 10 << 20),
            ("512K", 512 << 10),
            ("1g", 1 << 30),
            ("1gb", 1 << 30),
            ("77", 77),
        ] {
            assert_eq!(size(text), Some(Some(bytes)), "{text}");
        }
        for text in ["", "m", "-1m", "1x", "0", "99999999999g"] {
            assert_eq!(size(text), None, "{text}");
        }
    }

    #[test]
    fn parses_options_and_reports_all_errors() {
        let options = [
            ("syslog-address", "tcp://[::1]"),
            ("syslog-facility", "local1"),
            ("tag", "a/{{ .Name }}."),
        ];
        let config = parse("syslog", &options).unwrap();
        assert_eq!(config.tag(LogConfig::TAG_FIELDS).unwrap(), "a/Name.");
        let format = LogFormat::Syslog {
            facility: 17,
            header: SyslogHeader::Local,
        };
        assert_eq!(
            (config.sink, config.files),
            (Some((format, LogAddress::Tcp("[::1]:514".to_owned()))), 5)
        );
        assert_eq!(parse("", &[("mode", "non-blocking")]).unwrap().file_bytes, None);
        assert_eq!(
            parse("gelf", &[("tag", "{{.Nam}}"), ("colour", "red")])
                .unwrap_err()
                .len(),
            3
        );
        assert!(
            parse("syslog", &[("syslog-address", "tcp+tls://far")]).is_err(),
            "TLS must not fall back to plaintext"
        );
    }
}
