//! The OCI runtime benchmark: `run` of `/bin/true`, taking turns with Debian's crun and runc, and a check that many
//! runs leave nothing behind.

use std::collections::BTreeSet;
use std::fs;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl::set_child_subreaper;
use serde_json::{Value, json};
use shoal_cluster_tests::{binary, run_ok};

use crate::data_path::RunLength;
use crate::footprint::children_cpu_ms;
use crate::interrupt;

/// The command-line name of this benchmark.
pub(crate) const NAME: &str = "oci-runtime";

/// Runs the benchmark and prints the results.
pub(crate) fn measure(length: RunLength) {
    interrupt::watch();
    let (rounds, leak_runs) = if matches!(length, RunLength::Short) {
        (31, 500)
    } else {
        (501, 10_000)
    };
    let measuring = std::thread::spawn(move || {
        hide_unified_hierarchy();
        let directory = tempfile::Builder::new()
            .prefix("shoal-oci-")
            .tempdir()
            .expect("failed to create a directory");
        // All runtimes keep their state in a tmpfs, as they do on a host.
        mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::empty(), None::<&str>).expect("failed to mount /run");
        create_bundle(directory.path());
        compare(directory.path(), rounds);
        check_leaks(directory.path(), leak_runs);
    });
    measuring.join().expect("the benchmark failed");
}

/// crun refuses a host that mounts both cgroup versions, so this thread gets a mount namespace without the second.
fn hide_unified_hierarchy() {
    unshare(CloneFlags::CLONE_NEWNS).expect("failed to create a mount namespace");
    mount(
        None::<&str>,
        "/",
        None::<&str>,
        MsFlags::MS_REC | MsFlags::MS_PRIVATE,
        None::<&str>,
    )
    .expect("failed to make the mounts private");
    if Path::new("/sys/fs/cgroup/unified/cgroup.procs").exists() {
        umount2("/sys/fs/cgroup/unified", MntFlags::MNT_DETACH).expect("failed to unmount cgroup v2");
    }
}

/// Creates a bundle with runc's default configuration.
pub(crate) fn create_bundle(bundle: &Path) {
    fs::create_dir_all(bundle.join("rootfs/bin")).expect("failed to create a directory");
    fs::copy("/bin/busybox", bundle.join("rootfs/bin/true")).expect("failed to copy busybox");
    run_ok(RUNC, &["spec", "--bundle", &bundle.to_string_lossy()]);
    let path = bundle.join("config.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&path).expect("no config.json")).expect("invalid JSON");
    config["process"]["args"] = json!(["/bin/true"]);
    config["process"]["terminal"] = json!(false);
    config["linux"]["cgroupsPath"] = json!(format!("/{}", bundle.file_name().unwrap_or_default().display()));
    fs::write(path, config.to_string()).expect("failed to write config.json");
}

/// Runs the container once. Returns the CPU time of the runtime and its children, and the wall-clock time, in ms.
fn run_once(runtime: &Path, bundle: &Path, output: Stdio) -> [f64; 2] {
    interrupt::check();
    let (before, started) = (children_cpu_ms(), Instant::now());
    let mut command = Command::new(runtime);
    let status = command
        .args(["run", "bench"])
        .current_dir(bundle)
        .stdin(Stdio::null())
        .stdout(output)
        .status();
    assert!(
        status.as_ref().is_ok_and(|status| status.success()),
        "{} failed: {status:?}",
        runtime.display()
    );
    [children_cpu_ms() - before, started.elapsed().as_secs_f64() * 1000.0]
}

fn compare(bundle: &Path, rounds: usize) {
    let runtimes = [
        PathBuf::from("/usr/bin/crun"),
        PathBuf::from(RUNC),
        binary("shoal-runtime"),
    ];
    let mut samples: [Vec<[f64; 2]>; 3] = Default::default();
    for round in 0..rounds {
        // The kernel frees a container's namespaces during the next run, so the order changes.
        for index in if round % 2 == 0 { [0, 1, 2] } else { [0, 2, 1] } {
            samples[index].push(run_once(&runtimes[index], bundle, Stdio::null()));
        }
    }
    println!("| `run` of `/bin/true`, median of {rounds} | unit | crun, runc | Shoal | Shoal / crun | target |");
    println!("|---|---|---|---|---|---|");
    let figures = [
        ("OCI runtime, CPU time", "at most 0.7"),
        ("OCI runtime, wall-clock time", "-"),
    ];
    for (figure, (name, target)) in figures.iter().enumerate() {
        let [crun, runc, shoal] = samples.each_mut().map(|samples| {
            samples.sort_by(|a, b| a[figure].total_cmp(&b[figure]));
            samples[rounds / 2][figure]
        });
        println!(
            "| {name} | ms | {crun:.2}, {runc:.2} | {shoal:.2} | {:.2} | {target} |",
            shoal / crun
        );
    }
}

fn check_leaks(bundle: &Path, runs: usize) {
    // A process that outlives its runtime becomes a child of this one.
    set_child_subreaper(true).expect("failed to become a subreaper");
    let (runtime, before) = (binary("shoal-runtime"), inventory(bundle));
    let (reader, writer) = std::io::pipe().expect("failed to create a pipe");
    for _ in 0..runs {
        run_once(
            &runtime,
            bundle,
            writer.try_clone().expect("failed to duplicate the pipe").into(),
        );
    }
    drop(writer);
    let left: Vec<String> = inventory(bundle).difference(&before).cloned().collect();
    set_child_subreaper(false).expect("failed to stop being a subreaper");
    assert!(left.is_empty(), "{runs} runs left these behind: {left:#?}");
    let mut pipe = [PollFd::new(reader.as_fd(), PollFlags::empty())];
    assert_eq!(
        poll(&mut pipe, PollTimeout::ZERO),
        Ok(1),
        "a descriptor of the containers' output is still open"
    );
    println!("\n{runs} runs left no process, mount, cgroup, state or descriptor behind.\n");
}

/// Lists this process's children, the mounts, the container's cgroups and the runtime's state.
fn inventory(bundle: &Path) -> BTreeSet<String> {
    let entries = |path: &str| {
        fs::read_dir(path)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    let parent = format!("PPid:\t{}\n", std::process::id());
    let is_child = |path: &PathBuf| fs::read_to_string(path.join("status")).is_ok_and(|text| text.contains(&parent));
    let trees = entries("/sys/fs/cgroup").chain([PathBuf::from("/sys/fs/cgroup")]);
    let cgroups = trees
        .map(|tree| tree.join(bundle.file_name().unwrap_or_default()))
        .filter(|path| path.exists());
    let paths = entries("/proc")
        .filter(is_child)
        .chain(cgroups)
        .chain(entries("/run/shoal-runtime"));
    let mounts = fs::read_to_string("/proc/thread-self/mountinfo").expect("failed to read the mounts");
    paths
        .map(|path| path.display().to_string())
        .chain(mounts.lines().map(str::to_owned))
        .collect()
}

const RUNC: &str = "/usr/sbin/runc";
