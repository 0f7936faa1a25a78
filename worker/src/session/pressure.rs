//! Detects CPU, memory and disk pressure from the kernel's pressure stall information (PSI; Linux 4.20,
//! Documentation/accounting/psi.rst). Low available memory also counts as memory pressure. Also detects a full disk.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_fs::disk::space::{Disk, disks_with_paths};
use shoal_proto::model::{AssignmentSet, NodePressure, TaskState};
use shoal_spawn::spawn_blocking;
use tokio::sync::watch;

use crate::executor::host_paths::written_paths;
use crate::limits::DISK_SPACE_INTERVAL;

/// Directory of the PSI files. If the kernel has PSI disabled they are missing, and no stalls are reported.
const PRESSURE: &str = "/proc/pressure";

/// When the stalls on one resource count as pressure.
struct StallLimit {
    /// The name of the resource's PSI file.
    file: &'static str,
    /// The prefix of the average to read, which names its window.
    average: &'static str,
    /// The percentage of stalled time at which pressure starts. It clears below half of that.
    percent: f64,
}

/// CPU stalls are normal during a busy minute, whereas memory stalls indicate a real shortage.
const CPU_LIMIT: StallLimit = StallLimit {
    file: "cpu",
    average: "avg300=",
    percent: 90.0,
};
const MEMORY_LIMIT: StallLimit = StallLimit {
    file: "memory",
    average: "avg60=",
    percent: 10.0,
};
const DISK_LIMIT: StallLimit = StallLimit {
    file: "io",
    average: "avg60=",
    percent: 60.0,
};

impl StallLimit {
    fn read(&self) -> String {
        std::fs::read_to_string(Path::new(PRESSURE).join(self.file)).unwrap_or_default()
    }

    /// Returns whether the content of the PSI file shows pressure. The limit is halved while there is pressure, to
    /// avoid flapping.
    fn is_exceeded(&self, text: &str, was_exceeded: bool) -> bool {
        let limit = if was_exceeded { self.percent / 2.0 } else { self.percent };
        stall_percent(text, self.average).is_some_and(|stalled| stalled >= limit)
    }
}

/// Percentage of available memory below which memory pressure starts. It clears at twice this value.
const MEMORY_AVAILABLE_PERCENT_MIN: u64 = 10;

/// Tracks this node's resource pressure and reports changes.
#[derive(Debug)]
pub(super) struct PressureGauge {
    last_reported: Option<NodePressure>,
    is_disk_full: watch::Receiver<bool>,
}

impl PressureGauge {
    pub(super) fn new(is_disk_full: watch::Receiver<bool>) -> Self {
        Self {
            last_reported: None,
            is_disk_full,
        }
    }

    /// Returns the current pressure on the first call and whenever it has changed.
    pub(super) fn poll_change(&mut self) -> Option<NodePressure> {
        let stalls = [CPU_LIMIT.read(), MEMORY_LIMIT.read(), DISK_LIMIT.read()];
        let meminfo = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
        self.evaluate(stalls, &meminfo)
    }

    /// Returns the pressure if it has changed. `stalls` has the content of the PSI files for CPU, memory and I/O.
    fn evaluate(&mut self, stalls: [String; 3], meminfo: &str) -> Option<NodePressure> {
        let [cpu_stalls, memory_stalls, disk_stalls] = stalls;
        let previous = self.last_reported.unwrap_or_default();
        let available_min = if previous.memory {
            2 * MEMORY_AVAILABLE_PERCENT_MIN
        } else {
            MEMORY_AVAILABLE_PERCENT_MIN
        };
        let is_memory_low = available_memory_percent(meminfo).is_some_and(|available| available < available_min);
        let current = NodePressure {
            cpu: CPU_LIMIT.is_exceeded(&cpu_stalls, previous.cpu),
            memory: MEMORY_LIMIT.is_exceeded(&memory_stalls, previous.memory) || is_memory_low,
            disk: DISK_LIMIT.is_exceeded(&disk_stalls, previous.disk),
            disk_space: *self.is_disk_full.borrow(),
        };
        if self.last_reported == Some(current) {
            return None;
        }
        self.last_reported = Some(current);
        Some(current)
    }
}

/// Keeps `is_full` and `latest` up to date until the future is dropped. It runs apart from the session, because a busy
/// disk must not delay a heartbeat.
pub(crate) async fn watch_disks(
    data_root: PathBuf,
    assignments: watch::Receiver<Arc<AssignmentSet>>,
    is_full: watch::Sender<bool>,
    latest: watch::Sender<Vec<Disk>>,
) {
    loop {
        let root = data_root.clone();
        let paths = paths_in_use(&assignments.borrow());
        if let Ok(Ok(disks)) = spawn_blocking(move || disks_with_paths(&root, &paths)).await {
            is_full.send_modify(|is_full| {
                *is_full = if *is_full {
                    !disks.iter().all(Disk::has_recovered)
                } else {
                    disks.iter().any(Disk::is_full)
                };
            });
            latest.send_replace(disks);
        }
        tokio::time::sleep(DISK_SPACE_INTERVAL).await;
    }
}

/// Returns the sources of the writable bind mounts of the tasks that should run.
fn paths_in_use(assignments: &AssignmentSet) -> BTreeSet<PathBuf> {
    let tasks = assignments.tasks.values().map(|assignment| &assignment.task);
    tasks
        .filter(|task| task.desired <= TaskState::Complete)
        .flat_map(written_paths)
        .collect()
}

/// Returns available memory as a percentage of the total. See proc_meminfo(5).
fn available_memory_percent(text: &str) -> Option<u64> {
    let kibibytes = |name: &str| {
        text.lines().find_map(|line| {
            let value = line.strip_prefix(name)?.split_whitespace().next()?;
            value.parse::<u64>().ok()
        })
    };
    let available = kibibytes("MemAvailable:")?;
    let total = kibibytes("MemTotal:")?;
    (available * 100).checked_div(total)
}

/// Returns the percentage of time that some task stalled, averaged over the window.
fn stall_percent(text: &str, average: &str) -> Option<f64> {
    let some = text.lines().find_map(|line| line.strip_prefix("some "))?;
    some.split(' ')
        .find_map(|word| word.strip_prefix(average))?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(cpu: &str, memory: &str) -> [String; 3] {
        let text =
            |share: &str| format!("some avg10=0.00 avg60={share} avg300={share} total=1\nfull avg10=99 avg60=99\n");
        [text(cpu), text(memory), String::new()]
    }

    #[test]
    fn pressure_is_reported_when_it_starts_and_clears() {
        let is_disk_full = watch::Sender::new(false);
        let mut gauge = PressureGauge::new(is_disk_full.subscribe());
        let memory = NodePressure {
            memory: true,
            ..NodePressure::default()
        };
        assert_eq!(
            gauge.evaluate(texts("89.99", "9.99"), ""),
            Some(NodePressure::default()),
            "the first sample is always reported"
        );
        assert_eq!(gauge.evaluate(texts("0.00", "0.00"), ""), None);
        assert_eq!(gauge.evaluate(texts("50.00", "10.00"), ""), Some(memory));
        assert_eq!(gauge.evaluate(texts("50.00", "5.00"), ""), None, "not over yet");
        assert_eq!(
            gauge.evaluate(texts("90.00", "4.99"), ""),
            Some(NodePressure {
                cpu: true,
                ..NodePressure::default()
            })
        );
        assert_eq!(
            gauge.evaluate([String::new(), "garbage".to_owned(), "some avg60=x".to_owned()], ""),
            Some(NodePressure::default())
        );
        let reports = [10, 9, 19, 20].map(|left| {
            gauge.evaluate(
                Default::default(),
                &format!("MemTotal: 100 kB\nMemAvailable: {left} kB"),
            )
        });
        assert_eq!(
            reports,
            [None, Some(memory), None, Some(NodePressure::default())],
            "based on available memory"
        );
        is_disk_full.send_replace(true);
        let full = NodePressure {
            disk_space: true,
            ..NodePressure::default()
        };
        assert_eq!(gauge.evaluate(Default::default(), ""), Some(full));
    }
}
