//! Plugin discovery: finds sockets and spec files in the directories that Docker searches.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::PluginError;
use crate::limits::SPEC_BYTES_MAX;

/// Where socket plugins are found. The default is Docker's directories.
#[derive(Debug, Clone)]
pub struct Directories {
    sockets: PathBuf,
    /// In search order.
    specs: Vec<PathBuf>,
}

/// The address that a plugin listens on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Address {
    Socket(PathBuf),
    /// host:port, without TLS.
    Host(String),
}

impl Default for Directories {
    fn default() -> Self {
        let specs = ["/etc/docker/plugins", "/usr/lib/docker/plugins"];
        Self {
            sockets: "/run/docker/plugins".into(),
            specs: specs.map(PathBuf::from).into(),
        }
    }
}

impl Directories {
    /// Finds both sockets and spec files in this directory, and in no other.
    #[must_use]
    pub fn only(directory: &Path) -> Self {
        Self {
            sockets: directory.to_owned(),
            specs: vec![directory.to_owned()],
        }
    }

    /// Finds a plugin by name. A name that would lead out of the directories is not found.
    pub(crate) fn find(&self, name: &str) -> Result<Address, PluginError> {
        let not_found = || {
            let socket = self
                .sockets
                .join(format!("{}.sock", name.trim_start_matches('/').escape_debug()));
            PluginError::NotFound {
                name: name.to_owned(),
                socket,
            }
        };
        if name.split('/').any(|segment| matches!(segment, "" | "." | "..")) || name.contains(char::is_control) {
            return Err(not_found());
        }
        let is_socket = |path: &PathBuf| path.metadata().is_ok_and(|metadata| metadata.file_type().is_socket());
        if let Some(path) = candidate_paths(&self.sockets, name, "sock").into_iter().find(is_socket) {
            return Ok(Address::Socket(path));
        }
        let absent = [
            io::ErrorKind::NotFound,
            io::ErrorKind::NotADirectory,
            io::ErrorKind::InvalidFilename,
        ];
        for directory in &self.specs {
            let spec_files = ["spec", "json"]
                .into_iter()
                .flat_map(|extension| candidate_paths(directory, name, extension));
            for path in spec_files {
                match read(&path) {
                    Ok(text) => return parse_address(&path, &text).ok_or(PluginError::Spec(path)),
                    Err(error) if absent.contains(&error.kind()) => {}
                    Err(error) => return Err(PluginError::Unreadable(path, error)),
                }
            }
        }
        Err(not_found())
    }

    /// Returns the names of all plugins that have a socket or a valid spec file.
    pub(crate) fn names(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for directory in self.specs.iter().chain([&self.sockets]) {
            let Ok(entries) = std::fs::read_dir(directory) else {
                continue;
            };
            for entry in entries.flatten() {
                let Ok(file_name) = entry.file_name().into_string() else {
                    continue;
                };
                let name = plugin_name(&file_name);
                if self.find(name).is_ok() {
                    names.insert(name.to_owned());
                }
            }
        }
        names
    }
}

impl Address {
    /// The value of the Host header.
    pub(crate) fn authority(&self) -> &str {
        match self {
            Self::Socket(_) => "localhost",
            Self::Host(host) => host,
        }
    }
}

/// Returns the plugin that a directory entry may stand for: a socket or spec file without its extension, or else the
/// whole name, which may be that of a plugin's subdirectory.
fn plugin_name(file_name: &str) -> &str {
    [".sock", ".spec", ".json"]
        .into_iter()
        .find_map(|extension| file_name.strip_suffix(extension))
        .unwrap_or(file_name)
}

/// Returns the candidate paths `DIR/NAME.EXT` and `DIR/NAME/NAME.EXT`.
fn candidate_paths(directory: &Path, name: &str, extension: &str) -> [PathBuf; 2] {
    let file = format!("{name}.{extension}");
    [directory.join(&file), directory.join(name).join(&file)]
}

fn read(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    std::fs::File::open(path)?
        .take(SPEC_BYTES_MAX)
        .read_to_string(&mut text)?;
    Ok(text)
}

/// Parses a spec file. A `.json` file has the address in its `Addr` field; any other file contains only the address.
fn parse_address(path: &Path, text: &str) -> Option<Address> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Spec {
        addr: String,
    }
    let address = match path.extension() {
        Some(extension) if extension == "json" => serde_json::from_str::<Spec>(text).ok()?.addr,
        _ => text.trim().to_owned(),
    };
    let (scheme, location) = address.split_once("://")?;
    match scheme {
        "unix" if location.starts_with('/') => Some(Address::Socket(location.into())),
        "tcp" | "http" => {
            let host = location.trim_end_matches('/');
            let (_, port) = host.rsplit_once(':')?;
            let _valid_port: u16 = port.parse().ok()?;
            Some(Address::Host(host.to_owned()))
        }
        _ => None,
    }
}

impl fmt::Display for Address {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket(path) => write!(out, "{}", path.display()),
            Self::Host(host) => out.write_str(host),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugins_are_found_where_docker_finds_them() {
        let root = tempfile::tempdir().unwrap();
        let directories = Directories {
            sockets: root.path().join("run"),
            specs: vec![root.path().join("etc")],
        };
        let write = |file: &str, text: &str| {
            let path = directories.specs[0].join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let missing = directories.find("vault").unwrap_err().to_string();
        assert!(missing.ends_with("/run/vault.sock"), "{missing}");
        write("vault.spec", "tcp://127.0.0.1:8080\n");
        assert_eq!(
            directories.find("vault").unwrap(),
            Address::Host("127.0.0.1:8080".to_owned())
        );
        write(
            "other/other.json",
            r#"{"Name": "other", "Addr": "unix:///var/other.sock"}"#,
        );
        assert_eq!(
            directories.find("other").unwrap(),
            Address::Socket("/var/other.sock".into())
        );
        for bad in ["", "/var/a.sock", "tcp://host", "https://host:1", "unix://relative"] {
            write("bad.spec", bad);
            assert!(matches!(directories.find("bad"), Err(PluginError::Spec(_))), "{bad}");
        }
        // A socket takes precedence, including one in a subdirectory. A regular file with the socket's name is ignored.
        std::fs::create_dir_all(directories.sockets.join("vault")).unwrap();
        std::fs::write(directories.sockets.join("vault.sock"), "").unwrap();
        let path = directories.sockets.join("vault/vault.sock");
        let _socket = std::os::unix::net::UnixListener::bind(&path).unwrap();
        assert_eq!(directories.find("vault").unwrap(), Address::Socket(path));
        assert_eq!(directories.names(), ["other", "vault"].map(str::to_owned).into());
        for name in ["", "../run/vault/vault", "./vault/vault", "a\nb"] {
            assert!(
                matches!(directories.find(name), Err(PluginError::NotFound { .. })),
                "{name}"
            );
        }
    }
}
