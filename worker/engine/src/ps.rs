//! Lists a container's processes from `/proc`; see proc_pid_stat(5).

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use rustix::param::page_size;
use shoal_proto::model::Timestamp;

use crate::ContainerError;
use crate::host_usage::NANOS_PER_TICK;

/// A process in a container. IDs are those of the host's namespaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Process {
    pub pid: u32,
    /// The parent's PID.
    pub parent: u32,
    /// The UID.
    pub user: u32,
    /// `R`, `S`, `D`, `Z`, `T` and so on.
    pub state: char,
    /// The number of the controlling pseudo-terminal.
    pub terminal: Option<u32>,
    /// User plus system time.
    pub cpu_time: Duration,
    pub started_at: Timestamp,
    pub threads: u32,
    /// In bytes.
    pub virtual_memory: u64,
    /// In bytes.
    pub resident_memory: u64,
    /// The executable's name, truncated to 15 bytes.
    pub name: String,
    /// The command line, or the name in brackets if the command line is empty.
    pub command: String,
}

/// Lists the processes in the cgroup of the container whose main process is `pid`, ordered by PID. Blocks.
pub(crate) fn list_processes(id: &str, pid: i32) -> Result<Vec<Process>, ContainerError> {
    let failed = |error| ContainerError::file("read", PROC, error);
    let cgroup = cgroup_of(&Path::new(PROC).join(pid.to_string()), id);
    let cgroup = cgroup.ok_or_else(|| ContainerError::NotRunning(id.to_owned()))?;
    let booted = booted_at(&fs::read_to_string(Path::new(PROC).join("stat")).map_err(failed)?);
    let entries = fs::read_dir(PROC).map_err(failed)?;
    let pids = entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let mut processes: Vec<Process> = pids
        .filter_map(|pid| read_if_in_cgroup(pid, &cgroup, id, booted))
        .collect();
    processes.sort_by_key(|process| process.pid);
    Ok(processes)
}

/// The path of the container's cgroup, if the process is in it or below it.
fn cgroup_of(process: &Path, container: &str) -> Option<String> {
    let cgroups = fs::read_to_string(process.join("cgroup")).ok()?;
    cgroups.lines().find_map(|line| {
        let path = line.splitn(3, ':').nth(2)?;
        let end = path.find(container)? + container.len();
        Some(path[..end].to_owned())
    })
}

/// Reads a process if it is in the container's cgroup or below it, and has not exited in the meantime.
fn read_if_in_cgroup(pid: u32, cgroup: &str, container: &str, booted: Timestamp) -> Option<Process> {
    let dir = Path::new(PROC).join(pid.to_string());
    let read = |name: &str| fs::read_to_string(dir.join(name)).ok();
    if cgroup_of(&dir, container)? != cgroup {
        return None;
    }
    let user = fs::metadata(&dir).ok()?.uid();
    let cmdline = fs::read(dir.join("cmdline")).ok()?;
    parse(pid, user, &read("stat")?, &String::from_utf8_lossy(&cmdline), booted)
}

fn parse(pid: u32, user: u32, stat: &str, cmdline: &str, booted: Timestamp) -> Option<Process> {
    // The name is in parentheses and may contain any character, so the last ')' ends it.
    let (head, tail) = stat.rsplit_once(')')?;
    let (_, name) = head.split_once('(')?;
    // Fields are numbered as in proc_pid_stat(5). The name is field 2, so `tail` begins with field 3.
    let fields: Vec<&str> = tail.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3).copied();
    let ticks = |number| {
        let count: u64 = number_in(field(number))?;
        Some(Duration::from_nanos(count.saturating_mul(NANOS_PER_TICK)))
    };
    let user_time = ticks(14)?;
    let system_time = ticks(15)?;
    let started_after_boot = i64::try_from(ticks(22)?.as_nanos()).ok()?;
    let resident_pages: u64 = number_in(field(24))?;
    let command = cmdline.trim_end_matches('\0').replace('\0', " ");
    Some(Process {
        pid,
        parent: number_in(field(4))?,
        user,
        state: field(3)?.chars().next()?,
        terminal: pseudo_terminal(number_in(field(7))?),
        cpu_time: user_time.checked_add(system_time)?,
        started_at: Timestamp(booted.0.checked_add(started_after_boot)?),
        threads: number_in(field(20))?,
        virtual_memory: number_in(field(23))?,
        resident_memory: resident_pages.checked_mul(page_size() as u64)?,
        command: if command.is_empty() {
            format!("[{name}]")
        } else {
            command
        },
        name: name.to_owned(),
    })
}

/// Returns the number of a pseudo-terminal from its device number, or `None` for any other device.
fn pseudo_terminal(device: u32) -> Option<u32> {
    let major = (device >> 8) & 0xfff;
    let minor = device & 0xff;
    PSEUDO_TERMINALS.contains(&major).then_some(minor)
}

fn number_in<T: FromStr>(field: Option<&str>) -> Option<T> {
    field?.parse().ok()
}

/// Parses the boot time from `/proc/stat`.
fn booted_at(text: &str) -> Timestamp {
    let seconds = text
        .lines()
        .find_map(|line| line.strip_prefix("btime ")?.trim().parse::<i64>().ok());
    Timestamp(seconds.unwrap_or_default() * 1_000_000_000)
}

const PROC: &str = "/proc";

/// The major device numbers of pseudo-terminals.
const PSEUDO_TERMINALS: std::ops::RangeInclusive<u32> = 136..=143;

#[cfg(test)]
mod tests {
    use super::*;

    const STAT: &str = "42 (a) b (c) S 7 42 42 34817 42 4194304 100 0 0 0 150 50 0 0 20 0 3 0 1000 8192 2 99";

    #[test]
    fn process_names_may_contain_parentheses() {
        let process = parse(42, 1000, STAT, "sleep\x0010\0", Timestamp(5_000_000_000)).unwrap();
        let expected = Process {
            pid: 42,
            parent: 7,
            user: 1000,
            state: 'S',
            terminal: Some(1),
            cpu_time: Duration::from_secs(2),
            started_at: Timestamp(15_000_000_000),
            threads: 3,
            virtual_memory: 8192,
            resident_memory: 8192,
            name: "a) b (c".to_owned(),
            command: "sleep 10".to_owned(),
        };
        assert_eq!(process, expected);
        assert_eq!(parse(42, 0, STAT, "", Timestamp(0)).unwrap().command, "[a) b (c]");
    }

    proptest::proptest! {
        #[test]
        fn parsing_never_panics(text in "\\PC{0,40}", cut in 0..STAT.len()) {
            let _ = parse(1, 0, &text, "", Timestamp(0));
            let _ = parse(1, 0, &STAT[..cut], "", Timestamp(0));
        }
    }
}
