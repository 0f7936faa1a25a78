//! Decides which rules of a profile apply to a given container and host.

use crate::capability::CapabilitySet;
use crate::seccomp::{Arch, Conditions, Rule};

/// The properties of the container and the host that a rule's conditions are evaluated against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct FilterTarget {
    pub(crate) arch: Arch,
    /// The container's bounding set.
    pub(crate) capabilities: CapabilitySet,
    pub(crate) kernel: KernelVersion,
    /// The container's AppArmor profile denies the dangerous socket families.
    pub(crate) apparmor_filters_sockets: bool,
}

/// A kernel's major and minor version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct KernelVersion(pub(crate) u32, pub(crate) u32);

impl KernelVersion {
    /// Parses the start of a kernel release string, such as `6.18.44-generic` or `4.8`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(|c: char| !c.is_ascii_digit());
        let major = numbers.next()?.parse().ok()?;
        let minor = numbers.next()?.parse().ok()?;
        Some(Self(major, minor))
    }
}

/// Returns whether a rule applies: all of its `includes` hold and none of its `excludes` does.
pub(super) fn rule_applies(rule: &Rule, target: &FilterTarget) -> bool {
    includes(&rule.includes, target) && !excludes(&rule.excludes, target)
}

fn includes(conditions: &Conditions, target: &FilterTarget) -> bool {
    let includes_arch =
        conditions.arches.is_empty() || conditions.arches.iter().any(|arch| arch == target.arch.go_name());
    includes_arch
        && conditions.caps.iter().all(|name| has_capability(name, target))
        && conditions
            .min_kernel
            .as_deref()
            .is_none_or(|minimum| kernel_is_at_least(minimum, target))
}

fn excludes(conditions: &Conditions, target: &FilterTarget) -> bool {
    conditions.arches.iter().any(|arch| arch == target.arch.go_name())
        || conditions.caps.iter().any(|name| has_capability(name, target))
        || conditions
            .min_kernel
            .as_deref()
            .is_some_and(|minimum| kernel_is_at_least(minimum, target))
}

/// Returns whether the container has the capability. An unknown name never matches.
fn has_capability(name: &str, target: &FilterTarget) -> bool {
    CapabilitySet::parse(name).is_ok_and(|set| target.capabilities.contains(set))
}

fn kernel_is_at_least(minimum: &str, target: &FilterTarget) -> bool {
    KernelVersion::parse(minimum).is_some_and(|minimum| target.kernel >= minimum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_kernel_releases() {
        assert_eq!(KernelVersion::parse("6.18.44-fc-v595"), Some(KernelVersion(6, 18)));
        assert_eq!(KernelVersion::parse("4.8"), Some(KernelVersion(4, 8)));
        assert_eq!(KernelVersion::parse("x"), None);
        assert!(KernelVersion(4, 10) > KernelVersion(4, 9));
    }
}
