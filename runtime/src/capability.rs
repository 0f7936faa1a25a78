//! Linux capability names and a process's five capability sets.

use std::fmt;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::defaults;

/// A set of capabilities, serialized as a list of names such as `CAP_CHOWN`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct CapabilitySet(u64);

/// Error for an unknown capability name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{value:?} is not a capability: use a name such as NET_ADMIN or CAP_NET_ADMIN, or ALL")]
pub struct CapabilityError {
    /// The input, truncated to 64 characters.
    pub value: String,
}

impl CapabilitySet {
    pub const EMPTY: Self = Self(0);
    /// Every capability that this build knows.
    pub const ALL: Self = Self((1 << NAMES.len()) - 1);

    /// Returns the set with one capability, by kernel number. The number is taken modulo 64, and an unknown capability
    /// gives the empty set.
    pub const fn from_number(number: u32) -> Self {
        Self((1u64 << (number & 63)) & Self::ALL.0)
    }

    /// Parses a capability name (`NET_ADMIN` or `CAP_NET_ADMIN`, case-insensitive) or `ALL`.
    pub fn parse(name: &str) -> Result<Self, CapabilityError> {
        let upper = name.to_ascii_uppercase();
        let bare = upper.strip_prefix("CAP_").unwrap_or(&upper);
        if bare == "ALL" {
            return Ok(Self::ALL);
        }
        match NAMES.iter().position(|known| *known == bare) {
            Some(number) => Ok(Self(1 << number)),
            None => Err(CapabilityError {
                value: name.chars().take(64).collect(),
            }),
        }
    }

    /// Creates a set from a bit mask, dropping capabilities that this build does not know.
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits & Self::ALL.0)
    }

    /// Returns the set as a bit mask, with one bit for each kernel capability number.
    pub const fn bits(self) -> u64 {
        self.0
    }

    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the set difference.
    #[must_use]
    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Returns whether `other` is a subset of this set.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns the `CAP_`-prefixed names in kernel order.
    pub fn names(self) -> impl Iterator<Item = String> {
        NAMES
            .iter()
            .enumerate()
            .filter(move |(n, _)| self.0 & (1 << n) != 0)
            .map(|(_, name)| format!("CAP_{name}"))
    }
}

impl fmt::Debug for CapabilitySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.names()).finish()
    }
}

impl Serialize for CapabilitySet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.names())
    }
}

impl<'de> Deserialize<'de> for CapabilitySet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<String>::deserialize(deserializer)?
            .iter()
            .try_fold(Self::EMPTY, |set, name| {
                Ok(set.union(Self::parse(name).map_err(D::Error::custom)?))
            })
    }
}

/// A process's five capability sets. The kernel clears a non-root user's `effective` and `permitted` sets on exec,
/// except for capabilities in `ambient`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capabilities {
    /// Upper limit on the capabilities of the process and its descendants.
    pub bounding: CapabilitySet,
    /// Capabilities that the kernel checks.
    pub effective: CapabilitySet,
    /// Capabilities that can be made effective.
    pub permitted: CapabilitySet,
    /// Preserved across exec of a file that also has them. Empty by default.
    #[serde(default)]
    pub inheritable: CapabilitySet,
    /// Preserved across exec of any file. Empty by default.
    #[serde(default)]
    pub ambient: CapabilitySet,
}

impl Capabilities {
    /// Uses `set` for bounding, effective and permitted, and leaves inheritable and ambient empty, as Docker does.
    pub const fn same(set: CapabilitySet) -> Self {
        Self {
            bounding: set,
            effective: set,
            permitted: set,
            inheritable: CapabilitySet::EMPTY,
            ambient: CapabilitySet::EMPTY,
        }
    }

    /// Applies `--cap-add` and `--cap-drop` to Docker's default set. As in Docker, an added name overrides dropping
    /// `ALL`, and a dropped name overrides adding `ALL`.
    ///
    /// # Errors
    /// Fails if a name is not a capability.
    pub fn adjusted(add: &[String], drop: &[String]) -> Result<Self, CapabilityError> {
        let add_all = add.iter().any(|n| is_all(n));
        let drop_all = drop.iter().any(|n| is_all(n));
        let added = parse_individual_names(add)?;
        let dropped = parse_individual_names(drop)?;
        let set = if add_all {
            CapabilitySet::ALL.without(dropped)
        } else if drop_all {
            added
        } else {
            defaults::CAPABILITIES.union(added).without(dropped)
        };
        Ok(Self::same(set))
    }
}

impl Default for Capabilities {
    fn default() -> Self {
        Self::same(defaults::CAPABILITIES)
    }
}

/// Parses a list of capability names, and skips `ALL`.
fn parse_individual_names(names: &[String]) -> Result<CapabilitySet, CapabilityError> {
    let mut set = CapabilitySet::EMPTY;
    for name in names {
        if !is_all(name) {
            set = set.union(CapabilitySet::parse(name)?);
        }
    }
    Ok(set)
}

fn is_all(name: &str) -> bool {
    name.eq_ignore_ascii_case("all") || name.eq_ignore_ascii_case("cap_all")
}

/// In the order of the kernel's numbers (linux/capability.h).
const NAMES: [&str; 41] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "KILL",
    "SETGID",
    "SETUID",
    "SETPCAP",
    "LINUX_IMMUTABLE",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_ADMIN",
    "NET_RAW",
    "IPC_LOCK",
    "IPC_OWNER",
    "SYS_MODULE",
    "SYS_RAWIO",
    "SYS_CHROOT",
    "SYS_PTRACE",
    "SYS_PACCT",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_NICE",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "MKNOD",
    "LEASE",
    "AUDIT_WRITE",
    "AUDIT_CONTROL",
    "SETFCAP",
    "MAC_OVERRIDE",
    "MAC_ADMIN",
    "SYSLOG",
    "WAKE_ALARM",
    "BLOCK_SUSPEND",
    "AUDIT_READ",
    "PERFMON",
    "BPF",
    "CHECKPOINT_RESTORE",
];

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &[&str]) -> CapabilitySet {
        names.iter().fold(CapabilitySet::EMPTY, |set, name| {
            set.union(CapabilitySet::parse(name).unwrap())
        })
    }

    fn owned(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn docker_default_is_the_well_known_mask() {
        assert_eq!(defaults::CAPABILITIES.bits(), 0xa80425fb);
    }

    #[test]
    fn add_and_drop_follow_docker() {
        let adjusted =
            |add: &[&str], drop: &[&str]| Capabilities::adjusted(&owned(add), &owned(drop)).unwrap().bounding;
        assert_eq!(adjusted(&[], &[]), defaults::CAPABILITIES);
        assert_eq!(
            adjusted(&["net_admin"], &["CAP_CHOWN"]),
            defaults::CAPABILITIES
                .union(set(&["NET_ADMIN"]))
                .without(set(&["CHOWN"]))
        );
        assert_eq!(adjusted(&["CHOWN"], &["ALL"]), set(&["CHOWN"]));
        assert_eq!(
            adjusted(&["ALL"], &["SYS_ADMIN"]),
            CapabilitySet::ALL.without(set(&["SYS_ADMIN"]))
        );
        assert!(Capabilities::adjusted(&owned(&["NOPE"]), &[]).is_err());
    }

    #[test]
    fn set_round_trips_through_json() {
        let json = serde_json::to_string(&defaults::CAPABILITIES).unwrap();
        assert!(json.starts_with("[\"CAP_CHOWN\",\"CAP_DAC_OVERRIDE\""), "{json}");
        assert_eq!(
            serde_json::from_str::<CapabilitySet>(&json).unwrap(),
            defaults::CAPABILITIES
        );
        assert!(serde_json::from_str::<CapabilitySet>("[\"CAP_X\"]").is_err());
    }
}
