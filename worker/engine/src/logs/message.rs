//! Formats a log line for a collector, with the fields that Docker's log drivers send.

use std::collections::BTreeMap;
use std::io;

use serde_json::json;
use shoal_proto::codec;
use shoal_proto::model::{LogAddress, LogFormat, SyslogHeader};
use time::OffsetDateTime;
use time::macros::format_description;

use super::{LogRecord, OutputStream};
use crate::limits::{LOG_DATAGRAM_BYTES, LOG_PART_BYTES};
use crate::plan::{TAG, short};

/// The payload of a GELF chunk, which fits a typical MTU.
const GELF_CHUNK_BYTES: usize = 1400;
/// The first bytes of each GELF chunk.
const GELF_CHUNK_MAGIC: [u8; 2] = [0x1e, 0x0f];
/// Collectors discard a GELF message that has more chunks.
const GELF_CHUNKS_MAX: usize = 128;

/// Identifies the container that wrote the lines.
#[derive(Debug)]
pub(super) struct Origin {
    pub(super) host: String,
    pub(super) id: String,
    pub(super) name: String,
    pub(super) image: String,
}

/// How a message travels to the collector, which limits its size.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Transport {
    Stream,
    /// One datagram for each message.
    Datagram,
    /// GELF over UDP, where a message can span several datagrams.
    GelfChunks,
}

impl Transport {
    fn of(format: LogFormat, address: &LogAddress) -> Self {
        match address {
            LogAddress::Tcp(_) | LogAddress::Unix(_) => Self::Stream,
            LogAddress::Udp(_) if format == LogFormat::Gelf => Self::GelfChunks,
            LogAddress::Udp(_) | LogAddress::Unixgram(_) => Self::Datagram,
        }
    }

    fn can_carry(self, message: &[u8]) -> bool {
        match self {
            Self::Stream => true,
            Self::Datagram => message.len() <= LOG_DATAGRAM_BYTES,
            Self::GelfChunks => message.len() <= GELF_CHUNKS_MAX * GELF_CHUNK_BYTES,
        }
    }
}

pub(super) struct Message<'a> {
    pub(super) origin: &'a Origin,
    pub(super) record: &'a LogRecord,
}

impl Message<'_> {
    /// Encodes the line as datagrams, or as chunks of a stream.
    pub(super) fn packets(&self, (format, address): &(LogFormat, LogAddress)) -> io::Result<Vec<Vec<u8>>> {
        let line = String::from_utf8_lossy(&self.record.line);
        let text = line.trim_end_matches(['\r', '\n']);
        let allows_empty_message = matches!(format, LogFormat::Journald | LogFormat::Fluentd);
        if text.is_empty() && !allows_empty_message {
            return Ok(Vec::new());
        }
        self.split(text, *format, Transport::of(*format, address))
    }

    /// Encodes `text` as packets. If a long text is too large for the transport, each half becomes a separate message,
    /// and is split again if necessary.
    fn split(&self, text: &str, format: LogFormat, transport: Transport) -> io::Result<Vec<Vec<u8>>> {
        let message = self.encode(text, format, transport)?;
        // If so short a text does not fit, the attributes are too large, and splitting would not help.
        let is_too_short_to_split = text.len() <= LOG_PART_BYTES;
        if transport.can_carry(&message) || is_too_short_to_split {
            return Ok(match transport {
                Transport::Stream | Transport::Datagram => vec![message],
                Transport::GelfChunks => chunks(message, rand::random()),
            });
        }
        let (first, second) = text.split_at(text.floor_char_boundary(text.len() / 2));
        let mut packets = self.split(first, format, transport)?;
        packets.extend(self.split(second, format, transport)?);
        Ok(packets)
    }

    fn encode(&self, text: &str, format: LogFormat, transport: Transport) -> io::Result<Vec<u8>> {
        Ok(match format {
            LogFormat::Journald => self.journald(text),
            LogFormat::Fluentd => self.fluentd(text)?,
            LogFormat::Syslog { facility, header } => {
                self.syslog(text, facility, header).map_err(io::Error::other)?.into()
            }
            LogFormat::Gelf if transport == Transport::GelfChunks => self.gelf(text).into(),
            LogFormat::Gelf => (self.gelf(text) + "\0").into(),
        })
    }

    /// RFC 3164, section 4.1, and RFC 5424, section 6. Times are in UTC.
    fn syslog(&self, text: &str, facility: u8, header: SyslogHeader) -> Result<String, time::Error> {
        let priority = facility << 3 | self.severity();
        // Replace control characters, because a newline would end the syslog message.
        let [host, tag] = [self.origin.host.as_str(), self.tag()].map(|field| field.replace(char::is_control, "_"));
        let at = OffsetDateTime::from_unix_timestamp_nanos(self.record.time.0.into())?;
        let rfc3164 = format_description!("[month repr:short] [day padding:space] [hour]:[minute]:[second]");
        let rfc5424 = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:6]Z");
        Ok(match header {
            SyslogHeader::Local => format!("<{priority}>{} {tag}: {text}\n", at.format(rfc3164)?),
            SyslogHeader::Rfc3164 => format!("<{priority}>{} {host} {tag}: {text}\n", at.format(rfc3164)?),
            SyslogHeader::Rfc5424 => format!("<{priority}>1 {} {host} {tag} - - - {text}\n", at.format(rfc5424)?),
        })
    }

    /// systemd's native protocol. Values are length-prefixed, so that none can inject another field.
    fn journald(&self, text: &str) -> Vec<u8> {
        let Origin { id, name, image, .. } = self.origin;
        let priority = self.severity().to_string();
        let standard_fields = [
            ("MESSAGE", text),
            ("PRIORITY", &priority),
            ("CONTAINER_ID", short(id)),
            ("CONTAINER_ID_FULL", id),
            ("CONTAINER_NAME", name),
            ("CONTAINER_TAG", self.tag()),
            ("SYSLOG_IDENTIFIER", self.tag()),
            ("IMAGE_NAME", image),
        ];
        // An attribute must not give the entry a second text or severity.
        let attributes = self
            .attributes()
            .filter(|(key, _)| !matches!(journal_field_name(key).as_str(), "MESSAGE" | "PRIORITY"));
        let mut packet = Vec::new();
        for (key, value) in standard_fields.into_iter().chain(attributes) {
            packet.extend_from_slice(journal_field_name(key).as_bytes());
            packet.push(b'\n');
            packet.extend_from_slice(&(value.len() as u64).to_le_bytes());
            packet.extend_from_slice(value.as_bytes());
            packet.push(b'\n');
        }
        packet
    }

    /// GELF 1.1.
    fn gelf(&self, text: &str) -> String {
        let Origin { host, id, name, image } = self.origin;
        // Seconds since 1970, with millisecond precision.
        let seconds = (self.record.time.0 / 1_000_000) as f64 / 1e3;
        let mut message = json!({ "version": "1.1", "host": host, "short_message": text, "timestamp": seconds });
        message["level"] = self.severity().into();
        let standard_fields = [
            ("tag", self.tag()),
            ("container_id", id),
            ("container_name", name),
            ("image_name", image),
        ];
        for (key, value) in self.attributes().chain(standard_fields) {
            message[format!("_{key}")] = value.into();
        }
        message.to_string()
    }

    /// Fluentd's forward protocol, in its message mode.
    fn fluentd(&self, text: &str) -> io::Result<Vec<u8>> {
        let source = if self.record.stream == OutputStream::Stderr {
            "stderr"
        } else {
            "stdout"
        };
        let name = format!("/{}", self.origin.name);
        let standard_fields = [
            ("log", text),
            ("source", source),
            ("container_id", &self.origin.id),
            ("container_name", &name),
        ];
        let fields: BTreeMap<&str, &str> = self.attributes().chain(standard_fields).collect();
        let unix_seconds = self.record.time.0 / 1_000_000_000;
        codec::encode(&(self.tag(), unix_seconds, fields)).map_err(io::Error::other)
    }

    /// The syslog severity: error for standard error, otherwise informational.
    fn severity(&self) -> u8 {
        if self.record.stream == OutputStream::Stderr {
            3
        } else {
            6
        }
    }

    fn tag(&self) -> &str {
        self.record
            .details
            .get(TAG)
            .map_or(short(&self.origin.id), String::as_str)
    }

    fn attributes(&self) -> impl Iterator<Item = (&str, &str)> {
        self.record
            .details
            .iter()
            .filter(|(key, _)| *key != TAG)
            .map(|(key, value)| (key.as_str(), value.as_str()))
    }
}

/// Field names have only capitals, digits and underscores. A leading underscore is reserved for journald.
fn journal_field_name(key: &str) -> String {
    let is_special = |char: char| !char.is_ascii_alphanumeric();
    key.trim_start_matches(is_special)
        .to_ascii_uppercase()
        .replace(is_special, "_")
}

/// Splits a GELF message into chunks, unless it fits into one. Each begins with the magic bytes, the message's ID, its
/// sequence number and the number of chunks.
///
/// A message that needs more chunks than collectors accept stays whole. The socket then refuses it with `EMSGSIZE`,
/// which the sender logs, as for the other formats.
fn chunks(message: Vec<u8>, id: [u8; 8]) -> Vec<Vec<u8>> {
    let count = message.len().div_ceil(GELF_CHUNK_BYTES);
    if count == 1 || count > GELF_CHUNKS_MAX {
        return vec![message];
    }
    let mut chunks = Vec::new();
    for (number, part) in message.chunks(GELF_CHUNK_BYTES).enumerate() {
        chunks.push([&GELF_CHUNK_MAGIC[..], &id, &[number as u8, count as u8], part].concat());
    }
    chunks
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Timestamp;

    use super::*;

    fn encode(format: LogFormat, line: &str) -> Vec<Vec<u8>> {
        encode_with_attribute(format, line, "a.b")
    }

    fn encode_with_attribute(format: LogFormat, line: &str, key: &str) -> Vec<Vec<u8>> {
        let origin = Origin {
            host: "h".into(),
            id: "0123456789abcdef".into(),
            name: "web".into(),
            image: "i".into(),
        };
        let details = [(key.to_owned(), "c".to_owned())].into();
        let line = line.to_owned().into();
        let record = LogRecord {
            stream: OutputStream::Stderr,
            time: Timestamp(1_500_000_000),
            details,
            line,
        };
        Message {
            origin: &origin,
            record: &record,
        }
        .packets(&(format, LogAddress::Udp(String::new())))
        .unwrap()
    }

    #[test]
    fn control_characters_in_a_tag_cannot_end_a_message() {
        let origin = Origin {
            host: "h\n".into(),
            id: "0123456789abcdef".into(),
            name: "web".into(),
            image: "i".into(),
        };
        let details = [(TAG.to_owned(), "a\n\0b".to_owned())].into();
        let line = "hi\n".to_owned().into();
        let record = LogRecord {
            stream: OutputStream::Stderr,
            time: Timestamp(0),
            details,
            line,
        };
        let message = Message {
            origin: &origin,
            record: &record,
        };
        let stream = |format| {
            message
                .packets(&(format, LogAddress::Tcp(String::new())))
                .unwrap()
                .concat()
        };
        let syslog = stream(LogFormat::Syslog {
            facility: 3,
            header: SyslogHeader::Rfc3164,
        });
        assert_eq!(syslog, b"<27>Jan  1 00:00:00 h_ a__b: hi\n");
        let gelf = stream(LogFormat::Gelf);
        assert_eq!(gelf.iter().position(u8::is_ascii_control), Some(gelf.len() - 1));
    }

    #[test]
    fn each_format_is_encoded() {
        let text = |format| String::from_utf8(encode(format, "hi\n").concat()).unwrap();
        let syslog = |header| text(LogFormat::Syslog { facility: 3, header });
        assert_eq!(syslog(SyslogHeader::Local), "<27>Jan  1 00:00:01 0123456789ab: hi\n");
        assert_eq!(
            syslog(SyslogHeader::Rfc5424),
            "<27>1 1970-01-01T00:00:01.500000Z h 0123456789ab - - - hi\n"
        );
        assert!(text(LogFormat::Journald).ends_with("\nA_B\n\x01\0\0\0\0\0\0\0c\n"));
        let gelf: serde_json::Value = serde_json::from_str(&text(LogFormat::Gelf)).unwrap();
        assert_eq!(
            [&gelf["short_message"], &gelf["timestamp"], &gelf["_a.b"]],
            [&json!("hi"), &json!(1.5), &json!("c")]
        );
        let (tag, time, fields): (String, u64, BTreeMap<String, String>) =
            codec::decode(&encode(LogFormat::Fluentd, "hi\n")[0]).unwrap();
        assert_eq!((&*tag, time, &*fields["log"]), ("0123456789ab", 1, "hi"));
        let long = encode(LogFormat::Gelf, &"x".repeat(3000));
        assert_eq!(
            long.iter()
                .map(|chunk| [chunk[0], chunk[10], chunk[11]])
                .collect::<Vec<_>>(),
            [[30, 0, 3], [30, 1, 3], [30, 2, 3]]
        );
    }

    #[test]
    fn a_line_is_split_only_if_datagrams_cannot_carry_it() {
        let syslog = |line: &str| {
            encode(
                LogFormat::Syslog {
                    facility: 3,
                    header: SyslogHeader::Local,
                },
                line,
            )
        };
        assert_eq!(syslog(&"€".repeat(20_000)).len(), 1);
        let line = "€".repeat(100_001);
        let packets = syslog(&line);
        assert!(packets.iter().all(|packet| packet.len() <= LOG_DATAGRAM_BYTES));
        assert_eq!(
            String::from_utf8(packets.concat()).unwrap().matches('€').count(),
            100_001
        );
        assert!(
            encode(LogFormat::Gelf, &line)
                .iter()
                .all(|chunk| usize::from(chunk[11]) <= GELF_CHUNKS_MAX)
        );
    }

    #[test]
    fn a_gelf_message_with_oversized_attributes_is_left_for_the_socket_to_refuse() {
        let key = "k".repeat(GELF_CHUNKS_MAX * GELF_CHUNK_BYTES);
        let packets = encode_with_attribute(LogFormat::Gelf, "hi", &key);
        assert_eq!(packets.len(), 1);
        assert!(packets[0].len() > usize::from(u16::MAX));
    }

    #[test]
    fn a_journal_entry_has_one_message_and_one_priority() {
        for (key, field) in [("message", "MESSAGE"), ("_priority", "PRIORITY")] {
            let entry = encode_with_attribute(LogFormat::Journald, "hi", key).concat();
            assert_eq!(String::from_utf8(entry).unwrap().matches(field).count(), 1);
        }
    }
}
