//! Parses a service's references to networks, secrets and configs, in short and long syntax.

use std::collections::BTreeMap;
use std::str::FromStr;

use super::csv::{CsvError, fields, key_value, required};

/// A network and how the service is attached to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NetworkFlag {
    pub(crate) target: String,
    pub(crate) aliases: Vec<String>,
    pub(crate) driver_options: BTreeMap<String, String>,
}

/// A secret or config reference and its file in the container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileFlag {
    /// Its name in the swarm.
    pub(crate) source: String,
    /// Its name in the container.
    pub(crate) target: String,
    pub(crate) uid: String,
    pub(crate) gid: String,
    pub(crate) mode: u32,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum AttachmentError {
    #[error(transparent)]
    Csv(#[from] CsvError),
    #[error("source is required: add source=NAME")]
    NoSource,
    #[error("invalid field in {kind} request: {key}: use source, target, uid, gid or mode")]
    FileKey { kind: &'static str, key: String },
    #[error("invalid mode specified: {0}: use an octal mode, such as 0444")]
    Mode(String),
    #[error("network name/id is not specified: add name=NETWORK")]
    NoName,
    #[error("invalid field {0}: write key=value")]
    Field(String),
    #[error("invalid field key {0}: use name, alias or driver-opt")]
    Key(String),
    #[error("invalid key value pair format in driver options")]
    DriverOption,
    #[error("{0:?} cannot be set for a service: its tasks get addresses from the network's pool")]
    Address(String),
}

impl FromStr for NetworkFlag {
    type Err = AttachmentError;

    fn from_str(text: &str) -> Result<Self, AttachmentError> {
        let mut network = Self::default();
        if !text.contains('=') {
            network.target = text.to_owned();
            return if text.is_empty() {
                Err(AttachmentError::NoName)
            } else {
                Ok(network)
            };
        }
        for field in fields(text)? {
            let (key, value) = key_value(&field);
            let value = value.ok_or_else(|| AttachmentError::Field(field.clone()))?;
            match key.as_str() {
                "name" => network.target = value.to_owned(),
                "alias" => network.aliases.push(value.to_owned()),
                "driver-opt" => {
                    let (key, value) = value.split_once('=').ok_or(AttachmentError::DriverOption)?;
                    network
                        .driver_options
                        .insert(key.trim().to_ascii_lowercase(), value.trim().to_owned());
                }
                "ip" | "ip6" | "mac-address" | "link-local-ip" | "gw-priority" => {
                    return Err(AttachmentError::Address(key));
                }
                _ => return Err(AttachmentError::Key(key)),
            }
        }
        if network.target.is_empty() {
            Err(AttachmentError::NoName)
        } else {
            Ok(network)
        }
    }
}

impl FileFlag {
    pub(crate) fn secret(text: &str) -> Result<Self, AttachmentError> {
        Self::read("secret", text)
    }

    pub(crate) fn config(text: &str) -> Result<Self, AttachmentError> {
        Self::read("config", text)
    }

    fn read(kind: &'static str, text: &str) -> Result<Self, AttachmentError> {
        let mut file = Self {
            source: String::new(),
            target: String::new(),
            uid: "0".into(),
            gid: "0".into(),
            mode: 0o444,
        };
        for field in fields(text)? {
            let (key, value) = key_value(&field);
            // The short syntax is just the name.
            if value.is_none() && !text.contains(',') {
                file.source = field.clone();
                continue;
            }
            let value = required(&field, value)?;
            match key.as_str() {
                "source" | "src" => file.source = value.to_owned(),
                "target" => file.target = value.to_owned(),
                "uid" => file.uid = value.to_owned(),
                "gid" => file.gid = value.to_owned(),
                "mode" => file.mode = mode(value)?,
                _ => return Err(AttachmentError::FileKey { kind, key }),
            }
        }
        if file.source.is_empty() {
            return Err(AttachmentError::NoSource);
        }
        if file.target.is_empty() {
            file.target.clone_from(&file.source);
        }
        Ok(file)
    }
}

/// Parses a file mode in C notation: `0444` is octal and `292` is decimal.
fn mode(text: &str) -> Result<u32, AttachmentError> {
    let digits = text
        .strip_prefix("0o")
        .or_else(|| text.strip_prefix('0').filter(|rest| !rest.is_empty()));
    let parsed = match digits {
        Some(octal) => u32::from_str_radix(octal, 8),
        None => text.parse(),
    };
    parsed.map_err(|_| AttachmentError::Mode(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_in_short_and_long_form() {
        assert_eq!("ov1".parse::<NetworkFlag>().unwrap().target, "ov1");
        let long: NetworkFlag = "name=ov1,alias=a,alias=b,driver-opt=K=v".parse().unwrap();
        assert_eq!(long.aliases, ["a", "b"]);
        assert_eq!(long.driver_options["k"], "v");
        assert!(matches!("alias=a".parse::<NetworkFlag>(), Err(AttachmentError::NoName)));
        assert!(matches!(
            "name=a,ip=10.0.0.9".parse::<NetworkFlag>(),
            Err(AttachmentError::Address(_))
        ));
    }

    #[test]
    fn files_in_short_and_long_form() {
        let short = FileFlag::secret("s1").unwrap();
        assert_eq!(
            (short.target.as_str(), short.uid.as_str(), short.mode),
            ("s1", "0", 0o444)
        );
        let long = FileFlag::secret("source=s1,target=/run/x,uid=5,mode=0440").unwrap();
        assert_eq!(
            (long.target.as_str(), long.uid.as_str(), long.mode),
            ("/run/x", "5", 0o440)
        );
        assert!(matches!(FileFlag::secret("target=x"), Err(AttachmentError::NoSource)));
    }
}
