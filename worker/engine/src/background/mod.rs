//! Keeps background work (build steps, restic and restore drills) from hurting containers.
//!
//! The work runs below the cgroup `background`, a sibling of the containers' cgroups with low CPU and I/O weights, and
//! is the OOM killer's first choice. That alone is not enough: before the kernel kills anything, it evicts the pages of
//! every program, and the host stalls. So the build steps share a memory limit, and so do the drills.
//!
//! The cgroups are created on first use. A host that lacks a controller runs the work without that protection.

mod cgroup;
mod disk;

use std::fs;

use shoal_runtime::defaults::CGROUP_PARENT;

use self::cgroup::Cgroup;
pub use self::disk::DiskReserve;
use crate::limits::{BACKGROUND_MEMORY_DIVISOR, BACKGROUND_RESERVE_BYTES_MAX, MEMORY_BYTES_MIN};
use crate::{ContainerSpec, HostMemory};

const BACKGROUND: &str = "background";
const BUILDS: &str = "builds";
const DRILLS: &str = "drills";
const BACKUPS: &str = "backups";

/// The highest adjustment of the OOM score.
const FIRST_VICTIM: i32 = 1000;

/// The limit on the memory of one kind of background work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MemoryBudget {
    /// What the host can spare when the work starts. Swap is not limited.
    #[default]
    Spare,
    /// This many bytes, and no swap.
    Bytes(u64),
    Unlimited,
}

impl MemoryBudget {
    /// Parses `auto`, `0` for no limit, or a size in which a container can start.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if text == "auto" {
            return Some(Self::Spare);
        }
        match shoal_syntax::size::parse(text).ok()? {
            0 => Some(Self::Unlimited),
            bytes if bytes < MEMORY_BYTES_MIN => None,
            bytes => Some(Self::Bytes(bytes)),
        }
    }

    /// Returns the limit in bytes. `memory.used` must not count the work itself.
    fn limit(self, memory: HostMemory) -> u64 {
        match self {
            Self::Spare => {
                let share = memory.total / BACKGROUND_MEMORY_DIVISOR;
                let reserve = share.min(BACKGROUND_RESERVE_BYTES_MAX);
                memory.total.saturating_sub(memory.used + reserve).max(share)
            }
            Self::Bytes(bytes) => bytes.min(memory.total),
            Self::Unlimited => memory.total,
        }
    }
}

/// Puts work into the background. Its methods block briefly.
#[derive(Debug, Clone)]
pub struct Background {
    cgroup: Cgroup,
    build_memory: MemoryBudget,
}

impl Background {
    /// The cause to report for background work that the OOM killer has ended.
    pub const OUT_OF_MEMORY: &str =
        "it ran out of memory, and builds, backups and drills are killed first to protect the services";

    pub(crate) fn new(cgroup_parent: Option<&str>, build_memory: MemoryBudget) -> Self {
        Self {
            cgroup: Cgroup::of_host(cgroup_parent.unwrap_or(CGROUP_PARENT)).child(BACKGROUND),
            build_memory,
        }
    }

    /// Removes the cgroups of background work and their parent, except those that are in use.
    pub fn remove_cgroups(cgroup_parent: Option<&str>) {
        let parent = Cgroup::of_host(cgroup_parent.unwrap_or(CGROUP_PARENT));
        let background = parent.child(BACKGROUND);
        for kind in [BUILDS, DRILLS, BACKUPS] {
            background.child(kind).remove_if_empty();
        }
        background.remove_if_empty();
        parent.remove_if_empty();
    }

    /// Changes the spec of a build step that is about to start. Returns the memory limit of all steps together.
    pub fn confine_build_step(&self, spec: &mut ContainerSpec) -> Option<u64> {
        self.confine(spec, BUILDS, self.build_memory)
    }

    /// Changes the spec of a drill's container that is about to start.
    pub fn confine_drill(&self, spec: &mut ContainerSpec) {
        self.confine(spec, DRILLS, MemoryBudget::Spare);
    }

    /// Moves a child of the daemon into the background. It gets no memory limit, because a backup should fail only if
    /// the host really has no memory left.
    pub fn confine_backup(&self, pid: u32) {
        // This fails only if the process has exited.
        let _exited = fs::write(format!("/proc/{pid}/oom_score_adj"), FIRST_VICTIM.to_string());
        self.prepare(BACKUPS).add_process(pid);
    }

    /// Counts the processes of [`Self::confine_backup`] that the OOM killer has ended.
    #[must_use]
    pub fn backup_oom_kills(&self) -> u64 {
        self.cgroup.child(BACKUPS).oom_kills()
    }

    fn prepare(&self, kind: &str) -> Cgroup {
        let cgroup = self.cgroup.child(kind);
        cgroup.create();
        self.cgroup.lower_weights();
        cgroup
    }

    fn confine(&self, spec: &mut ContainerSpec, kind: &str, budget: MemoryBudget) -> Option<u64> {
        let cgroup = self.prepare(kind);
        spec.oom_score_adj = FIRST_VICTIM;
        spec.cgroup_parent.get_or_insert_with(|| cgroup.path());

        let mut host = HostMemory::read().ok()?;
        let arc_stats = fs::read_to_string("/proc/spl/kstat/zfs/arcstats").unwrap_or_default();
        host.used = host.used.saturating_sub(reclaimable_arc_bytes(&arc_stats));
        let limit = budget.limit(cgroup.memory_around(host));
        cgroup.limit_memory(limit);
        // The keeper reports an OOM kill only for a container with a limit of its own. Compilers and virtual machines
        // also size their heaps by that limit.
        if spec.resources.limits.memory_bytes == 0 {
            spec.resources.limits.memory_bytes = i64::try_from(limit).ok()?;
            spec.resources.reservations.memory_bytes = 0;
            spec.resources.swap_bytes = match budget {
                MemoryBudget::Bytes(_) => Some(0),
                MemoryBudget::Spare | MemoryBudget::Unlimited => Some(-1),
            };
        }
        Some(limit)
    }
}

/// Returns how much of its cache ZFS frees on demand. Linux counts that memory as used.
fn reclaimable_arc_bytes(stats: &str) -> u64 {
    let value = |prefix: &str| -> Option<u64> {
        let columns = stats.lines().find_map(|line| line.strip_prefix(prefix))?;
        columns.split_whitespace().nth(1)?.parse().ok()
    };
    value("size ").unwrap_or(0).saturating_sub(value("c_min ").unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_of_zfs_is_available_down_to_its_minimum() {
        assert_eq!(
            reclaimable_arc_bytes("name  type data\nc_min  4  100\nsize   4  900\n"),
            800
        );
        assert_eq!(reclaimable_arc_bytes(""), 0);
    }

    #[test]
    fn the_limit_follows_the_setting_and_the_free_memory() {
        // In MiB.
        for (setting, total, used, expected) in [
            ("auto", 1024_u64, 300_u64, 596_u64),
            ("auto", 1024, 1000, 128),
            ("auto", 65_536, 512, 64_000),
            ("200m", 1024, 1000, 200),
            ("2g", 1024, 300, 1024),
            ("0", 1024, 300, 1024),
        ] {
            let memory = HostMemory {
                total: total << 20,
                used: used << 20,
            };
            let budget = MemoryBudget::parse(setting).unwrap();
            assert_eq!(budget.limit(memory) >> 20, expected, "{setting} with {memory:?}");
        }
    }
}
