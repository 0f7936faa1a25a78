//! What a log driver and its options say, as managers check it and workers do it.

use super::{Labels, LogDriver};

/// The drivers that nodes have.
pub const LOG_DRIVERS: [&str; 7] = ["fluentd", "gelf", "journald", "json-file", "local", "none", "syslog"];

/// Files of one log: each is opened by whoever reads it.
pub const LOG_FILES_MAX: u32 = 1000;

/// What becomes of a container's output. It is kept in files whatever the driver, and sent on from there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogWish {
    /// Bytes of one file; `None`: no limit.
    pub file_bytes: Option<u64>,
    /// How many files.
    pub files: u32,
    /// Labels that are told with each line.
    pub labels: Vec<String>,
    /// Variables that are.
    pub variables: Vec<String>,
    /// What lines are known by, with fields in it: see [`LogWish::tag`].
    tag: Option<String>,
    /// Who else gets the lines.
    pub sink: Option<(LogFormat, LogAddress)>,
}

/// How lines are written for a collector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are the drivers' and their options'")]
pub enum LogFormat {
    Syslog { facility: u8, header: SyslogHeader },
    Journald,
    Gelf,
    Fluentd,
}

/// What stands before a message of syslog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub enum SyslogHeader {
    /// As syslog(3) writes it: RFC 3164 without the host.
    Local,
    Rfc3164,
    Rfc5424,
}

/// Where a collector listens: `HOST:PORT`, or a path.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are those of the schemes")]
pub enum LogAddress {
    Tcp(String),
    Udp(String),
    Unix(String),
    Unixgram(String),
}

impl LogWish {
    /// The fields that a tag may name.
    pub const TAG_FIELDS: [&str; 7] = ["ID", "FullID", "Name", "ImageID", "ImageFullID", "ImageName", "DaemonName"];

    /// Reads a driver's options; `None`: nothing is kept.
    ///
    /// # Errors
    /// All that is wrong, each with its remedy.
    pub fn read(driver: &LogDriver) -> Result<Option<Self>, Vec<String>> {
        let name = if driver.name.is_empty() { "json-file" } else { &driver.name };
        if !LOG_DRIVERS.contains(&name) {
            return Err(vec![format!(
                "log driver '{name}' is not one that nodes have: use {}",
                LOG_DRIVERS.join(", ")
            )]);
        }
        if name == "none" {
            return Ok(None);
        }
        let mut options = Options { left: driver.options.clone(), known: Vec::new(), problems: Vec::new() };
        let sink = options.sink(name);
        let [bytes, files] =
            if sink.is_some() { ["cache-max-size", "cache-max-file"] } else { ["max-size", "max-file"] };
        let usual = if name == "json-file" { (None, 1) } else { (Some(20 << 20), 5) };
        let list = |text: &str| Some(text.split(',').map(str::to_owned).collect());
        let count = |text: &str| text.parse().ok().filter(|files| (1..=LOG_FILES_MAX).contains(files));
        let fields = format!("name these alone, as in {{{{.Name}}}}: {}", Self::TAG_FIELDS.join(", "));
        let wish = Self {
            file_bytes: options.take(bytes, "give a size such as 10m", size).unwrap_or(usual.0),
            files: options.take(files, "give a number from 1 to 1000", count).unwrap_or(usual.1),
            labels: options.take("labels", "", list).unwrap_or_default(),
            variables: options.take("env", "", list).unwrap_or_default(),
            tag: options.take("tag", &fields, |text| expand(text, Self::TAG_FIELDS).map(|_| text.to_owned())),
            sink,
        };
        let Options { left, known, mut problems } = options;
        let unknown = left.into_keys().filter(|key| !NEEDLESS.contains(&key.as_str()));
        problems.extend(
            unknown.map(|key| format!("unknown log opt '{key}' for {name} log driver: it takes {}", known.join(", "))),
        );
        if problems.is_empty() { Ok(Some(wish)) } else { Err(problems) }
    }

    /// The tag that was wished for, with these values of [`LogWish::TAG_FIELDS`].
    #[must_use]
    pub fn tag(&self, values: [&str; 7]) -> Option<String> {
        expand(self.tag.as_ref()?, values)
    }
}

/// Options as they are read.
struct Options {
    left: Labels,
    known: Vec<&'static str>,
    problems: Vec<String>,
}

impl Options {
    fn take<T>(&mut self, key: &'static str, remedy: &str, read: impl Fn(&str) -> Option<T>) -> Option<T> {
        self.known.push(key);
        let text = self.left.remove(key)?;
        let value = read(&text);
        self.problems.extend(value.is_none().then(|| format!("log opt {key} '{text}' is invalid: {remedy}")));
        value
    }

    fn sink(&mut self, driver: &str) -> Option<(LogFormat, LogAddress)> {
        match driver {
            "journald" => Some((LogFormat::Journald, LogAddress::Unixgram("/run/systemd/journal/socket".to_owned()))),
            "syslog" => {
                let at = self.address("syslog-address", &["udp", "tcp", "unix", "unixgram"], 514);
                let facility = self.take("syslog-facility", "name one such as daemon or local0", facility);
                let header = self.take("syslog-format", "use rfc3164, rfc5424 or rfc5424micro", |text| match text {
                    "rfc3164" => Some(SyslogHeader::Rfc3164),
                    "rfc5424" | "rfc5424micro" => Some(SyslogHeader::Rfc5424),
                    _ => None,
                });
                let (facility, header) = (facility.unwrap_or(DAEMON), header.unwrap_or(SyslogHeader::Local));
                Some((
                    LogFormat::Syslog { facility, header },
                    at.unwrap_or(LogAddress::Unixgram("/dev/log".to_owned())),
                ))
            }
            "gelf" => {
                // It has no usual one.
                self.left.entry("gelf-address".to_owned()).or_default();
                Some((LogFormat::Gelf, self.address("gelf-address", &["udp", "tcp"], 12201)?))
            }
            "fluentd" => {
                let at = self.address("fluentd-address", &["tcp", "unix"], 24224);
                Some((LogFormat::Fluentd, at.unwrap_or(LogAddress::Tcp("127.0.0.1:24224".to_owned()))))
            }
            _ => None,
        }
    }

    /// One without a scheme has the first.
    fn address(&mut self, key: &'static str, schemes: &[&str], port: u16) -> Option<LogAddress> {
        self.take(key, &format!("write SCHEME://ADDRESS, with one of {}", schemes.join(", ")), |text| {
            let (scheme, place) = text.split_once("://").unwrap_or((schemes[0], text));
            let host = || match place.rsplit_once(':').filter(|_| !place.ends_with(']')) {
                Some((_, port)) => port.parse::<u16>().ok().map(|_| place.to_owned()),
                None => Some(format!("{place}:{port}")),
            };
            match scheme {
                _ if place.is_empty() || !schemes.contains(&scheme) => None,
                "tcp" => host().map(LogAddress::Tcp),
                "udp" => host().map(LogAddress::Udp),
                "unix" => Some(LogAddress::Unix(place.to_owned())),
                _ => Some(LogAddress::Unixgram(place.to_owned())),
            }
        })
    }
}

fn expand(tag: &str, values: [&str; 7]) -> Option<String> {
    let mut parts = tag.split("{{");
    let first = parts.next()?.to_owned();
    parts.try_fold(first, |text, part| {
        let (field, rest) = part.split_once("}}")?;
        let place = LogWish::TAG_FIELDS.iter().position(|known| field.trim().strip_prefix('.') == Some(known))?;
        Some(text + values[place] + rest)
    })
}

/// `10m`, `512k`, `1g`, bytes, or -1 for no limit.
fn size(text: &str) -> Option<Option<u64>> {
    let lower = text.to_ascii_lowercase();
    let lower = lower.strip_suffix('b').unwrap_or(&lower);
    let unit =
        [('k', 10), ('m', 20), ('g', 30)].into_iter().find_map(|(unit, by)| Some((lower.strip_suffix(unit)?, by)));
    let (digits, shift) = unit.unwrap_or((lower, 0));
    let bytes = digits.parse::<u64>().ok().and_then(|number| number.checked_mul(1 << shift)).filter(|bytes| *bytes > 0);
    (bytes.is_some() || text == "-1").then_some(bytes)
}

/// RFC 5424, section 6.2.1.
fn facility(text: &str) -> Option<u8> {
    let names = "kern user mail daemon auth syslog lpr news uucp cron authpriv ftp";
    let named = names.split(' ').zip(0..).find_map(|(name, number)| (name == text).then_some(number));
    let local = || text.strip_prefix("local")?.parse::<u8>().ok()?.checked_add(16);
    named.or_else(local).or_else(|| text.parse().ok()).filter(|number| *number < 24)
}

const DAEMON: u8 = 3;

/// Options that are taken and change nothing: no container waits for a collector, every line is tried until it is sent,
/// and nothing is compressed.
const NEEDLESS: [&str; 12] = [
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

    fn read(name: &str, options: &[(&str, &str)]) -> Result<LogWish, Vec<String>> {
        let options = options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        LogWish::read(&LogDriver { name: name.to_owned(), options }).map(Option::unwrap)
    }

    #[test]
    fn sizes_are_read_as_docker_reads_them() {
        for (text, bytes) in [("10m", 10 << 20), ("512K", 512 << 10), ("1g", 1 << 30), ("1gb", 1 << 30), ("77", 77)] {
            assert_eq!(size(text), Some(Some(bytes)), "{text}");
        }
        for text in ["", "m", "-1m", "1t", "0", "99999999999g"] {
            assert_eq!(size(text), None, "{text}");
        }
    }

    #[test]
    fn options_are_read_or_refused_all_at_once() {
        let options = [("syslog-address", "tcp://[::1]"), ("syslog-facility", "local1"), ("tag", "a/{{ .Name }}.")];
        let wish = read("syslog", &options).unwrap();
        assert_eq!(wish.tag(LogWish::TAG_FIELDS).unwrap(), "a/Name.");
        let format = LogFormat::Syslog { facility: 17, header: SyslogHeader::Local };
        assert_eq!((wish.sink, wish.files), (Some((format, LogAddress::Tcp("[::1]:514".to_owned()))), 5));
        assert_eq!(read("", &[("mode", "non-blocking")]).unwrap().file_bytes, None);
        assert_eq!(read("gelf", &[("tag", "{{.Nam}}"), ("colour", "red")]).unwrap_err().len(), 3);
        assert!(read("syslog", &[("syslog-address", "tcp+tls://far")]).is_err(), "nothing goes in the clear instead");
    }
}
