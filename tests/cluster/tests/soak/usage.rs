//! Samples each host's resource usage, and defines how much each resource may grow.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use shoal_cluster_tests::{Host, Swarm};

use crate::series::{Rule, Series};
use crate::workload::RESTARTED;

/// The compared periods are 120 rounds apart, which include 30 restarts and 15 backups. These rules are below one leaked
/// descriptor, thread, mount or file for each of those.
const DESCRIPTORS: Rule = Rule::Level { rise_max: 4 };
const THREADS: Rule = Rule::Level { rise_max: 3 };
const KERNEL_OBJECTS: Rule = Rule::Level { rise_max: 1 };
const FILES: Rule = Rule::Level { rise_max: 10 };
/// Logs rotate at 64 KiB.
const DISK_KIB: Rule = Rule::Level { rise_max: 256 };

/// Anonymous memory, in KiB. A daemon's allowance includes the records of releases, of which it keeps 2,000.
const DAEMON_KIB: Rule = Rule::Level { rise_max: 2048 };
const PROXY_KIB: Rule = Rule::Level { rise_max: 512 };
const KEEPER_KIB: Rule = Rule::Level { rise_max: 128 };

/// The directories that no setting makes small enough, with their bounds in MiB from docs/reference/limits.md.
const BOUNDED: [(&str, u64); 4] = [
    // Two segments of 8 MiB, and the snapshots of this small swarm.
    ("data/swarm/raft", 18),
    // The administrators' entries, and the copies from other managers.
    ("data/audit", 64),
    ("data/swarm/events", 40),
    // 0.4 MB for each service and route, and for the node.
    ("data/history", 3),
];

#[derive(Debug, Default)]
pub(crate) struct Usage {
    series: BTreeMap<String, Series>,
    samples: usize,
    /// The first PID of each process that must not restart.
    pids: BTreeMap<String, String>,
}

impl Usage {
    pub(crate) fn sample(&mut self, swarm: &Swarm) {
        for (index, host) in swarm.hosts.iter().enumerate() {
            let name = format!("host{}", host.number);
            let daemon = host.pid().unwrap().to_string();
            for (program, pids, memory) in [
                ("daemon", vec![daemon.clone()], DAEMON_KIB),
                ("keeper", keepers(host), KEEPER_KIB),
                ("proxy", host.proxies(), PROXY_KIB),
            ] {
                let process = format!("{name} {program}");
                assert_eq!(pids.len(), 1, "the processes of {process}");
                let first = self.pids.entry(process.clone()).or_insert_with(|| pids[0].clone());
                assert!(
                    *first == pids[0] || (index == RESTARTED && program == "daemon"),
                    "{process} was restarted"
                );
                self.sample_process(&process, &pids[0], memory);
            }
            let directory = host.data_root().with_file_name("");
            let mounts = fs::read_to_string(format!("/proc/{daemon}/mountinfo")).unwrap();
            let mounts = mounts
                .lines()
                .filter(|line| line.contains(directory.to_str().unwrap()))
                .count();
            self.add(format!("{name} mounts"), KERNEL_OBJECTS, mounts as u64);
            let links = fs::read_to_string(format!("/proc/{daemon}/net/dev"))
                .unwrap()
                .matches(':')
                .count();
            self.add(format!("{name} network interfaces"), KERNEL_OBJECTS, links as u64);
            self.add(format!("{name} cgroups"), KERNEL_OBJECTS, cgroups(swarm, host));
            self.sample_disk(&name, &directory);
        }
        self.samples += 1;
        // A directory that has disappeared uses nothing.
        self.series
            .values_mut()
            .for_each(|series| series.samples.resize(self.samples, 0));
    }

    fn sample_process(&mut self, process: &str, pid: &str, memory: Rule) {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let field = |name: &str| -> u64 {
            let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
            line.split_whitespace().next().unwrap().parse().unwrap()
        };
        // Pages of the program's file depend on the machine's page cache, and cannot exceed its size.
        self.add(
            format!("{process} memory, KiB"),
            memory,
            field("RssAnon:") + field("RssShmem:") + field("VmSwap:"),
        );
        self.add(format!("{process} threads"), THREADS, field("Threads:"));
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
        self.add(format!("{process} descriptors"), DESCRIPTORS, descriptors as u64);
    }

    /// Gives each entry of the data root and the exec root its own series, so that a large one hides no small one.
    fn sample_disk(&mut self, host: &str, directory: &Path) {
        let device = directory.metadata().unwrap().dev();
        let mut pending = Vec::new();
        for root in ["data", "exec"] {
            pending.extend(entries(&directory.join(root)));
            self.add(
                format!("{host} {root}, entries"),
                FILES,
                entries(&directory.join(root)).count() as u64,
            );
        }
        // The blocks of 512 bytes and the files of each part.
        let mut parts: BTreeMap<PathBuf, (u64, u64)> = BTreeMap::new();
        while let Some(path) = pending.pop() {
            // The daemon may have removed it meanwhile.
            let Ok(metadata) = path.symlink_metadata() else {
                continue;
            };
            if metadata.dev() != device {
                continue;
            }
            if metadata.is_dir() {
                pending.extend(entries(&path));
                // restic keeps up to 256 directories for each kind of cached file, even if they are empty.
                if path.iter().any(|name| name == "restic-cache") {
                    continue;
                }
            }
            let relative = path.strip_prefix(directory).unwrap();
            let bounded = BOUNDED.iter().find(|(prefix, _)| relative.starts_with(prefix));
            let part = match bounded {
                Some((prefix, _)) => PathBuf::from(prefix),
                None => relative.iter().take(2).collect(),
            };
            let (blocks, files) = parts.entry(part).or_default();
            *blocks += metadata.blocks();
            *files += 1;
        }
        for (part, (blocks, files)) in parts {
            let bounded = BOUNDED.iter().find(|(prefix, _)| part == Path::new(prefix));
            let rule = bounded.map_or(DISK_KIB, |(_, mib)| Rule::Bounded { max: mib << 10 });
            self.add(format!("{host} {}, KiB", part.display()), rule, blocks / 2);
            self.add(format!("{host} {}, files", part.display()), FILES, files);
        }
    }

    fn add(&mut self, name: String, rule: Rule, value: u64) {
        let series = self.series.entry(name).or_insert_with(|| Series {
            rule,
            samples: vec![0; self.samples],
        });
        series.samples.push(value);
    }

    pub(crate) fn violations(&self) -> Vec<String> {
        let violation = |(name, series): (&String, &Series)| {
            series
                .check()
                .err()
                .map(|error| format!("{name} {error}: {:?}", series.samples))
        };
        self.series.iter().filter_map(violation).collect()
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            out,
            "| resource | median of each sixth of the run | rule |\n|---|---|---|"
        )?;
        let mut constant = 0;
        for (name, series) in &self.series {
            if series.samples.iter().all(|sample| *sample == series.samples[0]) {
                constant += 1;
            } else {
                writeln!(
                    out,
                    "| {name} | {:?} | {:?} |",
                    series.medians().unwrap_or_default(),
                    series.rule
                )?;
            }
        }
        writeln!(out, "\n{constant} more never changed")
    }
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

/// Leaves out the keeper's children, which have its command line until they execute their own.
fn keepers(host: &Host) -> Vec<String> {
    let exec_root = host.exec_root().display().to_string();
    let is_keeper = |process: &Path| {
        let line = fs::read_to_string(process.join("cmdline")).unwrap_or_default();
        line.contains("\0keep\0") && line.contains(&exec_root)
    };
    let is_child = |process: &Path| {
        let status = fs::read_to_string(process.join("status")).unwrap_or_default();
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:\t"));
        parent.is_none_or(|parent| is_keeper(&Path::new("/proc").join(parent)))
    };
    let found = entries(Path::new("/proc")).filter(|process| is_keeper(process) && !is_child(process));
    found
        .map(|process| process.file_name().unwrap().display().to_string())
        .collect()
}

/// Counts the host's cgroups in the memory hierarchy of cgroup v1, or in that of v2.
fn cgroups(swarm: &Swarm, host: &Host) -> u64 {
    fn count(cgroup: &Path) -> u64 {
        1 + entries(cgroup)
            .filter(|path| path.is_dir())
            .map(|path| count(&path))
            .sum::<u64>()
    }
    let namespace = swarm.lan.namespace(host.number);
    let candidates = ["/sys/fs/cgroup/memory", "/sys/fs/cgroup"];
    let candidates = candidates.map(|root| Path::new(root).join(namespace.file_name().unwrap()));
    count(candidates.iter().find(|path| path.exists()).unwrap())
}
