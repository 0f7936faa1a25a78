//! Applies a process's scheduling policy, I/O priority, personality and CPU affinity.

use rustix::thread::{CpuSet, sched_setaffinity};

use crate::failure::{Stage, StartFailure};
use crate::init_process::failure::AtStage;
use crate::plan::ProcessPlan;
use crate::sys;

/// Sets the scheduling policy, I/O priority and personality. Must run before the capabilities are dropped.
pub(super) fn apply(process: &ProcessPlan) -> Result<(), StartFailure> {
    let options = &process.options;
    if let Some(scheduler) = options.scheduler {
        sys::set_scheduler(scheduler).at(Stage::Rlimit, || "process.scheduler".to_owned())?;
    }
    if let Some((class, level)) = options.io_priority {
        sys::set_io_priority(class, level).at(Stage::Rlimit, || "process.ioPriority".to_owned())?;
    }
    if let Some(personality) = options.personality {
        sys::set_personality(personality).at(Stage::Execute, || "linux.personality".to_owned())?;
    }
    Ok(())
}

/// Restricts the process to `cpus`, unless there are none.
pub(super) fn set_affinity(cpus: &[usize]) -> Result<(), StartFailure> {
    if cpus.is_empty() {
        return Ok(());
    }
    let mut set = CpuSet::new();
    for cpu in cpus {
        set.set(*cpu);
    }
    sched_setaffinity(None, &set).at(Stage::Rlimit, || format!("process.execCPUAffinity {cpus:?}"))
}

/// Allows all CPUs of the cgroup, so that the process does not inherit its parent's affinity.
pub(super) fn reset_affinity() {
    let mut set = CpuSet::new();
    for cpu in 0..CpuSet::MAX_CPU {
        set.set(cpu);
    }
    // A failure is ignored, so that containers also start where changing the affinity is not allowed.
    let _denied = sched_setaffinity(None, &set);
}
