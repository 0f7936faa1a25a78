//! Plugin discovery: finds sockets and spec files in the directories that Docker searches.

use std::fmt;
use std::io::{self, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::PluginError;
use crate::limits::PLUGIN_SPEC_BYTES;

/// The plugin directories, in search order.
#[derive(Debug, Clone)]
pub(crate) struct PluginDirectories {
    pub(crate) sockets: PathBuf,
    pub(crate) specs: Vec<PathBuf>,
}

/// The address that a plugin listens on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PluginAddress {
    Socket(PathBuf),
    /// host:port, without TLS.
    Host(String),
}

impl Default for PluginDirectories {
    fn default() -> Self {
        let specs = ["/etc/docker/plugins", "/usr/lib/docker/plugins"];
        Self { sockets: "/run/docker/plugins".into(), specs: specs.map(PathBuf::from).into() }
    }
}

impl PluginDirectories {
    /// Finds a plugin by name. The managers have already validated the name as a safe path component.
    pub(super) fn find(&self, name: &str) -> Result<PluginAddress, PluginError> {
        let is_socket = |path: &PathBuf| path.metadata().is_ok_and(|it| it.file_type().is_socket());
        if let Some(path) = candidate_paths(&self.sockets, name, "sock").into_iter().find(is_socket) {
            return Ok(PluginAddress::Socket(path));
        }
        for directory in &self.specs {
            for path in
                candidate_paths(directory, name, "spec").into_iter().chain(candidate_paths(directory, name, "json"))
            {
                match read(&path) {
                    Ok(text) => {
                        return parse_address(&path, &text)
                            .ok_or_else(|| PluginError::Spec(path.display().to_string()));
                    }
                    Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
                    Err(error) => return Err(PluginError::Unreadable(path.display().to_string(), error)),
                }
            }
        }
        let [expected, _] = candidate_paths(&self.sockets, name, "sock");
        Err(PluginError::Missing(expected.display().to_string()))
    }
}

/// Returns the candidate paths `DIR/NAME.EXT` and `DIR/NAME/NAME.EXT`.
fn candidate_paths(directory: &Path, name: &str, extension: &str) -> [PathBuf; 2] {
    let file = format!("{name}.{extension}");
    [directory.join(&file), directory.join(name).join(&file)]
}

fn read(path: &Path) -> io::Result<String> {
    let mut text = String::new();
    std::fs::File::open(path)?.take(PLUGIN_SPEC_BYTES).read_to_string(&mut text)?;
    Ok(text)
}

/// Parses a spec file. A `.json` file has the address in its `Addr` field; any other file contains only the address.
fn parse_address(path: &Path, text: &str) -> Option<PluginAddress> {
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
        "unix" if location.starts_with('/') => Some(PluginAddress::Socket(location.into())),
        "tcp" | "http" => {
            let host = location.trim_end_matches('/');
            host.rsplit_once(':')?.1.parse::<u16>().ok()?;
            Some(PluginAddress::Host(host.to_owned()))
        }
        _ => None,
    }
}

impl fmt::Display for PluginAddress {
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
        let directories = PluginDirectories { sockets: root.path().join("run"), specs: vec![root.path().join("etc")] };
        let write = |file: &str, text: &str| {
            let path = directories.specs[0].join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let missing = directories.find("vault").unwrap_err().to_string();
        assert!(missing.ends_with("/run/vault.sock"), "{missing}");
        write("vault.spec", "tcp://127.0.0.1:8080\n");
        assert_eq!(directories.find("vault").unwrap(), PluginAddress::Host("127.0.0.1:8080".to_owned()));
        write("other/other.json", r#"{"Name": "other", "Addr": "unix:///var/other.sock"}"#);
        assert_eq!(directories.find("other").unwrap(), PluginAddress::Socket("/var/other.sock".into()));
        for bad in ["", "/var/a.sock", "tcp://host", "https://host:1", "unix://relative"] {
            write("bad.spec", bad);
            assert!(matches!(directories.find("bad"), Err(PluginError::Spec(_))), "{bad}");
        }
        // A socket takes precedence, including one in a subdirectory. A regular file with the socket's name is ignored.
        std::fs::create_dir_all(directories.sockets.join("vault")).unwrap();
        std::fs::write(directories.sockets.join("vault.sock"), "").unwrap();
        let path = directories.sockets.join("vault/vault.sock");
        let _socket = std::os::unix::net::UnixListener::bind(&path).unwrap();
        assert_eq!(directories.find("vault").unwrap(), PluginAddress::Socket(path));
    }
}
