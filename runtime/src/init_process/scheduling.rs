//! Applies a process's scheduling policy, I/O priority, personality and CPU affinity.

use rustix::thread::{CpuSet, sched_setaffinity};

use crate::failure::{Stage, StartFailure};
use crate::init_process::failure::AtStage;
use crate::plan::ProcessPlan;
use crate::sys;

/// Must run before the capabilities are dropped.
pub(super) fn apply(process: &ProcessPlan) -> Result<(), StartFailure> {
    let options = &process.options;
    options
        .scheduler
        .map(sys::set_scheduler)
        .transpose()
        .at(Stage::Rlimit, || "process.scheduler".to_owned())?;
    let priority = options
        .io_priority
        .map(|(class, level)| sys::set_io_priority(class, level));
    priority
        .transpose()
        .at(Stage::Rlimit, || "process.ioPriority".to_owned())?;
    options
        .personality
        .map(sys::set_personality)
        .transpose()
        .at(Stage::Execute, || "linux.personality".to_owned())?;
    Ok(())
}

/// Restricts the process to `cpus`, unless there are none.
pub(super) fn set_affinity(cpus: &[usize]) -> Result<(), StartFailure> {
    if cpus.is_empty() {
        return Ok(());
    }
    let mut set = CpuSet::new();
    cpus.iter().for_each(|cpu| set.set(*cpu));
    sched_setaffinity(None, &set).at(Stage::Rlimit, || format!("process.execCPUAffinity {cpus:?}"))
}

/// Allows all CPUs of the cgroup, so that the process does not inherit its parent's affinity.
pub(super) fn reset_affinity() {
    let mut set = CpuSet::new();
    (0..CpuSet::MAX_CPU).for_each(|cpu| set.set(cpu));
    // A parent that is not allowed to change its affinity can still run containers.
    let _denied = sched_setaffinity(None, &set);
}
