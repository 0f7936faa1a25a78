//! Detects CPU, memory and disk pressure from the kernel's pressure stall information (PSI; Linux 4.20,
//! Documentation/accounting/psi.rst). Low available memory also counts as memory pressure. Also detects a full disk.

use std::path::{Path, PathBuf};

use shoal_fs::disk::space::{Disk, disks_of};
use shoal_proto::model::NodePressure;
use shoal_spawn::spawn_blocking;
use tokio::sync::watch;

use crate::limits::DISK_SPACE_INTERVAL;

/// Directory of the PSI files. If the kernel has PSI disabled they are missing, and no stalls are reported.
const PRESSURE: &str = "/proc/pressure";

/// Pressure thresholds: PSI file, averaging window, and the percentage of stalled time at which pressure starts. It
/// clears below half of that. CPU stalls are normal during a busy minute, whereas memory stalls indicate a real
/// shortage.
const LIMITS: [(&str, &str, f64); 3] = [
    ("cpu", "avg300=", 90.0),
    ("memory", "avg60=", 10.0),
    ("io", "avg60=", 60.0),
];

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
        let read = |name: &str| std::fs::read_to_string(Path::new(PRESSURE).join(name)).unwrap_or_default();
        self.evaluate(
            LIMITS.map(|(name, ..)| read(name)),
            &std::fs::read_to_string("/proc/meminfo").unwrap_or_default(),
        )
    }

    fn evaluate(&mut self, texts: [String; 3], memory: &str) -> Option<NodePressure> {
        let before = self.last_reported.unwrap_or_default();
        let under_pressure = |index: usize, was_under_pressure: bool| {
            let (_, span, limit) = LIMITS[index];
            stall_percent(&texts[index], span)
                .is_some_and(|share| share >= if was_under_pressure { limit / 2.0 } else { limit })
        };
        let least = if before.memory {
            2 * MEMORY_AVAILABLE_PERCENT_MIN
        } else {
            MEMORY_AVAILABLE_PERCENT_MIN
        };
        let now = NodePressure {
            cpu: under_pressure(0, before.cpu),
            memory: under_pressure(1, before.memory)
                || available_memory_percent(memory).is_some_and(|left| left < least),
            disk: under_pressure(2, before.disk),
            disk_space: *self.is_disk_full.borrow(),
        };
        (self.last_reported.replace(now) != Some(now)).then_some(now)
    }
}

/// Keeps `is_full` and `latest` up to date until the future is dropped. It runs apart from the session, because a busy disk must not
/// delay a heartbeat.
pub(crate) async fn watch_disks(data_root: PathBuf, is_full: watch::Sender<bool>, latest: watch::Sender<Vec<Disk>>) {
    loop {
        let root = data_root.clone();
        if let Ok(Ok(disks)) = spawn_blocking(move || disks_of(&root)).await {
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

/// Returns available memory as a percentage of the total. See proc_meminfo(5).
fn available_memory_percent(text: &str) -> Option<u64> {
    let amount = |name| {
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse::<u64>().ok())
    };
    (amount("MemAvailable:")? * 100).checked_div(amount("MemTotal:")?)
}

/// Returns the percentage of time that some task stalled, averaged over the window.
fn stall_percent(text: &str, span: &str) -> Option<f64> {
    let some = text.lines().find_map(|line| line.strip_prefix("some "))?;
    some.split(' ').find_map(|word| word.strip_prefix(span))?.parse().ok()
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
