//! `run --rm IMAGE true`: Docker's client with dockerd and with Shoal, and `shoal run` beside podman with runc.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use shoal_cluster_tests::{Client, Engine, run_ok};
use tempfile::TempDir;

use super::testbed::{Samples, Testbed, time};
use crate::data_path::RunLength;
use crate::table::{Row, Table};

/// The command-line name that selects only this part of the engine benchmarks.
pub(crate) const NAME: &str = "run";

/// These rounds are quick, and fewer would be too noisy to compare, even in a short run.
const ROUNDS: usize = 21;
const RUN: Row = Row {
    name: "`docker run --rm IMAGE true`",
    unit: "ms",
    target: "12 times faster",
};

/// Runs the benchmark on `engines`, and on podman unless Shoal is measured alone. Prints the results.
pub(crate) fn measure(engines: &[Engine], length: RunLength) {
    crate::interrupt::watch();
    let testbed = Testbed::new(engines, length);
    let mut samples = Samples::default();
    eprintln!("measuring docker run");
    for _ in 0..ROUNDS {
        for daemon in &testbed.daemons {
            samples.add(
                RUN,
                daemon.engine,
                daemon.time(&["run", "--rm", &testbed.shell, "true"]) * 1000.0,
            );
        }
    }
    let mut table = Table::new();
    samples.report(&mut table);
    println!("{table}");
    if engines.contains(&Engine::Docker) {
        compare_with_podman(&testbed);
    }
}

fn compare_with_podman(testbed: &Testbed) {
    eprintln!("measuring podman run");
    let podman = Podman::new(testbed);
    println!("| figure | unit | podman | Shoal | podman / Shoal | target |");
    println!("|---|---|---|---|---|---|");
    for (name, network) in [("on a bridge", "bridge"), ("without a network", "none")] {
        let arguments = ["--rm", "--network", network, &testbed.shell, "true"];
        let mut samples = [Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            samples[0].push(time(podman.run().args(arguments)));
            samples[1].push(time(testbed.shoal().command(Client::Shoal).arg("run").args(arguments)));
        }
        let [peer, shoal] = samples.map(|mut seconds| {
            seconds.sort_by(f64::total_cmp);
            seconds[ROUNDS / 2] * 1000.0
        });
        println!(
            "| `run --rm IMAGE true` {name} | ms | {peer:.3} | {shoal:.3} | {:.3} | - |",
            peer / shoal
        );
    }
    println!();
}

/// podman with the benchmark's image. It has network and mount namespaces of its own, in which the directories that it
/// writes to are empty. Its images and containers are on the same disk as Shoal's.
struct Podman {
    /// Keeps the namespaces until its input is closed.
    holder: Child,
    directory: TempDir,
}

impl Podman {
    fn new(testbed: &Testbed) -> Self {
        let directory = tempfile::Builder::new()
            .prefix("shoal-podman-")
            .tempdir()
            .expect("no temporary directory");
        // podman's default limits exceed what root may set without CAP_SYS_RESOURCE.
        let limits = "[containers]\ndefault_ulimits = [\"nofile=1024:1024\", \"nproc=1024:1024\"]\n";
        std::fs::write(directory.path().join("containers.conf"), limits).expect("failed to write containers.conf");
        let setup = "for path in /run /var/lib /dev/shm; do mount -t tmpfs tmpfs $path; done; echo ready; exec cat";
        let mut holder = Command::new("unshare");
        holder
            .args(["--net", "--mount", "sh", "-ec", setup])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut podman = Self {
            holder: holder.spawn().expect("failed to start unshare"),
            directory,
        };
        let output = podman.holder.stdout.take().expect("the output is a pipe");
        assert!(
            BufReader::new(output).lines().next().is_some(),
            "failed to create podman's namespaces"
        );

        let archive = podman.directory.path().join("image.tar").display().to_string();
        testbed
            .shoal()
            .host
            .docker(&["save", "--output", &archive, &testbed.shell])
            .ok();
        time(podman.command().arg("pull").arg(format!("docker-archive:{archive}")));
        podman
    }

    fn command(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--mount", "--target", &self.holder.id().to_string(), "podman"]);
        command.args([
            "--runtime",
            "/usr/sbin/runc",
            "--storage-driver",
            "overlay",
            "--cgroup-manager",
            "cgroupfs",
        ]);
        command.arg("--root").arg(self.directory.path().join("storage"));
        command.arg("--network-config-dir").arg(self.directory.path());
        command.env("CONTAINERS_CONF", self.directory.path().join("containers.conf"));
        command
    }

    fn run(&self) -> Command {
        let mut command = self.command();
        command.args(["run", "--pull", "never", "--cgroup-parent", &self.cgroup()]);
        command
    }

    fn cgroup(&self) -> String {
        format!("/{}", self.directory.path().file_name().unwrap_or_default().display())
    }
}

impl Drop for Podman {
    fn drop(&mut self) {
        // This closes its input first.
        let _ended = self.holder.wait();
        // conmon outlives `podman run`, and keeps its cgroup busy for a moment.
        let remove = r#"for path in /sys/fs/cgroup"$0" /sys/fs/cgroup/*"$0"; do
            for _ in $(seq 50); do [ -d "$path" ] || break; find "$path" -depth -type d -delete || sleep 0.1; done
        done"#;
        run_ok("sh", &["-c", remove, &self.cgroup()]);
    }
}
