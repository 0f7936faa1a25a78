//! Device nodes and device cgroup rules, in addition to those that every container has.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeviceKind {
    Character,
    Block,
}

/// A device node to create in the container. Opening it also requires a [`DeviceRule`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceNode {
    /// An absolute path in the container.
    pub path: PathBuf,
    pub kind: DeviceKind,
    pub major: u32,
    pub minor: u32,
    /// The permission bits.
    pub mode: u32,
    /// Defaults to the user of the container's process.
    pub uid: Option<u32>,
    /// Defaults to the group of the container's process.
    pub gid: Option<u32>,
}

impl DeviceNode {
    /// Returns the rule that allows `access` to this device.
    pub fn rule(&self, access: DeviceAccess) -> DeviceRule {
        DeviceRule {
            kind: Some(self.kind),
            major: Some(self.major),
            minor: Some(self.minor),
            access,
        }
    }
}

/// What a container may do with a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceAccess {
    pub read: bool,
    pub write: bool,
    pub mknod: bool,
}

impl DeviceAccess {
    pub const ALL: Self = Self {
        read: true,
        write: true,
        mknod: true,
    };

    /// Parses one to three of the letters `r`, `w` and `m`.
    pub fn parse(text: &str) -> Option<Self> {
        let is_valid = (1..=3).contains(&text.len()) && text.chars().all(|letter| "rwm".contains(letter));
        is_valid.then(|| Self {
            read: text.contains('r'),
            write: text.contains('w'),
            mknod: text.contains('m'),
        })
    }
}

/// Allows access to a device or a range of devices. A field that is `None` matches anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceRule {
    pub kind: Option<DeviceKind>,
    pub major: Option<u32>,
    pub minor: Option<u32>,
    pub access: DeviceAccess,
}

impl DeviceRule {
    /// Allows everything.
    pub const ALL: Self = Self {
        kind: None,
        major: None,
        minor: None,
        access: DeviceAccess::ALL,
    };
}

/// A text that is not a device cgroup rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid device cgroup rule format: '{}': use a type (a, b or c), MAJOR:MINOR and permissions, as in 'c 189:* rwm'",
    .0.escape_debug()
)]
pub struct DeviceRuleError(String);

/// Parses the syntax of cgroup v1's `devices.allow`, which is also Docker's.
impl FromStr for DeviceRule {
    type Err = DeviceRuleError;

    fn from_str(text: &str) -> Result<Self, DeviceRuleError> {
        parse_rule(text).ok_or_else(|| DeviceRuleError(text.to_owned()))
    }
}

/// Parses `TYPE MAJOR:MINOR ACCESS`, as in `c 189:* rwm`.
fn parse_rule(text: &str) -> Option<DeviceRule> {
    let (kind, rest) = text.split_once(' ')?;
    let (numbers, access) = rest.split_once(' ')?;
    let (major, minor) = numbers.split_once(':')?;
    let kind = match kind {
        "a" => None,
        "b" => Some(DeviceKind::Block),
        "c" => Some(DeviceKind::Character),
        _ => return None,
    };
    Some(DeviceRule {
        kind,
        major: if major == "*" { None } else { Some(parse_number(major)?) },
        minor: if minor == "*" { None } else { Some(parse_number(minor)?) },
        access: DeviceAccess::parse(access)?,
    })
}

/// Parses a major or minor number. `u32::MAX` is rejected, because cgroup v1 would read it as a wildcard.
fn parse_number(word: &str) -> Option<u32> {
    word.parse::<u32>().ok().filter(|number| *number != u32::MAX)
}

impl fmt::Display for DeviceRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            None => 'a',
            Some(DeviceKind::Block) => 'b',
            Some(DeviceKind::Character) => 'c',
        };
        let number = |number: Option<u32>| number.map_or_else(|| "*".to_owned(), |number| number.to_string());
        let letters = [
            (self.access.read, 'r'),
            (self.access.write, 'w'),
            (self.access.mknod, 'm'),
        ];
        let access: String = letters
            .into_iter()
            .filter_map(|(allowed, letter)| allowed.then_some(letter))
            .collect();
        write!(f, "{kind} {}:{} {access}", number(self.major), number(self.minor))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_parsed_strictly() {
        for good in ["c 7:128 rwm", "b *:* m", "a 1:* rw"] {
            assert_eq!(good.parse::<DeviceRule>().unwrap().to_string(), good);
        }
        assert_eq!("a *:* mwr".parse(), Ok(DeviceRule::ALL));
        for bad in [
            "",
            "a",
            "c 1:3",
            "c 1:3 ",
            "x 1:3 r",
            "c 1 r",
            "c -1:3 r",
            "c 1:3 rx",
            "c 4294967295:0 r",
        ] {
            let error = bad.parse::<DeviceRule>().unwrap_err().to_string();
            assert!(
                error.starts_with(&format!("invalid device cgroup rule format: '{bad}'")),
                "{error}"
            );
        }
    }
}
