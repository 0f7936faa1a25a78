//! Describes a container's cgroup as a transient systemd scope: its name, its path, and the unit properties that
//! correspond to its limits. No I/O.
//!
//! systemd rewrites the files that it manages when it reloads, so a limit that is not also a property would be lost.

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

    /// Returns the cgroup's path. Each dash in a slice's name adds a level.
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

pub(crate) fn property(name: &str, signature: &str, value: impl IntoIterator<Item = impl ToString>) -> Property {
    let value = value.into_iter().map(|word| word.to_string());
    [name.to_owned(), signature.to_owned()]
        .into_iter()
        .chain(value)
        .collect()
}

/// Returns the properties that make systemd write the same values as `settings`.
pub(crate) fn limit_properties(settings: &[Setting], v2: bool) -> Vec<Property> {
    let writes = settings.iter().flat_map(|setting| match &setting.step {
        Step::Write { file, value, .. } => vec![(file, value.as_str())],
        Step::WriteAny(writes) => writes.iter().map(|(file, value)| (file, value.as_str())).collect(),
        _ => Vec::new(),
    });
    let writes: Vec<_> = writes.collect();
    let written = |name: &'static str| writes.iter().rev().filter(move |(file, _)| file.ends_with(name));
    let last = |name| written(name).next().map(|(_, value)| *value);
    let mut properties = Vec::new();
    for (file, name) in NUMBERS {
        // A weight for one device is not a number, and systemd leaves it alone.
        let value = written(file).find_map(|(_, value)| number(value.trim_start_matches("default ")));
        properties.extend(value.map(|value| property(name, "t", [value])));
    }
    if v2 && last("cpu.idle") == Some("1") {
        properties.push(property("CPUWeight", "t", [0]));
    }
    let bandwidth = last("cpu.max").map(|both| both.split_once(' ').unwrap_or((both, "")));
    if let Some((quota, period)) = bandwidth.or(last("cpu.cfs_quota_us").zip(last("cpu.cfs_period_us"))) {
        properties.extend(bandwidth_properties(quota, period));
    }
    for (file, name) in [("cpuset.cpus", "AllowedCPUs"), ("cpuset.mems", "AllowedMemoryNodes")] {
        if v2 && let Some(mask) = last(file).and_then(bit_mask) {
            // A D-Bus array begins with its length.
            let mut words = vec![mask.len()];
            words.extend(mask.into_iter().map(usize::from));
            properties.push(property(name, "ay", words));
        }
    }
    properties
}

/// Converts a CFS quota and period, as they are written to a cgroup's files.
fn bandwidth_properties(quota: &str, period: &str) -> [Property; 2] {
    let period = period
        .parse()
        .ok()
        .filter(|period| *period != 0)
        .unwrap_or(CPU_PERIOD_US);
    // systemd stores whole percents, so round up.
    let per_second = |quota: u64| quota.checked_mul(100)?.div_ceil(period).checked_mul(10_000);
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
    if policy.allow_others && policy.rules.is_empty() {
        return Ok(Vec::new());
    }
    let mut words = vec![policy.rules.len().to_string()];
    for (rule, allow) in &policy.rules {
        let kind = if rule.kind == Some(DeviceKind::Block) {
            "block"
        } else {
            "char"
        };
        let text = rule.to_string();
        words.push(match (*allow && !policy.allow_others, rule.major, rule.minor) {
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
        words.extend(text.rsplit(' ').next().map(str::to_owned));
    }
    Ok(vec![
        property("DevicePolicy", "s", ["strict"]),
        property("DeviceAllow", "a(ss)", words),
    ])
}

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

/// Converts a list such as `0-3,7` to a little-endian bit mask. The kernel reports an invalid list when it is written.
fn bit_mask(list: &str) -> Option<Vec<u8>> {
    let mut mask = Vec::new();
    for range in list.split(',').map(str::trim) {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        for bit in (first.parse::<u16>().ok()?..=last.parse().ok()?).map(usize::from) {
            mask.resize(mask.len().max(bit / 8 + 1), 0);
            mask[bit / 8] |= 1 << (bit % 8);
        }
    }
    Some(mask)
}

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
