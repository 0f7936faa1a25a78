//! Finds the disks that are low on space, or that will soon be full if they go on filling at their present rate.
//!
//! A disk's trend is its available bytes at regular intervals, oldest first.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use shoal_fs::disk::space::Disk;
use shoal_proto::model::FillingDisk;

use crate::limits::{
    DISK_MARGIN, DISK_PERCENT_DRIFT, FILLING_DISK_FREE_SHARE, FILLING_DISK_HOURS, LOW_DISK_FREE_BYTES,
    LOW_DISK_FREE_SHARE, SAMPLE_SECONDS, SAMPLES_PER_TREND_POINT, TREND_POINTS,
};

#[derive(Debug, Default)]
pub(super) struct DiskTrends {
    samples_seen: u64,
    by_path: BTreeMap<String, VecDeque<u64>>,
}

impl DiskTrends {
    /// Takes a sample of each disk, and returns the disks to report. `reported` is the result of the previous call.
    pub(super) fn observe(&mut self, disks: &[Disk], reported: &[FillingDisk]) -> Vec<FillingDisk> {
        let is_point_due = self.samples_seen.is_multiple_of(SAMPLES_PER_TREND_POINT);
        self.samples_seen += 1;

        // The trends of disks that have disappeared are not put back.
        let mut earlier_trends = take(&mut self.by_path);
        let mut filling = Vec::new();
        for disk in disks {
            let path = disk.path.display().to_string();
            let mut trend = earlier_trends.remove(&path).unwrap_or_default();
            if is_point_due {
                trend.push_back(disk.available_bytes);
            }
            if trend.len() > *TREND_POINTS.end() {
                trend.pop_front();
            }
            let previous = reported.iter().find(|entry| entry.path == path);
            if let Some(entry) = report_entry(disk, &trend, previous) {
                filling.push(entry);
            }
            self.by_path.insert(path, trend);
        }
        filling
    }
}

/// Returns the disk's entry for the report, or `None` if it has enough space and inodes. `previous` is its entry in the last
/// report.
fn report_entry(disk: &Disk, trend: &VecDeque<u64>, previous: Option<&FillingDisk>) -> Option<FillingDisk> {
    // A disk that is already reported gets wider thresholds, so that it does not flap in and out of the report.
    let margin = if previous.is_some() { DISK_MARGIN } else { 1.0 };
    let free = disk.available_bytes as f64;
    let size = disk.bytes as f64;
    if free >= size * FILLING_DISK_FREE_SHARE * margin && !disk.lacks_inodes() {
        return None;
    }

    let hours_left = if TREND_POINTS.contains(&trend.len()) {
        hours_until_full(free, trend)
    } else {
        // The trend is too short after a restart, so the previous daemon's estimate stays.
        previous.and_then(|previous| previous.hours_left)
    };
    let is_soon = |hours: Option<u32>| hours.is_some_and(|hours| f64::from(hours) < FILLING_DISK_HOURS * margin);
    let is_full_soon = is_soon(hours_left);
    let is_low = free < (size * LOW_DISK_FREE_SHARE).min(LOW_DISK_FREE_BYTES) * margin;
    if !is_full_soon && !is_low && !disk.lacks_inodes() {
        return None;
    }

    // Every change of the report is sent to the leader, so a small change keeps the previous entry.
    let used_percent = (100.0 - 100.0 * free / size).round() as u8;
    if let Some(previous) = previous
        && previous.used_percent.abs_diff(used_percent) < DISK_PERCENT_DRIFT
        && is_soon(previous.hours_left) == is_full_soon
    {
        return Some(previous.clone());
    }
    Some(FillingDisk {
        path: disk.path.display().to_string(),
        used_percent,
        hours_left,
    })
}

/// Returns `None` if the usage is not growing.
fn hours_until_full(free_bytes: f64, trend: &VecDeque<u64>) -> Option<u32> {
    let growth = growth_per_hour(trend);
    if growth > 0.0 {
        Some((free_bytes / growth) as u32)
    } else {
        None
    }
}

/// Returns how many more bytes are used each hour. Fits a line by least squares, like Prometheus's `predict_linear`.
fn growth_per_hour(trend: &VecDeque<u64>) -> f64 {
    let middle = (trend.len() - 1) as f64 / 2.0;
    let mut covariance = 0.0;
    let mut variance = 0.0;
    for (index, available) in trend.iter().enumerate() {
        let offset = index as f64 - middle;
        covariance += offset * (trend[0] as f64 - *available as f64);
        variance += offset * offset;
    }
    let bytes_per_point = covariance / variance;
    let seconds_per_point = (SAMPLE_SECONDS * SAMPLES_PER_TREND_POINT) as f64;
    bytes_per_point * 3600.0 / seconds_per_point
}
