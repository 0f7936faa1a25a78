//! Reads the JSON documents of the specification, and writes the default configuration.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

use serde::de::DeserializeOwned;

use crate::limits::CONFIG_BYTES_MAX;
use crate::oci::error::{Context, Error, Result};
use crate::plan;

/// Reads a file, or standard input if `path` is `-`.
pub(super) fn read(path: &Path) -> Result<Vec<u8>> {
    read_bounded(path).context(format_args!("read {}", path.display()))
}

/// Like [`read`], with an error that does not name the file. Fails if the content exceeds `CONFIG_BYTES_MAX`.
fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> = if path == "-" {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path)?)
    };
    let mut bytes = Vec::with_capacity(32 << 10);
    source.take(CONFIG_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > CONFIG_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it is larger than {} MiB",
            CONFIG_BYTES_MAX >> 20
        )));
    }
    Ok(bytes)
}

/// Parses the content of the file `path`.
pub(super) fn parse<T: DeserializeOwned>(path: &Path, json: &[u8], warnings: &mut Vec<String>) -> Result<T> {
    plan::oci::parse(json, warnings).map_err(|error| {
        // Parse again to find the name of the invalid field. Tracking names is slow, so the first parse omits it.
        let tracked = serde_path_to_error::deserialize::<_, T>(&mut serde_json::Deserializer::from_slice(json));
        let field = match tracked {
            Err(tracked) if error.is_data() => format!("{}: ", tracked.path()),
            Ok(_) | Err(_) => String::new(),
        };
        Error::refused(format!("invalid {}: {field}{error}", path.display()))
    })
}

/// Writes a `config.json` that runs `sh` on a terminal in the directory `rootfs`.
pub(super) fn write_default(bundle: &Path) -> Result<()> {
    let path = bundle.join("config.json");
    match File::create_new(&path).and_then(|mut file| file.write_all(include_bytes!("default_config.json"))) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(Error::refused(format!(
            "File {} exists. Remove it first",
            path.display()
        ))),
        written => written.context(format_args!("write {}", path.display())),
    }
}
