//! Samples a container's cgroup repeatedly, at a cost that suits thousands of containers. It reads the cgroup's files
//! directly, without asking the keeper (the container supervisor).
//!
//! Opening and closing a cgroup file takes about four times as long as reading it, so files stay open between samples.
//! Each costs a descriptor and a page of kernel memory. An open file does not keep its cgroup from being removed.
//!
//! A *full* sample ([`CgroupMeter::read`]) has every counter. A *main* sample ([`CgroupMeter::read_main`]) needs fewer
//! descriptors: it skips some files, and closes others after each read.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use crate::cgroup::usage::{NANOS_PER_TICK, keyed, sum_over_devices};
use crate::cgroup::{CgroupLocation, Hierarchy};

/// One sample of a cgroup. Times are in nanoseconds and sizes in bytes. What the kernel does not track is zero.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CgroupUsage {
    pub cpu_total: u64,
    pub cpu_user: u64,
    pub cpu_kernel: u64,
    /// `None` without a CPU limit.
    pub throttling: Option<Throttling>,
    /// Including page cache.
    pub memory_usage: u64,
    pub memory_inactive_file: u64,
    pub memory_anonymous: u64,
    pub memory_cache: u64,
    pub oom_kills: u64,
    pub bytes_read: u64,
    pub bytes_written: u64,
    pub reads: u64,
    pub writes: u64,
    /// Processes and threads.
    pub pids: u64,
}

impl CgroupUsage {
    /// The memory usage without inactive page cache, as `docker stats` shows it.
    pub fn working_set(&self) -> u64 {
        self.memory_usage
            .checked_sub(self.memory_inactive_file)
            .unwrap_or(self.memory_usage)
    }
}

/// A CPU limit and its effect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Throttling {
    pub quota_us: u64,
    pub period_us: u64,
    /// Periods in which the cgroup ran.
    pub periods: u64,
    pub throttled_periods: u64,
    /// In nanoseconds.
    pub throttled_time: u64,
}

/// A file in procfs or a cgroup that is opened when it is first read, and then stays open.
#[derive(Debug, Default)]
pub struct KernelFile {
    path: PathBuf,
    file: Option<File>,
}

impl KernelFile {
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            file: None,
        }
    }

    /// Returns the current content, which is empty if the file does not exist. It usually takes one system call.
    ///
    /// # Errors
    /// Fails if the file cannot be read, for example because its cgroup was removed after it was opened.
    pub fn read<'a>(&mut self, buffer: &'a mut Vec<u8>) -> io::Result<&'a str> {
        let file = match &self.file {
            Some(file) => file,
            None => match File::open(&self.path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(""),
                opened => self.file.insert(opened?),
            },
        };
        let mut length = 0;
        loop {
            if buffer.len() < length + PAGE_BYTES {
                buffer.resize(length + PAGE_BYTES, 0);
            }
            let count = file.read_at(&mut buffer[length..], length as u64)?;
            length += count;
            // The kernel returns as many whole lines as fit into a page, so a much shorter result is the last.
            if count < PAGE_BYTES * 3 / 4 {
                break;
            }
        }
        // A container can give an interface a name that is not UTF-8.
        if !buffer[..length].is_ascii() {
            *buffer = String::from_utf8_lossy(&buffer[..length]).into_owned().into_bytes();
            length = buffer.len();
        }
        std::str::from_utf8(&buffer[..length]).map_err(io::Error::other)
    }

    /// Reads the file if it is wanted. Otherwise returns an empty text, as for a missing file, without opening it.
    fn read_if<'a>(&mut self, is_wanted: bool, buffer: &'a mut Vec<u8>) -> io::Result<&'a str> {
        if is_wanted { self.read(buffer) } else { Ok("") }
    }

    /// Reads a file, and closes it again unless `keep` is set or it was open before.
    fn read_and_keep_open_if<'a>(&mut self, keep: bool, buffer: &'a mut Vec<u8>) -> io::Result<&'a str> {
        let stays_open = keep || self.is_open();
        let text = self.read(buffer);
        if !stays_open {
            self.file = None;
        }
        text
    }

    pub fn is_open(&self) -> bool {
        self.file.is_some()
    }
}

/// The host's cgroup hierarchies.
#[derive(Debug)]
pub struct Cgroups(Hierarchy);

impl Cgroups {
    /// # Errors
    /// Fails if no hierarchy is mounted.
    pub fn of_host() -> io::Result<Self> {
        Hierarchy::of_host().map(Self)
    }

    /// Finds the cgroup of the container `id` through one of its processes, so its parent need not be known. Returns
    /// `None` if the process has exited.
    pub fn meter(&self, id: &str, pid: i32) -> Option<CgroupMeter> {
        let memberships = fs::read(format!("/proc/{pid}/cgroup")).ok()?;
        let memberships = String::from_utf8_lossy(&memberships);
        let path = container_path(&memberships, id)?;
        Some(CgroupMeter::new(&CgroupLocation::new(&self.0, path)))
    }
}

/// Returns the path of the cgroup named `id` in `/proc/PID/cgroup`. It may be an ancestor of the listed cgroup,
/// because a process such as systemd moves itself into a child cgroup.
fn container_path<'a>(memberships: &'a str, id: &str) -> Option<&'a str> {
    memberships.lines().find_map(|line| {
        // A line is `HIERARCHY:CONTROLLERS:PATH`.
        let path = line.splitn(3, ':').nth(2)?;
        let mut ancestors = std::path::Path::new(path).ancestors();
        ancestors
            .find(|ancestor| ancestor.file_name().is_some_and(|name| name == id))?
            .to_str()
    })
}

/// The files of one cgroup.
#[derive(Debug)]
pub struct CgroupMeter(Files);

/// In the order of [`V1_FILES`] and [`V2_FILES`].
#[derive(Debug)]
enum Files {
    V1(Box<[KernelFile; V1_FILES.len()]>),
    V2(Box<[KernelFile; V2_FILES.len()]>),
}

impl CgroupMeter {
    fn new(location: &CgroupLocation) -> Self {
        // A file's name begins with its controller. If the host lacks that, the file gets an empty path, and so reads
        // as missing.
        let file = |name: &str| {
            let directory = name
                .split_once('.')
                .and_then(|(controller, _)| location.directory(controller));
            directory
                .map(|directory| KernelFile::new(directory.join(name)))
                .unwrap_or_default()
        };
        Self(if location.v2 {
            Files::V2(V2_FILES.map(file).into())
        } else {
            Files::V1(V1_FILES.map(file).into())
        })
    }

    /// Takes a full sample. `buffer` is scratch space that can be shared by all meters.
    ///
    /// # Errors
    /// Fails if the cgroup has been removed.
    pub fn read(&mut self, buffer: &mut Vec<u8>) -> io::Result<CgroupUsage> {
        let is_full = true;
        self.read_files(is_full, buffer)
    }

    /// Like [`Self::read`], but keeps only four files open. It leaves `pids` and the CPU limit's quota and period
    /// zero, and on v1 also `reads`, `writes`, `cpu_user` and `cpu_kernel`.
    pub fn read_main(&mut self, buffer: &mut Vec<u8>) -> io::Result<CgroupUsage> {
        let is_full = false;
        self.read_files(is_full, buffer)
    }

    fn read_files(&mut self, is_full: bool, buffer: &mut Vec<u8>) -> io::Result<CgroupUsage> {
        match &mut self.0 {
            Files::V1(files) => read_v1(files, is_full, buffer),
            Files::V2(files) => read_v2(files, is_full, buffer),
        }
    }

    pub fn open_files(&self) -> usize {
        let files: &[KernelFile] = match &self.0 {
            Files::V1(files) => &files[..],
            Files::V2(files) => &files[..],
        };
        files.iter().filter(|file| file.is_open()).count()
    }
}

/// A main sample reports throttling without reading the CPU limit. These zeros stand in for its quota and period.
const UNREAD_CPU_LIMIT: (u64, u64) = (0, 0);

/// Takes a full or a main sample of a v1 cgroup.
fn read_v1(files: &mut [KernelFile; V1_FILES.len()], is_full: bool, buffer: &mut Vec<u8>) -> io::Result<CgroupUsage> {
    let [
        memory,
        memory_stat,
        oom,
        io_bytes,
        io_operations,
        pids,
        cpu_stat,
        quota,
        period,
        cpu_modes,
        cpu,
    ] = files;
    let io_counts = |text: &str| [" Read ", " Write "].map(|marker| sum_over_devices(text, marker).unwrap_or(0));
    let [bytes_read, bytes_written] = io_counts(io_bytes.read(buffer)?);
    let [reads, writes] = io_counts(io_operations.read_if(is_full, buffer)?);
    let [memory_cache, memory_anonymous, memory_inactive_file] = values(
        memory_stat.read(buffer)?,
        ["total_cache", "total_rss", "total_inactive_file"],
    );
    let [periods, throttled_periods, throttled_time] = values(
        cpu_stat.read_and_keep_open_if(is_full, buffer)?,
        ["nr_periods", "nr_throttled", "throttled_time"],
    );
    // Only a cgroup that has had a limit has periods.
    let limit = if periods == 0 {
        None
    } else if is_full {
        let quota_us = number(quota.read(buffer)?);
        let period_us = number(period.read(buffer)?);
        quota_us.zip(period_us)
    } else {
        Some(UNREAD_CPU_LIMIT)
    };
    let [cpu_user, cpu_kernel] =
        values(cpu_modes.read_if(is_full, buffer)?, ["user", "system"]).map(|ticks| ticks * NANOS_PER_TICK);
    Ok(CgroupUsage {
        cpu_user,
        cpu_kernel,
        throttling: limit.map(|(quota_us, period_us)| Throttling {
            quota_us,
            period_us,
            periods,
            throttled_periods,
            throttled_time,
        }),
        memory_usage: number(memory.read(buffer)?).unwrap_or(0),
        memory_inactive_file,
        memory_anonymous,
        memory_cache,
        oom_kills: keyed(oom.read_and_keep_open_if(is_full, buffer)?, "oom_kill").unwrap_or(0),
        bytes_read,
        bytes_written,
        reads,
        writes,
        pids: number(pids.read_if(is_full, buffer)?).unwrap_or(0),
        // Missing files read as zero. This file is required and is read last, so that a cgroup that was removed before
        // its other files were opened gives an error instead of a sample of zeros.
        cpu_total: number(cpu.read(buffer)?).ok_or(io::ErrorKind::NotFound)?,
    })
}

/// Takes a full or a main sample of a v2 cgroup.
fn read_v2(files: &mut [KernelFile; V2_FILES.len()], is_full: bool, buffer: &mut Vec<u8>) -> io::Result<CgroupUsage> {
    let [memory, memory_stat, memory_events, io_stat, pids, cpu_max, cpu_stat] = files;
    let io_stat = io_stat.read(buffer)?;
    let [bytes_read, bytes_written, reads, writes] =
        [" rbytes=", " wbytes=", " rios=", " wios="].map(|marker| sum_over_devices(io_stat, marker).unwrap_or(0));
    let [memory_anonymous, memory_cache, memory_inactive_file] =
        values(memory_stat.read(buffer)?, ["anon", "file", "inactive_file"]);
    let memory_usage = number(memory.read(buffer)?).unwrap_or(0);
    let oom_kills = keyed(memory_events.read_and_keep_open_if(is_full, buffer)?, "oom_kill").unwrap_or(0);
    let pids = number(pids.read_if(is_full, buffer)?).unwrap_or(0);
    let cpu_max = cpu_max.read_if(is_full, buffer)?.split_once(' ');
    let mut limit = cpu_max.and_then(|(quota, period)| number(quota).zip(number(period)));
    // This file is read last, to detect a removed cgroup as `read_v1` does. It exists even without the CPU controller.
    let cpu_stat = cpu_stat.read(buffer)?;
    let [user_us, kernel_us, periods, throttled_periods, throttled_us] = values(
        cpu_stat,
        [
            "user_usec",
            "system_usec",
            "nr_periods",
            "nr_throttled",
            "throttled_usec",
        ],
    );
    let total_us = keyed(cpu_stat, "usage_usec").ok_or(io::ErrorKind::NotFound)?;
    let throttled_time = throttled_us * NANOS_PER_MICRO;
    let has_had_limit = periods > 0;
    if !is_full && has_had_limit {
        limit = Some(UNREAD_CPU_LIMIT);
    }
    Ok(CgroupUsage {
        cpu_total: total_us * NANOS_PER_MICRO,
        cpu_user: user_us * NANOS_PER_MICRO,
        cpu_kernel: kernel_us * NANOS_PER_MICRO,
        throttling: limit.map(|(quota_us, period_us)| Throttling {
            quota_us,
            period_us,
            periods,
            throttled_periods,
            throttled_time,
        }),
        memory_usage,
        memory_inactive_file,
        memory_anonymous,
        memory_cache,
        oom_kills,
        bytes_read,
        bytes_written,
        reads,
        writes,
        pids,
    })
}

/// Like [`keyed`], for several keys in one pass. A missing key gives zero.
fn values<const N: usize>(text: &str, keys: [&str; N]) -> [u64; N] {
    let mut values = [0; N];
    for line in text.lines() {
        let is_key = |key: &&str| line.as_bytes().get(key.len()) == Some(&b' ') && line.starts_with(key);
        if let Some(index) = keys.iter().position(is_key) {
            values[index] = number(&line[keys[index].len()..]).unwrap_or(0);
        }
    }
    values
}

/// Returns `None` for `max` and -1, which mean no limit.
fn number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

const V1_FILES: [&str; 11] = [
    "memory.usage_in_bytes",
    "memory.stat",
    "memory.oom_control",
    "blkio.throttle.io_service_bytes_recursive",
    "blkio.throttle.io_serviced_recursive",
    "pids.current",
    "cpu.stat",
    "cpu.cfs_quota_us",
    "cpu.cfs_period_us",
    "cpuacct.stat",
    "cpuacct.usage",
];
const V2_FILES: [&str; 7] = [
    "memory.current",
    "memory.stat",
    "memory.events",
    "io.stat",
    "pids.current",
    "cpu.max",
    "cpu.stat",
];
const NANOS_PER_MICRO: u64 = 1000;
/// The smallest page size.
const PAGE_BYTES: usize = 4096;

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::cgroup::Controllers;

    const EXPECTED: CgroupUsage = CgroupUsage {
        cpu_total: 31_000_000,
        cpu_user: 20_000_000,
        cpu_kernel: 10_000_000,
        throttling: Some(Throttling {
            quota_us: 50_000,
            period_us: 100_000,
            periods: 9,
            throttled_periods: 4,
            throttled_time: 7000,
        }),
        memory_usage: 1000,
        memory_inactive_file: 100,
        memory_anonymous: 600,
        memory_cache: 300,
        oom_kills: 2,
        bytes_read: 6,
        bytes_written: 7,
        reads: 3,
        writes: 1,
        pids: 5,
    };

    /// Returns a meter for a cgroup whose controllers are all in `directory`.
    fn meter(directory: &Path, v2: bool, files: &[(&str, &str)]) -> CgroupMeter {
        files
            .iter()
            .for_each(|(name, text)| fs::write(directory.join(name), text).unwrap());
        let mount = directory.to_owned();
        let names = ["blkio", "cpu", "cpuacct", "memory", "pids"]
            .map(str::to_owned)
            .to_vec();
        let host = match v2 {
            true => Hierarchy::V2 {
                mount,
                controllers: names.into_iter().collect(),
            },
            false => Hierarchy::V1(vec![Controllers { mount, names }]),
        };
        CgroupMeter::new(&CgroupLocation::new(&host, "/"))
    }

    fn check_main_counters(meter: &mut CgroupMeter) {
        let main = |usage: CgroupUsage| {
            let throttling = usage.throttling.map(|it| (it.periods, it.throttled_periods));
            (
                [
                    usage.cpu_total,
                    usage.working_set(),
                    usage.oom_kills,
                    usage.bytes_read,
                    usage.bytes_written,
                ],
                throttling,
            )
        };
        assert_eq!(main(meter.read_main(&mut Vec::new()).unwrap()), main(EXPECTED));
        assert_eq!(meter.open_files(), 4);
    }

    #[test]
    fn reads_cgroup_v1() {
        let (directory, mut buffer) = (tempfile::tempdir().unwrap(), Vec::new());
        let files = [
            ("memory.usage_in_bytes", "1000\n"),
            (
                "memory.stat",
                "cache 1\nrss 1\ntotal_cache 300\ntotal_rss 600\ntotal_rss_huge 1\ntotal_inactive_file 100\n",
            ),
            ("memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n"),
            (
                "blkio.throttle.io_service_bytes_recursive",
                "8:0 Read 5\n8:0 Write 7\n8:16 Read 1\nTotal 13\n",
            ),
            (
                "blkio.throttle.io_serviced_recursive",
                "8:0 Read 3\n8:0 Write 1\nTotal 4\n",
            ),
            ("pids.current", "5\n"),
            ("cpu.stat", "nr_periods 9\nnr_throttled 4\nthrottled_time 7000\n"),
            ("cpu.cfs_quota_us", "50000\n"),
            ("cpu.cfs_period_us", "100000\n"),
            ("cpuacct.stat", "user 2\nsystem 1\n"),
            ("cpuacct.usage", "31000000\n"),
        ];
        let mut meter = meter(directory.path(), false, &files);
        check_main_counters(&mut meter);
        assert_eq!(meter.read(&mut buffer).unwrap(), EXPECTED);
        assert_eq!((meter.open_files(), EXPECTED.working_set()), (11, 900));
        fs::write(directory.path().join("cpu.cfs_quota_us"), "-1\n").unwrap();
        assert_eq!(
            meter.read(&mut buffer).unwrap(),
            CgroupUsage {
                throttling: None,
                ..EXPECTED
            }
        );
    }

    #[test]
    fn reads_cgroup_v2() {
        let (directory, mut buffer) = (tempfile::tempdir().unwrap(), Vec::new());
        let cpu =
            "usage_usec 31000\nuser_usec 20000\nsystem_usec 10000\nnr_periods 9\nnr_throttled 4\nthrottled_usec 7\n";
        let files = [
            ("memory.current", "1000\n"),
            (
                "memory.stat",
                "anon 600\nfile 300\nfile_mapped 1\nanon_thp 1\ninactive_anon 1\ninactive_file 100\n",
            ),
            (
                "memory.events",
                "low 0\nhigh 0\nmax 9\noom 3\noom_kill 2\noom_group_kill 0\n",
            ),
            (
                "io.stat",
                "8:0 rbytes=5 wbytes=7 rios=2 wios=1 dbytes=9 dios=9\n8:16 rbytes=1 wbytes=0 rios=1 wios=0\n",
            ),
            ("pids.current", "5\n"),
            ("cpu.max", "50000 100000\n"),
            ("cpu.stat", cpu),
        ];
        let mut meter = meter(directory.path(), true, &files);
        check_main_counters(&mut meter);
        assert_eq!(meter.read(&mut buffer).unwrap(), EXPECTED);
        fs::write(directory.path().join("cpu.max"), "max 100000\n").unwrap();
        assert_eq!(
            meter.read(&mut buffer).unwrap(),
            CgroupUsage {
                throttling: None,
                ..EXPECTED
            }
        );
    }

    #[test]
    fn a_missing_controller_gives_zeros_and_a_missing_cgroup_an_error() {
        let directory = tempfile::tempdir().unwrap();
        for v2 in [false, true] {
            meter(directory.path(), v2, &[]).read(&mut Vec::new()).unwrap_err();
        }
        let usage = meter(directory.path(), true, &[("cpu.stat", "usage_usec 1\n")]).read(&mut Vec::new());
        assert_eq!(
            usage.unwrap(),
            CgroupUsage {
                cpu_total: 1000,
                ..CgroupUsage::default()
            }
        );
    }

    #[test]
    fn the_container_is_found_under_any_parent_and_above_its_process() {
        for (memberships, path) in [
            ("0::/shoal/abc\n", Some("/shoal/abc")),
            ("0::/my.slice/a:b/abc/init.scope\n", Some("/my.slice/a:b/abc")),
            ("0::/\n4:memory:/abc\n", Some("/abc")),
            ("0::/shoal/abcd\n4:memory:/\n", None),
        ] {
            assert_eq!(container_path(memberships, "abc"), path, "{memberships}");
        }
    }

    #[test]
    fn a_file_is_read_whole_and_need_not_be_utf8() {
        let (directory, mut buffer) = (tempfile::tempdir().unwrap(), Vec::new());
        let (path, long) = (directory.path().join("file"), "line\n".repeat(3000));
        let mut file = KernelFile::new(&path);
        fs::write(&path, &long).unwrap();
        assert_eq!(file.read(&mut buffer).unwrap(), long);
        fs::write(&path, b"a\xff\n").unwrap();
        assert_eq!(file.read(&mut buffer).unwrap(), "a\u{fffd}\n");
    }
}
