//! The resource limits and security modules that this host can enforce.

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
    /// CPU quotas and shares.
    pub cpu: bool,
    pub cpuset: bool,
    pub pids: bool,
    /// AppArmor is enabled and `apparmor_parser` is installed, so containers get the default profile.
    pub apparmor: bool,
}

impl HostSupport {
    /// Detects the support on the first call, and returns the same for the life of the process.
    pub fn get() -> Self {
        static DETECTED: OnceLock<HostSupport> = OnceLock::new();
        // Without any hierarchy the keeper does not start, and reports why.
        *DETECTED.get_or_init(|| Self::of(&Hierarchy::of_host().unwrap_or(Hierarchy::V1(Vec::new()))))
    }

    pub(super) fn of(cgroups: &Hierarchy) -> Self {
        Self {
            cgroup_version: if matches!(cgroups, Hierarchy::V2 { .. }) { 2 } else { 1 },
            memory: cgroups.has("memory"),
            swap: cgroups.accounts_swap(),
            cpu: cgroups.has("cpu"),
            cpuset: cgroups.has("cpuset"),
            pids: cgroups.has("pids"),
            apparmor: apparmor::is_enabled() && apparmor::parser().is_some(),
        }
    }

    /// Returns a sentence for each kind of limit or protection that this host cannot enforce.
    pub fn warnings(&self) -> Vec<String> {
        self.missing().chain(self.missing_parser()).map(Feature::warning).collect()
    }

    /// Removes the limits that this host cannot enforce, as Docker does, and returns a warning for each kind. A memory
    /// reservation gets no warning, because scheduling still honours it.
    pub fn discard_unsupported(&self, resources: &mut Resources) -> Vec<String> {
        self.missing().filter(|feature| (feature.discard)(resources)).map(Feature::warning).collect()
    }

    pub(super) fn missing_parser(&self) -> Option<&'static Feature> {
        (!self.apparmor && apparmor::is_enabled()).then_some(&APPARMOR_PARSER)
    }

    pub(super) fn missing(&self) -> impl Iterator<Item = &'static Feature> + use<> {
        // A missing memory controller implies missing swap accounting, so only the former is reported.
        let swap = self.swap || !self.memory;
        [(self.memory, &MEMORY), (swap, &SWAP), (self.cpu, &CPU), (self.cpuset, &CPUSET), (self.pids, &PIDS)]
            .into_iter()
            .filter_map(|(present, feature)| (!present).then_some(feature))
    }
}

/// Something that containers can run without.
pub(super) struct Feature {
    pub(super) consequence: &'static str,
    pub(super) fix: &'static str,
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
    discard: |resources| {
        (resources.memory_swap, resources.memory_swappiness, resources.memory_reservation) = (None, None, None);
        resources.memory.take().is_some()
    },
};

static SWAP: Feature = Feature {
    consequence: "swap limits are not enforced, because this host's kernel does not account for swap",
    fix: "add swapaccount=1 to the kernel command line and reboot",
    discard: |resources| resources.memory_swap.take() != Some(-1) && resources.memory.is_some(),
};

static CPU: Feature = Feature {
    consequence: "CPU limits and shares are not enforced, because this host has no cpu cgroup controller",
    fix: "boot a kernel with CONFIG_CFS_BANDWIDTH and without cgroup_disable=cpu",
    discard: |resources| {
        resources.cpu_period = None;
        resources.nano_cpus.take().is_some()
            | resources.cpu_quota.take().is_some()
            | resources.cpu_shares.take().is_some()
    },
};

static CPUSET: Feature = Feature {
    consequence: "CPU sets are not enforced, because this host has no cpuset cgroup controller",
    fix: "boot a kernel with CONFIG_CPUSETS and without cgroup_disable=cpuset",
    discard: |resources| resources.cpuset_cpus.take().is_some() | resources.cpuset_mems.take().is_some(),
};

static PIDS: Feature = Feature {
    consequence: "process limits are not enforced, because this host has no pids cgroup controller",
    fix: "boot a kernel with CONFIG_CGROUP_PIDS and without cgroup_disable=pids",
    discard: |resources| resources.pids.take().is_some_and(|pids| pids > 0),
};

static APPARMOR_PARSER: Feature = Feature {
    consequence: "containers run without an AppArmor profile, because apparmor_parser is missing",
    fix: "install the apparmor package and restart shoald",
    discard: |_| false,
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroup::CgroupPlan;

    fn v2(controllers: &str) -> Hierarchy {
        let controllers = controllers.split_whitespace().map(str::to_owned).collect();
        Hierarchy::V2 { mount: "/nonexistent".into(), controllers }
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
        assert_eq!((support.cgroup_version, support.memory, support.swap), (2, false, false));
        let mut resources = limited();
        let warnings = support.discard_unsupported(&mut resources);
        assert!(matches!(&warnings[..], [only] if only.contains("cgroup_enable=memory")), "{warnings:?}");
        assert_eq!(resources, Resources { memory: None, memory_swap: None, memory_reservation: None, ..limited() });
        let mut reserved = Resources { memory_reservation: Some(1 << 30), ..Resources::default() };
        assert!(support.discard_unsupported(&mut reserved).is_empty());
    }

    #[test]
    fn without_swap_accounting_the_memory_limit_stays() {
        let support = HostSupport { swap: false, ..HostSupport::of(&v2("cpuset cpu memory pids")) };
        let mut resources = limited();
        assert_eq!(support.discard_unsupported(&mut resources), [SWAP.warning()]);
        assert_eq!(resources, Resources { memory_swap: None, ..limited() });
    }

    #[test]
    fn the_remaining_limits_can_be_planned_on_any_host() {
        for controllers in ["", "cpu", "memory", "cpuset pids"] {
            let (host, mut resources) = (v2(controllers), limited());
            let support = HostSupport::of(&host);
            assert_eq!(support.discard_unsupported(&mut resources).len(), support.missing().count());
            CgroupPlan::new(&host, "/shoal", "c", &resources).unwrap();
        }
    }
}
