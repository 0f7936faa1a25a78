//! Removes the processes, mounts and cgroups that a test host leaves behind.

use std::fs;
use std::path::Path;

use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Kills the keeper (the container supervisor) whose command line contains `directory`, and the containers whose root
/// file system is under it.
pub(crate) fn kill_processes_of(directory: &str) {
    for _ in 0..3 {
        let found = processes_of(directory);
        if found.is_empty() {
            return;
        }
        for pid in found {
            if let Err(error) = kill(pid, Signal::SIGKILL) {
                eprintln!("failed to kill process {pid}: {error}");
            }
        }
        std::thread::park_timeout(std::time::Duration::from_millis(50));
    }
}

/// Removes a cgroup and its descendants from every hierarchy, retrying while their processes exit.
pub(crate) fn remove_cgroups(name: &str) {
    let roots = fs::read_dir("/sys/fs/cgroup").map(|entries| entries.flatten().map(|entry| entry.path()).collect());
    let mut roots: Vec<_> = roots.unwrap_or_default();
    roots.push("/sys/fs/cgroup".into());
    for path in roots.iter().map(|root| root.join(name)) {
        for _ in 0..50 {
            remove_tree(&path);
            if !path.exists() {
                break;
            }
            std::thread::park_timeout(std::time::Duration::from_millis(20));
        }
        if path.exists() {
            eprintln!("failed to remove cgroup {}", path.display());
        }
    }
}

/// Removes cgroups depth first. One that still contains an exiting process remains, and the caller retries.
fn remove_tree(path: &Path) {
    // On cgroup v1, a paused container survives SIGKILL until it is thawed.
    let freezer = path.join("freezer.state");
    if freezer.exists() {
        drop(fs::write(freezer, "THAWED"));
    }
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_tree(&entry.path());
        }
    }
    drop(fs::remove_dir(path));
}

/// Unmounts everything under `directory`, deepest first.
pub(crate) fn unmount_below(directory: &str) {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mut points: Vec<&str> = table
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .filter(|point| point.starts_with(directory))
        .collect();
    points.sort_unstable_by_key(|point| std::cmp::Reverse(point.len()));
    for point in points {
        if let Err(error) = umount2(Path::new(point), MntFlags::MNT_DETACH) {
            eprintln!("failed to unmount {point}: {error}");
        }
    }
}

fn processes_of(directory: &str) -> Vec<Pid> {
    let Ok(entries) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    let own = std::process::id().to_string();
    entries
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| *name != own && name.bytes().all(|byte| byte.is_ascii_digit()))
        .filter(|name| belongs_to_host(name, directory))
        .filter_map(|name| name.parse().ok().map(Pid::from_raw))
        .collect()
}

fn belongs_to_host(pid: &str, directory: &str) -> bool {
    let command_line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let names_directory = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains(directory);
    let keeper = names_directory(&command_line) && String::from_utf8_lossy(&command_line).contains("shoal-runtime");
    let mounts = fs::read(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
    let root_line = String::from_utf8_lossy(&mounts)
        .lines()
        .any(|line| line.split(' ').nth(4) == Some("/") && line.contains(directory));
    keeper || root_line
}
