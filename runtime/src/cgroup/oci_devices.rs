//! Plans an OCI configuration's device rules, an ordered list in which a later rule overrides an earlier one. No I/O.

use oci_spec::runtime::{LinuxDeviceCgroup, LinuxDeviceType};

use crate::cgroup::devices::DEVICE_RULES;
use crate::cgroup::oci_limits::{qualified, refuse};
use crate::cgroup::{CgroupLocation, Setting, Step};
use crate::failure::Failure;
use crate::spec::{DeviceAccess, DeviceKind, DeviceRule};

/// Which devices a container may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DevicePolicy {
    /// Whether an access that no rule covers is allowed.
    pub(super) allow_others: bool,
    /// Each rule has a kind, and is paired with whether it allows or denies.
    pub(super) rules: Vec<(DeviceRule, bool)>,
}

impl DevicePolicy {
    /// Starts from denying everything, applies `entries`, and then allows the devices that every container has.
    ///
    /// # Errors
    /// Fails if an entry is invalid, or needs cgroup v2 and `v2` is false.
    pub(crate) fn new(entries: &[LinuxDeviceCgroup], v2: bool) -> Result<Self, Failure> {
        let mut policy = Self {
            allow_others: false,
            rules: Vec::new(),
        };
        for entry in entries {
            let rule = parse(entry)?;
            let allow = entry.allow();
            if rule == DeviceRule::ALL {
                policy = Self {
                    allow_others: allow,
                    rules: Vec::new(),
                };
                continue;
            }
            // A rule without a kind becomes one rule for each kind.
            for kind in [DeviceKind::Character, DeviceKind::Block] {
                if rule.kind.is_some_and(|named| named != kind) {
                    continue;
                }
                let rule = DeviceRule {
                    kind: Some(kind),
                    ..rule
                };
                // v1 keeps a list of exceptions to the default. A rule that agrees with the default removes an
                // exception, but only if their device numbers are exactly the same.
                let removes_exception = allow == policy.allow_others;
                let is_partly_overridden = |(earlier, earlier_allows): &(DeviceRule, bool)| {
                    *earlier_allows != allow && overlap_partly(&rule, earlier)
                };
                if !v2 && removes_exception && policy.rules.iter().any(is_partly_overridden) {
                    return Err(refuse(
                        "devices",
                        entry,
                        "cgroup v1 cannot override part of an earlier rule",
                    ));
                }
                policy.rules.push((rule, allow));
            }
        }
        if !policy.allows_everything() {
            // Leave out 5:1, the host's console. A container does not need it: its /dev/console is a pseudo-terminal.
            let defaults = DEVICE_RULES
                .iter()
                .filter(|rule| (rule.major, rule.minor) != (Some(5), Some(1)));
            policy.rules.extend(defaults.map(|rule| (*rule, true)));
        }
        Ok(policy)
    }

    pub(super) fn allows_everything(&self) -> bool {
        self.allow_others && self.rules.is_empty()
    }

    /// Returns the steps that apply the policy to a new cgroup.
    ///
    /// # Errors
    /// Fails on a v1 host without the devices controller, unless everything is allowed.
    pub(crate) fn settings(&self, location: &CgroupLocation) -> Result<Vec<Setting>, Failure> {
        if self.allows_everything() {
            return Ok(Vec::new());
        }
        let Some(directory) = location.directory("devices") else {
            return Err(refuse(
                "devices",
                "set",
                "this host has no devices controller; enable it",
            ));
        };
        let mut rules = Vec::new();
        // A new v1 cgroup already allows what its parent allows, so there the default is written only if it denies.
        if location.v2 || !self.allow_others {
            rules.push((DeviceRule::ALL, self.allow_others));
        }
        rules.extend(self.rules.iter().copied());
        let setting = |step| Setting {
            field: qualified("devices"),
            step,
        };
        if location.v2 {
            return Ok(vec![setting(Step::DeviceProgram(directory.to_owned(), rules))]);
        }
        let mut settings = Vec::new();
        for (rule, allow) in rules {
            settings.push(setting(Step::Write {
                file: directory.join(if allow { "devices.allow" } else { "devices.deny" }),
                value: rule.to_string(),
                optional: false,
            }));
        }
        Ok(settings)
    }
}

fn parse(entry: &LinuxDeviceCgroup) -> Result<DeviceRule, Failure> {
    let invalid = || {
        refuse(
            "devices",
            entry,
            "use a type (a, b or c), device numbers and an access such as rwm",
        )
    };
    // An absent number and -1 both stand for every number.
    let number = |number: Option<i64>| match number {
        None | Some(-1) => Ok(None),
        Some(number) => i32::try_from(number)
            .and_then(u32::try_from)
            .map(Some)
            .map_err(|_| invalid()),
    };
    let kind = match entry.typ().unwrap_or_default() {
        LinuxDeviceType::A => None,
        LinuxDeviceType::B => Some(DeviceKind::Block),
        LinuxDeviceType::C | LinuxDeviceType::U => Some(DeviceKind::Character),
        LinuxDeviceType::P => return Err(invalid()),
    };
    let access = match entry.access().as_deref() {
        Some(letters) => DeviceAccess::parse(letters).ok_or_else(invalid)?,
        None => DeviceAccess::ALL,
    };
    Ok(DeviceRule {
        kind,
        major: number(entry.major())?,
        minor: number(entry.minor())?,
        access,
    })
}

/// Returns whether two rules with different numbers cover a common access.
fn overlap_partly(left: &DeviceRule, right: &DeviceRule) -> bool {
    // `None` stands for every number.
    let overlap = |left: Option<u32>, right: Option<u32>| left.is_none() || right.is_none() || left == right;
    let has_same_numbers = left.major == right.major && left.minor == right.minor;
    let shares_devices =
        left.kind == right.kind && overlap(left.major, right.major) && overlap(left.minor, right.minor);
    let both_read = left.access.read && right.access.read;
    let both_write = left.access.write && right.access.write;
    let both_mknod = left.access.mknod && right.access.mknod;
    shares_devices && !has_same_numbers && (both_read || both_write || both_mknod)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn policy(entries: Value, v2: bool) -> Result<DevicePolicy, Failure> {
        DevicePolicy::new(&serde_json::from_value::<Vec<_>>(entries).unwrap(), v2)
    }

    #[test]
    fn only_the_default_devices_are_allowed_without_rules() {
        let policy = policy(json!([]), false).unwrap();
        let rules: Vec<String> = policy.rules.iter().map(|(rule, _)| rule.to_string()).collect();
        assert!(
            !policy.allow_others && rules.contains(&"c 1:3 rwm".to_owned()),
            "{rules:?}"
        );
        assert!(!rules.contains(&"c 5:1 rwm".to_owned()));
    }

    #[test]
    fn a_rule_for_everything_replaces_the_earlier_ones() {
        let entries = json!([{"allow": false, "type": "b", "access": "r"}, {"allow": true, "access": "rwm"}]);
        assert_eq!(
            policy(entries, false),
            Ok(DevicePolicy {
                allow_others: true,
                rules: Vec::new()
            })
        );
    }

    #[test]
    fn only_v2_can_deny_part_of_an_allowed_range() {
        let entries = json!([
            {"allow": true, "type": "b", "major": 7, "access": "rw"},
            {"allow": false, "type": "b", "major": 7, "minor": 1, "access": "w"},
        ]);
        assert!(policy(entries.clone(), true).is_ok());
        assert!(
            policy(entries, false)
                .unwrap_err()
                .to_string()
                .contains("linux.resources.devices \"b 7:1 w\"")
        );
    }

    #[test]
    fn invalid_entries_are_refused() {
        for entry in [
            json!({"type": "p"}),
            json!({"major": -2}),
            json!({"minor": 1u64 << 32}),
            json!({"access": "x"}),
        ] {
            assert!(policy(json!([entry]), true).is_err(), "{entry}");
        }
    }
}
