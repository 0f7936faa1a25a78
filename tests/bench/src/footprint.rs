//! Reads the memory and CPU usage of processes from /proc.

use std::fs;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;
use shoal_cluster_tests::{Engine, Swarm, wait_for};

use crate::measurement::{WAIT_TIMEOUT, pause};

/// Returns the proportional set size of a process in KiB, or zero if it has exited.
pub(crate) fn proportional_kib(pid: &str) -> u64 {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
    field(&text, "Pss:")
}

/// Returns the resident set size of a process in KiB, or zero if it has exited.
pub(crate) fn resident_kib(pid: &str) -> u64 {
    field(
        &fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default(),
        "VmRSS:",
    )
}

/// Returns the anonymous and the file-backed part of a process's resident set in KiB. Shared memory counts as anonymous,
/// because the kernel cannot drop it.
pub(crate) fn resident_parts_kib(pid: &str) -> (u64, u64) {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    (
        field(&status, "RssAnon:") + field(&status, "RssShmem:"),
        field(&status, "RssFile:"),
    )
}

/// Returns the highest resident set size of a process in KiB, since it started or since `clear_refs` reset the value.
pub(crate) fn peak_resident_kib(pid: &str) -> u64 {
    field(
        &fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default(),
        "VmHWM:",
    )
}

/// Returns the PIDs of processes whose command line contains all of `words`. Callers identify an engine's processes by
/// its directory.
pub(crate) fn processes_with(words: &[&str]) -> Vec<String> {
    let Ok(entries) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    entries
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| name.bytes().all(|byte| byte.is_ascii_digit()))
        .filter(|pid| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let line = String::from_utf8_lossy(&line).replace('\0', " ");
            words.iter().all(|word| line.contains(word))
        })
        .collect()
}

fn field(text: &str, name: &str) -> u64 {
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .unwrap_or_default();
    line.split_whitespace()
        .next()
        .and_then(|number| number.parse().ok())
        .unwrap_or(0)
}

/// Returns the user and system CPU time of a process, without its children's.
pub(crate) fn cpu_seconds(pid: &str) -> f64 {
    let clock = pid
        .parse()
        .ok()
        .and_then(|pid| ClockId::pid_cpu_clock_id(Pid::from_raw(pid)).ok());
    clock
        .and_then(|clock| clock_gettime(clock).ok())
        .map_or(0.0, |time| Duration::from(time).as_secs_f64())
}

/// Returns the CPU time of this process's children that have exited, in milliseconds.
pub(crate) fn children_cpu_ms() -> f64 {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN);
    usage.map_or(f64::NAN, |usage| {
        (usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1000.0
    })
}

/// Returns the PIDs of the engine's processes on all hosts, excluding the containers' own processes.
pub(crate) fn engine_processes(engine: Engine, swarm: &Swarm) -> Vec<String> {
    let directory = swarm.directory().display().to_string();
    let programs: &[&str] = match engine {
        Engine::Docker => &["dockerd", "containerd", "docker-proxy"],
        Engine::Shoal => &["shoald", "shoal-runtime"],
    };
    let mut pids: Vec<String> = programs
        .iter()
        .flat_map(|program| processes_with(&[program, &directory]))
        .collect();
    pids.sort_unstable();
    pids.dedup();
    pids
}

pub(crate) fn mib(kib: u64) -> f64 {
    // These sizes are small enough for an f64 to represent exactly.
    f64::from(u32::try_from(kib).unwrap_or(u32::MAX)) / 1024.0
}

/// Waits until the daemon and the keeper are idle for half a second, and returns their CPU time so far.
pub(crate) fn settle(swarm: &Swarm) -> f64 {
    let pids = engine_processes(Engine::Shoal, swarm);
    let total = || pids.iter().map(|pid| cpu_seconds(pid)).sum::<f64>();
    wait_for("the daemon is idle", WAIT_TIMEOUT, || {
        let before = total();
        pause(Duration::from_millis(500));
        let after = total();
        if after - before < 0.025 {
            Ok(after)
        } else {
            Err(format!("used {:.2} s", after - before))
        }
    })
}
