//! Describes a container's cgroup as a transient systemd scope: its name, its path, and the unit properties that
//! correspond to its limits. No I/O.
//!
//! systemd rewrites the files that it manages when it reloads, so a limit that is not also a property would be lost.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::cgroup::oci_limits::refuse;
use crate::cgroup::resources::{CPU_PERIOD_US, invalid};
use crate::cgroup::{DevicePolicy, Setting, Step};
use crate::failure::Failure;
use crate::spec::DeviceKind;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Scope {
    /// The unit's name, which ends in `.scope`.
    pub(crate) unit: String,
    pub(crate) slice: String,
}

/// A unit property as `busctl` takes it: the name, the D-Bus signature, and the words of the value.
pub(crate) type Property = Vec<String>;

impl Scope {
    /// Parses a `cgroupsPath` of the form `SLICE:PREFIX:NAME`.
    ///
    /// # Errors
    /// Fails if it has another form or does not result in valid unit names.
    pub(crate) fn parse(cgroups_path: &str) -> Result<Self, Failure> {
        let remedy = "with --systemd-cgroup, use \"slice:prefix:name\", as in system.slice:shoal:web";
        let invalid = || invalid("linux.cgroupsPath", cgroups_path, remedy);
        let [slice, prefix, name] = cgroups_path.split(':').collect::<Vec<_>>()[..] else {
            return Err(invalid());
        };
        let slice = if slice.is_empty() { "system.slice" } else { slice };
        let stem = slice.strip_suffix(".slice").ok_or_else(invalid)?;
        let has_valid_characters = cgroups_path
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b":-_.\\".contains(&byte));
        // `-.slice` is the root.
        let is_valid_slice = stem == "-" || !stem.split('-').any(str::is_empty);
        let is_valid_name = !name.is_empty() && !name.ends_with(".slice");
        if !(has_valid_characters && is_valid_slice && is_valid_name) {
            return Err(invalid());
        }
        let unit = if prefix.is_empty() {
            format!("{name}.scope")
        } else {
            format!("{prefix}-{name}.scope")
        };
        Ok(Self {
            unit,
            slice: slice.to_owned(),
        })
    }

    /// Returns the cgroup's path. Each dash in a slice's name adds a level: `a-b.slice` is `/a.slice/a-b.slice`. The
    /// slice `-.slice` is the root.
    pub(crate) fn path(&self) -> String {
        let stem = self
            .slice
            .strip_suffix(".slice")
            .filter(|stem| *stem != "-")
            .unwrap_or_default();
        let mut path = String::new();
        for (dash, _) in stem.match_indices('-') {
            path += &format!("/{}.slice", &stem[..dash]);
        }
        if !stem.is_empty() {
            path += &format!("/{stem}.slice");
        }
        format!("{path}/{}", self.unit)
    }
}

/// Builds a property. In a D-Bus signature, `t` is a `u64`, `s` a string, `y` a byte, and `a` an array of what follows.
pub(crate) fn property(name: &str, signature: &str, value: impl IntoIterator<Item = impl ToString>) -> Property {
    let value = value.into_iter().map(|word| word.to_string());
    [name.to_owned(), signature.to_owned()]
        .into_iter()
        .chain(value)
        .collect()
}

/// Returns the properties that make systemd write the same values as `settings`.
pub(crate) fn limit_properties(settings: &[Setting], v2: bool) -> Vec<Property> {
    let writes = PlannedWrites::of(settings);
    let mut properties = Vec::new();
    for (file, name) in NUMBERS {
        if let Some(value) = writes.last_number(file) {
            properties.push(property(name, "t", [value]));
        }
    }
    if v2 && writes.last_value("cpu.idle") == Some("1") {
        // systemd expresses an idle cgroup as a weight of zero.
        properties.push(property("CPUWeight", "t", [0]));
    }
    if let Some((quota, period)) = writes.cpu_quota_and_period() {
        properties.extend(bandwidth_properties(quota, period));
    }
    for (file, name) in [("cpuset.cpus", "AllowedCPUs"), ("cpuset.mems", "AllowedMemoryNodes")] {
        if v2 && let Some(mask) = writes.last_value(file).and_then(bit_mask) {
            // A D-Bus array begins with its length.
            let mut words = vec![mask.len()];
            words.extend(mask.into_iter().map(usize::from));
            properties.push(property(name, "ay", words));
        }
    }
    properties
}

/// The files that a list of settings writes and their values, in order.
struct PlannedWrites<'a>(Vec<(&'a Path, &'a str)>);

impl<'a> PlannedWrites<'a> {
    fn of(settings: &'a [Setting]) -> Self {
        let mut writes = Vec::new();
        for setting in settings {
            match &setting.step {
                Step::Write { file, value, .. } => writes.push((file.as_path(), value.as_str())),
                Step::WriteAny(alternatives) => {
                    for (file, value) in alternatives {
                        writes.push((file.as_path(), value.as_str()));
                    }
                }
                Step::MakeDirectory(_) | Step::InheritCpuset(_) | Step::DeviceProgram(..) => {}
            }
        }
        Self(writes)
    }

    /// Returns the last value that is written to the file `name`.
    fn last_value(&self, name: &str) -> Option<&'a str> {
        let (_, value) = self.0.iter().rfind(|(file, _)| file.ends_with(name))?;
        Some(*value)
    }

    /// Returns the last number that is written to the file `name`. This skips the weight of a single device, which is
    /// not a plain number. systemd leaves such a weight alone, so it needs no property.
    fn last_number(&self, name: &str) -> Option<u64> {
        let mut latest_first = self.0.iter().rev().filter(|(file, _)| file.ends_with(name));
        latest_first.find_map(|(_, value)| number(value.trim_start_matches("default ")))
    }

    /// Returns the CFS quota and period, from v2's file or else from v1's. The period is empty if `cpu.max` omits it.
    fn cpu_quota_and_period(&self) -> Option<(&'a str, &'a str)> {
        if let Some(cpu_max) = self.last_value("cpu.max") {
            return Some(cpu_max.split_once(' ').unwrap_or((cpu_max, "")));
        }
        Some((
            self.last_value("cpu.cfs_quota_us")?,
            self.last_value("cpu.cfs_period_us")?,
        ))
    }
}

/// Converts a CFS quota and period, as they are written to a cgroup's files.
fn bandwidth_properties(quota: &str, period: &str) -> [Property; 2] {
    let period = period
        .parse()
        .ok()
        .filter(|period| *period != 0)
        .unwrap_or(CPU_PERIOD_US);
    // systemd stores whole percents, so round up.
    let per_second = |quota: u64| {
        let percent = quota.checked_mul(100)?.div_ceil(period);
        percent.checked_mul(MICROS_PER_CPU_PERCENT)
    };
    let quota_per_second = number(quota).and_then(per_second).unwrap_or(u64::MAX);
    [
        property("CPUQuotaPerSecUSec", "t", [quota_per_second]),
        property("CPUQuotaPeriodUSec", "t", [period]),
    ]
}

/// Returns the properties that keep a device policy on cgroup v1, where systemd manages the device files too. On v2 it
/// leaves the runtime's eBPF program alone.
///
/// # Errors
/// Fails for a rule that systemd cannot express.
pub(crate) fn device_properties(policy: &DevicePolicy) -> Result<Vec<Property>, Failure> {
    if policy.allows_everything() {
        return Ok(Vec::new());
    }
    // The D-Bus array is its length, followed by the devices and the access of each rule.
    let mut words = vec![policy.rules.len().to_string()];
    for (rule, allow) in &policy.rules {
        let kind = if rule.kind == Some(DeviceKind::Block) {
            "block"
        } else {
            "char"
        };
        let text = rule.to_string();
        // systemd has only an allow-list, so it cannot deny a device or allow all other devices.
        let fits_allow_list = *allow && !policy.allow_others;
        words.push(match (fits_allow_list, rule.major, rule.minor) {
            (true, None, None) => format!("{kind}-*"),
            (true, Some(major), None) => format!("{kind}-{major}"),
            (true, Some(major), Some(minor)) => format!("/dev/{kind}/{major}:{minor}"),
            _ => {
                return Err(refuse(
                    "devices",
                    text,
                    "on cgroup v1, systemd can only allow devices by major number",
                ));
            }
        });
        // A rule's text ends with its access, as in `c 1:3 rwm`.
        if let Some(access) = text.rsplit(' ').next() {
            words.push(access.to_owned());
        }
    }
    Ok(vec![
        property("DevicePolicy", "s", ["strict"]),
        property("DeviceAllow", "a(ss)", words),
    ])
}

/// Parses a limit as it is written to a cgroup's file. No limit becomes `u64::MAX`, which is systemd's infinity.
fn number(value: &str) -> Option<u64> {
    if matches!(value, "max" | "-1") {
        return Some(u64::MAX);
    }
    // The memory controller accepts a binary suffix.
    for (suffix, shift) in [('K', 10), ('M', 20), ('G', 30), ('T', 40)] {
        if let Some(digits) = value.strip_suffix([suffix, suffix.to_ascii_lowercase()]) {
            return digits.parse::<u64>().ok()?.checked_mul(1 << shift);
        }
    }
    value.parse().ok()
}

/// Converts a list such as `0-3,7` to a little-endian bit mask. Returns `None` for an invalid list, which needs no
/// error here, because writing it to the cgroup's file fails.
fn bit_mask(list: &str) -> Option<Vec<u8>> {
    let mut mask = Vec::new();
    for range in list.split(',').map(str::trim) {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first: u16 = first.parse().ok()?;
        let last: u16 = last.parse().ok()?;
        for bit in (first..=last).map(usize::from) {
            mask.resize(mask.len().max(bit / 8 + 1), 0);
            mask[bit / 8] |= 1 << (bit % 8);
        }
    }
    Some(mask)
}

/// One percent of a CPU, in microseconds per second.
const MICROS_PER_CPU_PERCENT: u64 = 10_000;

/// The files that hold one number, and their properties.
const NUMBERS: [(&str, &str); 11] = [
    ("memory.limit_in_bytes", "MemoryLimit"),
    ("memory.min", "MemoryMin"),
    ("memory.low", "MemoryLow"),
    ("memory.high", "MemoryHigh"),
    ("memory.max", "MemoryMax"),
    ("memory.swap.max", "MemorySwapMax"),
    ("cpu.shares", "CPUShares"),
    ("cpu.weight", "CPUWeight"),
    ("blkio.bfq.weight", "BlockIOWeight"),
    ("io.weight", "IOWeight"),
    ("pids.max", "TasksMax"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_nest_by_dashes() {
        let path = |text| Scope::parse(text).map(|scope| scope.path());
        assert_eq!(path(":docker:abc").unwrap(), "/system.slice/docker-abc.scope");
        assert_eq!(
            path("a-b-c.slice::web").unwrap(),
            "/a.slice/a-b.slice/a-b-c.slice/web.scope"
        );
        assert_eq!(path("-.slice:x:y").unwrap(), "/x-y.scope");
        for bad in [
            "/docker/abc",
            "a:b:c",
            "a--b.slice:x:y",
            ".slice:x:y",
            "a.slice:x:../y",
            "a.slice:x:",
            ":::",
        ] {
            assert!(
                path(bad).unwrap_err().to_string().contains("linux.cgroupsPath"),
                "{bad}"
            );
        }
    }

    #[test]
    fn device_rules_become_an_allowlist() {
        let properties = device_properties(&DevicePolicy::new(&[], false).unwrap()).unwrap();
        assert_eq!(properties[0], ["DevicePolicy", "s", "strict"]);
        let allowed = properties[1].join(" ");
        assert!(
            allowed.starts_with("DeviceAllow a(ss) 11 char-* m block-* m /dev/char/1:3 rwm"),
            "{allowed}"
        );
        assert!(allowed.contains("char-136 rwm"), "{allowed}");
    }
}
