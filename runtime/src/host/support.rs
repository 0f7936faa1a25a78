//! The resource limits and security modules that this host can enforce.

use std::mem::take;
use std::path::Path;
use std::sync::OnceLock;

use crate::apparmor;
use crate::cgroup::Hierarchy;
use crate::spec::Resources;

/// The host's cgroup version and controllers, and whether it has AppArmor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostSupport {
    /// 1 or 2. A hybrid host counts as 1.
    pub cgroup_version: u8,
    pub memory: bool,
    /// The memory controller also accounts for swap.
    pub swap: bool,
    pub memory_swappiness: bool,
    pub oom_kill_disable: bool,
    /// CPU quotas and shares.
    pub cpu: bool,
    pub cpu_realtime: bool,
    pub cpuset: bool,
    pub pids: bool,
    pub blkio_weight: bool,
    /// Limits on bytes and operations per second.
    pub blkio_throttle: bool,
    /// AppArmor is enabled and `apparmor_parser` is installed, so containers get the default profile.
    pub apparmor: bool,
}

impl HostSupport {
    /// Detects the support on the first call, and returns the same for the life of the process.
    pub fn get() -> Self {
        static DETECTED: OnceLock<HostSupport> = OnceLock::new();
        // A host without any hierarchy counts as having no controllers. The error can be dropped here, because the
        // keeper then does not start, and reports why.
        *DETECTED.get_or_init(|| Self::of(&Hierarchy::of_host().unwrap_or(Hierarchy::V1(Vec::new()))))
    }

    pub(super) fn of(cgroups: &Hierarchy) -> Self {
        let is_v2 = matches!(cgroups, Hierarchy::V2 { .. });
        // The weight files of iocost and BFQ exist only below the root, so look for other signs of them.
        let has_v2_weights = || cgroups.has_file("io.cost.qos") || Path::new("/sys/module/bfq").exists();
        Self {
            cgroup_version: if is_v2 { 2 } else { 1 },
            memory: cgroups.has("memory"),
            swap: cgroups.accounts_swap(),
            memory_swappiness: !is_v2 && cgroups.has("memory"),
            oom_kill_disable: !is_v2 && cgroups.has("memory"),
            cpu: cgroups.has("cpu"),
            cpu_realtime: cgroups.has_file("cpu.rt_runtime_us"),
            cpuset: cgroups.has("cpuset"),
            pids: cgroups.has("pids"),
            blkio_weight: (cgroups.has("io") && has_v2_weights()) || cgroups.has_file("blkio.bfq.io_service_bytes"),
            blkio_throttle: cgroups.has("io") || cgroups.has_file("blkio.throttle.read_bps_device"),
            apparmor: apparmor::is_enabled() && apparmor::parser().is_some(),
        }
    }

    /// Returns a sentence for each kind of limit or protection that this host cannot enforce.
    pub fn warnings(&self) -> Vec<String> {
        self.missing()
            .chain(self.missing_parser())
            .map(Feature::warning)
            .collect()
    }

    /// Removes the limits that this host cannot enforce, as Docker does, and returns Docker's warning for each kind. A memory
    /// reservation gets no warning, because scheduling still honours it.
    pub fn discard_unsupported(&self, resources: &mut Resources) -> Vec<String> {
        let mut warnings = Vec::new();
        for feature in self.missing() {
            let had_limit = (feature.discard)(resources);
            if had_limit {
                warnings.push(format!("{} To enforce it, {}.", feature.discarded, feature.fix));
            }
        }
        // Many hosts lack the remaining features, so `missing` does not list them. They cause a warning only for a
        // container that sets them.
        let mut warn_if = |was_set: bool, feature: &str, setting: &str| {
            if was_set {
                warnings.push(format!(
                    "Your kernel does not support {feature} or the cgroup is not mounted. {setting} discarded."
                ));
            }
        };
        if !self.memory_swappiness {
            let swappiness = resources.memory_swappiness.take();
            warn_if(
                swappiness.is_some(),
                "memory swappiness capabilities",
                "Memory swappiness",
            );
        }
        let blkio = &mut resources.blkio;
        if !self.blkio_weight {
            let weight = blkio.weight.take();
            warn_if(weight.is_some(), "Block I/O weight", "Weight");
            let devices = take(&mut blkio.weight_devices);
            warn_if(!devices.is_empty(), "Block I/O weight_device", "Weight-device");
        }
        if !self.blkio_throttle {
            let throttles = [
                (
                    take(&mut blkio.read_bps),
                    "BPS Block I/O read limit",
                    "Block I/O BPS read limit",
                ),
                (
                    take(&mut blkio.write_bps),
                    "BPS Block I/O write limit",
                    "Block I/O BPS write limit",
                ),
                (
                    take(&mut blkio.read_iops),
                    "IOPS Block read limit",
                    "Block I/O IOPS read limit",
                ),
                (
                    take(&mut blkio.write_iops),
                    "IOPS Block write limit",
                    "Block I/O IOPS write limit",
                ),
            ];
            for (devices, feature, setting) in throttles {
                warn_if(!devices.is_empty(), feature, setting);
            }
        }
        if !self.oom_kill_disable && resources.oom_kill_disable {
            resources.oom_kill_disable = false;
            warnings.push("Your kernel does not support OomKillDisable. OomKillDisable discarded.".to_owned());
        }
        warnings
    }

    /// Returns the feature `apparmor_parser` if AppArmor is enabled but that program is not installed.
    pub(super) fn missing_parser(&self) -> Option<&'static Feature> {
        if !self.apparmor && apparmor::is_enabled() {
            Some(&APPARMOR_PARSER)
        } else {
            None
        }
    }

    /// Returns the cgroup features that this host lacks, among those that every host is expected to have.
    pub(super) fn missing(&self) -> impl Iterator<Item = &'static Feature> + use<> {
        // A missing memory controller implies missing swap accounting, so only the former is reported.
        let swap = self.swap || !self.memory;
        [
            (self.memory, &MEMORY),
            (swap, &SWAP),
            (self.cpu, &CPU),
            (self.cpuset, &CPUSET),
            (self.pids, &PIDS),
        ]
        .into_iter()
        .filter(|(is_present, _)| !is_present)
        .map(|(_, feature)| feature)
    }
}

/// Something that containers can run without.
pub(super) struct Feature {
    pub(super) consequence: &'static str,
    pub(super) fix: &'static str,
    /// Docker's warning for a container whose limit is discarded.
    discarded: &'static str,
    /// Removes the settings that need the feature, and returns whether there was a limit among them.
    discard: fn(&mut Resources) -> bool,
}

impl Feature {
    fn warning(&self) -> String {
        format!("{}; {}", self.consequence, self.fix)
    }
}

static MEMORY: Feature = Feature {
    consequence: "memory limits are not enforced, because this host has no memory cgroup controller",
    fix: "add cgroup_enable=memory to the kernel command line, remove cgroup_disable=memory from it, and reboot",
    discarded: "Your kernel does not support memory limit capabilities or the cgroup is not mounted. Limitation discarded.",
    discard: |resources| {
        resources.memory_swap = None;
        resources.memory_swappiness = None;
        resources.memory_reservation = None;
        resources.memory.take().is_some()
    },
};

static SWAP: Feature = Feature {
    consequence: "swap limits are not enforced, because this host's kernel does not account for swap",
    fix: "add swapaccount=1 to the kernel command line and reboot",
    discarded: "Your kernel does not support swap limit capabilities or the cgroup is not mounted. Memory limited without \
                swap.",
    discard: |resources| {
        let was_unlimited = resources.memory_swap.take() == Some(-1);
        resources.memory.is_some() && !was_unlimited
    },
};

static CPU: Feature = Feature {
    consequence: "CPU limits and shares are not enforced, because this host has no cpu cgroup controller",
    fix: "boot a kernel with CONFIG_CFS_BANDWIDTH and without cgroup_disable=cpu",
    discarded: "Your kernel does not support CPU CFS scheduler. CPU period/quota discarded.",
    discard: |resources| {
        resources.cpu_period = None;
        let nano_cpus = resources.nano_cpus.take();
        let quota = resources.cpu_quota.take();
        let shares = resources.cpu_shares.take();
        nano_cpus.is_some() || quota.is_some() || shares.is_some()
    },
};

static CPUSET: Feature = Feature {
    consequence: "CPU sets are not enforced, because this host has no cpuset cgroup controller",
    fix: "boot a kernel with CONFIG_CPUSETS and without cgroup_disable=cpuset",
    discarded: "Your kernel does not support cpuset or the cgroup is not mounted. Cpuset discarded.",
    discard: |resources| {
        let cpus = resources.cpuset_cpus.take();
        let mems = resources.cpuset_mems.take();
        cpus.is_some() || mems.is_some()
    },
};

static PIDS: Feature = Feature {
    consequence: "process limits are not enforced, because this host has no pids cgroup controller",
    fix: "boot a kernel with CONFIG_CGROUP_PIDS and without cgroup_disable=pids",
    discarded: "Your kernel does not support PIDs limit capabilities or the cgroup is not mounted. PIDs limit discarded.",
    discard: |resources| resources.pids.take().is_some_and(|pids| pids > 0),
};

/// No resource limit depends on this feature, so it has nothing to discard.
static APPARMOR_PARSER: Feature = Feature {
    consequence: "containers run without an AppArmor profile, because apparmor_parser is missing",
    fix: "install the apparmor package and restart shoald",
    discarded: "",
    discard: |_| false,
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroup::CgroupPlan;

    fn v2(controllers: &str) -> Hierarchy {
        let controllers = controllers.split_whitespace().map(str::to_owned).collect();
        Hierarchy::V2 {
            mount: "/nonexistent".into(),
            controllers,
        }
    }

    fn limited() -> Resources {
        Resources {
            memory: Some(64 << 20),
            memory_swap: Some(128 << 20),
            memory_reservation: Some(32 << 20),
            nano_cpus: Some(1_000_000_000),
            cpu_shares: Some(512),
            cpuset_cpus: Some("0".into()),
            pids: Some(10),
            ..Resources::default()
        }
    }

    #[test]
    fn without_the_memory_controller_limits_warn_and_reservations_do_not() {
        let support = HostSupport::of(&v2("cpuset cpu io pids"));
        assert_eq!(
            (support.cgroup_version, support.memory, support.swap),
            (2, false, false)
        );
        let mut resources = limited();
        let warnings = support.discard_unsupported(&mut resources);
        assert!(
            matches!(&warnings[..], [only] if only.contains("cgroup_enable=memory")),
            "{warnings:?}"
        );
        assert_eq!(
            resources,
            Resources {
                memory: None,
                memory_swap: None,
                memory_reservation: None,
                ..limited()
            }
        );
        let mut reserved = Resources {
            memory_reservation: Some(1 << 30),
            ..Resources::default()
        };
        assert!(support.discard_unsupported(&mut reserved).is_empty());
    }

    #[test]
    fn without_swap_accounting_the_memory_limit_stays() {
        let support = HostSupport {
            swap: false,
            ..HostSupport::of(&v2("cpuset cpu memory pids"))
        };
        let mut resources = limited();
        let warnings = support.discard_unsupported(&mut resources);
        assert!(
            matches!(&warnings[..], [only] if only.starts_with(SWAP.discarded)),
            "{warnings:?}"
        );
        assert_eq!(
            resources,
            Resources {
                memory_swap: None,
                ..limited()
            }
        );
    }

    #[test]
    fn optional_limits_are_discarded_with_dockers_warnings() {
        let host = v2("cpuset cpu memory pids");
        let support = HostSupport {
            swap: true,
            ..HostSupport::of(&host)
        };
        let mut resources = Resources {
            memory_swappiness: Some(0),
            oom_kill_disable: true,
            ..limited()
        };
        resources.blkio.weight = Some(100);
        resources.blkio.write_iops.push(crate::spec::DeviceValue {
            major: 8,
            minor: 0,
            value: 5,
        });
        CgroupPlan::new(&host, "/shoal", "c", &resources).unwrap_err();
        let warnings = support.discard_unsupported(&mut resources);
        assert_eq!((warnings.len(), resources), (4, limited()));
        let weight = "Your kernel does not support Block I/O weight or the cgroup is not mounted. Weight discarded.";
        assert_eq!(warnings[1], weight);
    }

    #[test]
    fn the_remaining_limits_can_be_planned_on_any_host() {
        for controllers in ["", "cpu", "memory", "cpuset pids"] {
            let (host, mut resources) = (v2(controllers), limited());
            let support = HostSupport::of(&host);
            assert_eq!(
                support.discard_unsupported(&mut resources).len(),
                support.missing().count()
            );
            CgroupPlan::new(&host, "/shoal", "c", &resources).unwrap();
        }
    }
}
