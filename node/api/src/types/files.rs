//! Types that describe a container's files: the header of the archive endpoints, and the items of `changes`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use super::timestamp::Timestamp;

/// A file in a container. A symlink is described, not followed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PathStat {
    /// The last component of the path.
    pub name: String,
    pub size: u64,
    /// Go's `os.FileMode`.
    pub mode: u32,
    pub mtime: Timestamp,
    /// The absolute path in the container to which a symlink finally leads; otherwise empty.
    pub link_target: String,
}

impl PathStat {
    /// The response header that carries it.
    pub const HEADER: &str = "x-docker-container-path-stat";

    /// Encodes the header's value.
    pub fn to_header(&self) -> Result<String, serde_json::Error> {
        Ok(STANDARD.encode(serde_json::to_vec(self)?))
    }

    /// Returns `None` if the value is malformed.
    #[must_use]
    pub fn from_header(value: &str) -> Option<Self> {
        serde_json::from_slice(&STANDARD.decode(value).ok()?).ok()
    }

    #[must_use]
    pub fn is_dir(&self) -> bool {
        self.mode & DIRECTORY != 0
    }

    #[must_use]
    pub fn is_symlink(&self) -> bool {
        self.mode & SYMLINK != 0
    }

    /// Converts `st_mode` to Go's `os.FileMode`.
    #[must_use]
    pub fn go_mode(unix: u32) -> u32 {
        let kind = match unix & 0o170_000 {
            0o040_000 => DIRECTORY,
            0o120_000 => SYMLINK,
            0o060_000 => DEVICE,
            0o020_000 => DEVICE | CHARACTER_DEVICE,
            0o010_000 => FIFO,
            0o140_000 => SOCKET,
            _ => 0,
        };
        let permissions = unix & 0o777;
        let mut mode = kind | permissions;
        for (unix_bit, go_bit) in [(0o4000, SETUID), (0o2000, SETGID), (0o1000, STICKY)] {
            if unix & unix_bit != 0 {
                mode |= go_bit;
            }
        }
        mode
    }
}

// The bits of Go's `os.FileMode`.
const DIRECTORY: u32 = 1 << 31;
const SYMLINK: u32 = 1 << 27;
const DEVICE: u32 = 1 << 26;
const FIFO: u32 = 1 << 25;
const SOCKET: u32 = 1 << 24;
const SETUID: u32 = 1 << 23;
const SETGID: u32 = 1 << 22;
const CHARACTER_DEVICE: u32 = 1 << 21;
const STICKY: u32 = 1 << 20;

/// A path at which a container differs from its image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FilesystemChange {
    pub path: String,
    /// 0 if it was modified, 1 if it was added and 2 if it was deleted.
    pub kind: u8,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_use_the_bits_of_go() {
        for (unix, go) in [
            (0o100_644, 0o644),
            (0o106_755, 0x00c0_01ed),
            (0o041_777, 0x8010_01ff),
            (0o120_777, 0x0800_01ff),
            (0o020_666, 0x0420_01b6),
            (0o060_600, 0x0400_0180),
            (0o010_600, 0x0200_0180),
            (0o140_600, 0x0100_0180),
        ] {
            assert_eq!(PathStat::go_mode(unix), go, "{unix:o}");
        }
    }
}
