//! Checks the kernel features that the runtime needs, for `shoal doctor`.

use std::fs;
use std::path::Path;

use crate::cgroup::Hierarchy;
use crate::host::support::{Feature, HostSupport};
use crate::sys;

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub subject: &'static str,
    pub severity: Severity,
    pub detail: String,
    /// Set unless the severity is `Ok`.
    pub fix: Option<String>,
}

/// How a finding affects containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    Ok,
    /// Containers run, but a feature is unavailable.
    Warning,
    /// Containers do not start with their default settings.
    Error,
}

impl Finding {
    fn ok(subject: &'static str, detail: &str) -> Self {
        Self {
            subject,
            severity: Severity::Ok,
            detail: detail.to_owned(),
            fix: None,
        }
    }

    fn warning(subject: &'static str, missing: &Feature) -> Self {
        Self {
            severity: Severity::Warning,
            ..Self::error(subject, missing.consequence, missing.fix)
        }
    }

    fn error(subject: &'static str, detail: &str, fix: &str) -> Self {
        Self {
            subject,
            severity: Severity::Error,
            detail: detail.to_owned(),
            fix: Some(fix.to_owned()),
        }
    }
}

/// Checks cgroups, seccomp, overlayfs, system calls and AppArmor. Changes nothing and does not need root.
pub fn diagnose() -> Vec<Finding> {
    let mut findings = match Hierarchy::of_host() {
        Ok(hierarchy) => cgroups(HostSupport::of(&hierarchy)),
        Err(error) => vec![Finding::error(
            "cgroups",
            &error.to_string(),
            "run `mount -t cgroup2 none /sys/fs/cgroup`",
        )],
    };
    findings.extend([seccomp(), overlayfs(), system_calls(), apparmor(HostSupport::get())]);
    findings
}

fn cgroups(support: HostSupport) -> Vec<Finding> {
    const SUBJECT: &str = "cgroup controllers";
    let mut findings = vec![Finding::ok("cgroups", &format!("version {}", support.cgroup_version))];
    findings.extend(support.missing().map(|feature| Finding::warning(SUBJECT, feature)));
    if support.missing().next().is_none() {
        findings.push(Finding::ok(
            SUBJECT,
            "memory with swap accounting, cpu, cpuset and pids",
        ));
    }
    findings
}

fn seccomp() -> Finding {
    if Path::new("/proc/sys/kernel/seccomp/actions_avail").exists() {
        return Finding::ok("seccomp", "filters are supported");
    }
    Finding::error(
        "seccomp",
        "the kernel does not support seccomp filters",
        "boot a kernel with CONFIG_SECCOMP_FILTER",
    )
}

fn overlayfs() -> Finding {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let release = read("/proc/sys/kernel/osrelease");
    let is_loaded = read("/proc/filesystems")
        .split_whitespace()
        .any(|name| name == "overlay");
    // An installed module is enough, because the first mount loads it.
    let has_module = || read(&format!("/lib/modules/{}/modules.dep", release.trim())).contains("/overlay.ko");
    if is_loaded || has_module() {
        return Finding::ok("overlayfs", "available");
    }
    let fix = "install the running kernel's modules, or reboot if the kernel was upgraded";
    Finding::error(
        "overlayfs",
        "the kernel has no overlay file system, and its module is not installed",
        fix,
    )
}

fn system_calls() -> Finding {
    let missing = sys::missing_system_calls();
    if missing.is_empty() {
        return Finding::ok("system calls", "all are available");
    }
    let fix = "boot Linux 5.14 or later, and do not run Shoal under a seccomp filter";
    Finding::error("system calls", &format!("the kernel lacks {}", missing.join(", ")), fix)
}

fn apparmor(support: HostSupport) -> Finding {
    match support.missing_parser() {
        Some(feature) => Finding::warning("AppArmor", feature),
        None if support.apparmor => Finding::ok("AppArmor", "enabled; containers run under the profile shoal-default"),
        None => Finding::ok("AppArmor", "not enabled"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_problem_has_a_fix() {
        let without_controllers = cgroups(HostSupport::of(&Hierarchy::V1(Vec::new())));
        assert_eq!(
            without_controllers
                .iter()
                .filter(|finding| finding.severity == Severity::Warning)
                .count(),
            4
        );
        for finding in diagnose().into_iter().chain(without_controllers) {
            assert_eq!(finding.fix.is_none(), finding.severity == Severity::Ok, "{finding:?}");
        }
    }
}
