//! Keeps a drill from taking the memory and the disk space that the node's tasks need.

use std::io;
use std::path::Path;

use shoal_engine::{DiskReserve, HostMemory};
use shoal_proto::model::DrillPlan;

use crate::connection::StepError;
use crate::limits::{
    DRILL_MEMORY_MIN, DRILL_SPARE_BYTES_MAX, DRILL_SPARE_INODES_MAX, DRILL_SPARE_PERCENT, DRILL_STOP_MARGIN,
};

/// Fails unless the node has the memory that the service reserves.
pub(super) fn check_memory(plan: &DrillPlan) -> Result<(), StepError> {
    let mut needed = DRILL_MEMORY_MIN;
    if plan.starts_service {
        let reserved = plan.task.spec.resources.reservations.memory_bytes;
        needed = needed.max(u64::try_from(reserved).unwrap_or(0));
    }
    let memory = HostMemory::read()?;
    let available = memory.total.saturating_sub(memory.used);
    if available < needed {
        return Err(StepError(format!(
            "not enough memory: {} MiB are needed, and {} MiB are available",
            needed >> 20,
            available >> 20
        )));
    }
    Ok(())
}

/// Returns the space that must be free after the download, on the file system of `path`.
pub(super) fn spare_bytes(path: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(path)?;
    let total = disk.f_blocks.saturating_mul(disk.f_frsize);
    Ok((total / 100 * DRILL_SPARE_PERCENT).min(DRILL_SPARE_BYTES_MAX))
}

/// Returns when the file system of `path` is short of space or inodes, whoever has used them.
pub(super) async fn until_disk_is_short(path: &Path) -> StepError {
    let error = match reserve(path) {
        Ok(reserve) => reserve.until_reached().await,
        Err(error) => error,
    };
    StepError(format!("the drill was stopped to protect the node's tasks: {error}"))
}

fn reserve(path: &Path) -> io::Result<DiskReserve> {
    let disk = rustix::fs::statvfs(path)?;
    Ok(DiskReserve {
        path: path.to_owned(),
        bytes: spare_bytes(path)? / 2 + DRILL_STOP_MARGIN,
        inodes: (disk.f_files / 100 * DRILL_SPARE_PERCENT).min(DRILL_SPARE_INODES_MAX),
    })
}
