//! The test fixture: a private keeper (the container supervisor), a minimal root file system, and a leak check on drop.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use shoal_runtime::client::{Events, Keeper, KeeperOptions};
use shoal_runtime::spec::{ContainerId, ContainerSpec, Layers, LogSpec, ProcessSpec, RootFs};
use shoal_runtime::state::{ContainerStatus, Event, ExitStatus};

/// A keeper with its own state directory and cgroup parent.
pub(crate) struct Fixture {
    pub(crate) keeper: Keeper,
    pub(crate) events: Events,
    pub(crate) options: KeeperOptions,
    directory: tempfile::TempDir,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        Self::with_program(|_| PathBuf::from(env!("CARGO_BIN_EXE_shoal-runtime")))
    }

    /// Starts a keeper that sees only a cgroup v2 hierarchy. If the host binds its controllers to v1, resource limits
    /// are unavailable, but everything else can be tested.
    pub(crate) fn on_v2() -> Self {
        Self::with_program(|directory| {
            let script = directory.join("on-v2");
            let line = "umount -R /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup && exec \"$0\" \"$@\"";
            let text = format!(
                "#!/bin/sh\nexec unshare -m sh -c '{line}' {} \"$@\"\n",
                env!("CARGO_BIN_EXE_shoal-runtime")
            );
            fs::write(&script, text).unwrap();
            fs::set_permissions(&script, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
            script
        })
    }

    pub(crate) fn with_program(program: impl Fn(&Path) -> PathBuf) -> Self {
        let directory = tempfile::Builder::new().prefix("keeper-").tempdir().unwrap();
        let mut options = KeeperOptions::in_directory(program(directory.path()), directory.path().join("run"));
        let name = directory.path().file_name().unwrap().to_str().unwrap().replace('.', "");
        options.cgroup_parent = format!("/shoal-test-{name}");
        let keeper = Keeper::launch(options.clone()).unwrap();
        let events = keeper.subscribe();
        Self {
            keeper,
            events,
            options,
            directory,
        }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the spec of a container that runs a shell script in the test root file system.
    pub(crate) fn shell(&self, id: &str, script: &str) -> ContainerSpec {
        self.container(id, &["/bin/sh", "-c", script])
    }

    /// Returns the spec of a container with a log file and its own overlay on the test root file system.
    pub(crate) fn container(&self, id: &str, args: &[&str]) -> ContainerSpec {
        let base = self.path(id);
        for part in ["upper", "work", "merged"] {
            fs::create_dir_all(base.join(part)).unwrap();
        }
        // An earlier container with the same ID may have left a log.
        let _fresh = fs::remove_file(base.join("log"));
        let lower = vec![root_file_system().to_owned()];
        let layers = Layers::Overlay {
            lower,
            upper: base.join("upper"),
            work: base.join("work"),
        };
        let rootfs = RootFs::new(layers, base.join("merged"));
        let mut process = ProcessSpec::new(args.iter().map(|arg| (*arg).to_owned()).collect());
        process.env = vec!["PATH=/bin".to_owned()];
        let mut spec = ContainerSpec::new(ContainerId::new(id).unwrap(), rootfs, process);
        spec.log = Some(LogSpec {
            path: base.join("log"),
            max_size: None,
            max_files: 1,
            attributes: Default::default(),
        });
        spec
    }

    /// Runs a container until it exits and returns its exit status.
    pub(crate) fn run_to_exit(&self, spec: &ContainerSpec) -> ExitStatus {
        self.keeper
            .run(spec)
            .unwrap_or_else(|error| panic!("run {}: {error}", spec.id));
        self.wait(&spec.id)
    }

    /// Waits for a container to exit.
    pub(crate) fn wait(&self, id: &ContainerId) -> ExitStatus {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            // The subscription predates this list call, so an exit after the call arrives as an event.
            if let Some(status) = self.exit_status(id) {
                return status;
            }
            match self
                .events
                .next_timeout(deadline.saturating_duration_since(Instant::now()))
                .unwrap()
            {
                // The event may be about an earlier container with the same ID, so check the list again.
                Some(_) => {}
                None => panic!("{id} did not exit within {TIMEOUT:?}; its log: {:?}", self.log_text(id)),
            }
        }
    }

    fn exit_status(&self, id: &ContainerId) -> Option<ExitStatus> {
        let state = self.keeper.list().unwrap().into_iter().find(|state| state.id == *id)?;
        match state.status {
            ContainerStatus::Exited(status) => Some(status),
            _ => None,
        }
    }

    /// Waits for an event for which `select` returns `Some`.
    pub(crate) fn wait_event<T>(&self, what: &str, select: impl Fn(&Event) -> Option<T>) -> T {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self
                .events
                .next_timeout(deadline.saturating_duration_since(Instant::now()))
                .unwrap()
            {
                Some(event) => {
                    if let Some(found) = select(&event) {
                        return found;
                    }
                }
                None => panic!("no {what} within {TIMEOUT:?}"),
            }
        }
    }

    /// Returns the text in a container's log, from both streams.
    pub(crate) fn log_text(&self, id: &ContainerId) -> String {
        let text = fs::read_to_string(self.path(id.as_str()).join("log")).unwrap_or_default();
        // The keeper may be in the middle of writing the last entry.
        text.split_inclusive('\n')
            .filter(|line| line.ends_with('\n'))
            .map(|line| {
                serde_json::from_str::<serde_json::Value>(line).unwrap()["log"]
                    .as_str()
                    .unwrap()
                    .to_owned()
            })
            .collect()
    }

    /// Runs a container until it exits, deletes it, and returns its exit code and output.
    pub(crate) fn output(&self, spec: &ContainerSpec) -> (i32, String) {
        let status = self.run_to_exit(spec);
        let output = self.log_text(&spec.id);
        self.keeper.delete(&spec.id).unwrap();
        (status.code(), output)
    }

    /// Waits until a container's log contains `text`.
    pub(crate) fn wait_logged(&self, id: &ContainerId, text: &str) {
        let attachment = self.keeper.attach(id, false);
        if self.log_text(id).contains(text) {
            return;
        }
        let mut reader = fs::File::from(attachment.unwrap().stdout);
        let mut buffer = [0; 4096];
        while !self.log_text(id).contains(text) {
            let count = std::io::Read::read(&mut reader, &mut buffer).unwrap();
            assert!(
                count > 0 || self.log_text(id).contains(text),
                "{id} exited without logging {text:?}: {:?}",
                self.log_text(id)
            );
        }
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let panicking = std::thread::panicking();
        for state in self.keeper.list().unwrap_or_default() {
            let deleted = self.keeper.delete(&state.id);
            assert!(panicking || deleted.is_ok(), "delete {}: {deleted:?}", state.id);
        }
        let shutdown = self.keeper.shutdown();
        assert!(panicking || shutdown.is_ok(), "shutdown: {shutdown:?}");
        if panicking {
            let log = self.path("run/keeper.log");
            eprintln!("keeper.log: {}", fs::read_to_string(log).unwrap_or_default());
            return;
        }
        self.assert_no_leaks();
    }
}

impl Fixture {
    fn assert_no_leaks(&self) {
        // The keeper exits after it responds to the shutdown request. Its lock is released once it has exited.
        let lock = fs::File::open(self.path("run/lock")).unwrap();
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).unwrap();
        let run = fs::read_dir(self.path("run"))
            .unwrap()
            .map(|entry| entry.unwrap().file_name());
        let mut left: Vec<_> = run
            .filter(|name| !["lock", "format-version", "keeper.log", "keeper.sock"].contains(&name.to_str().unwrap()))
            .collect();
        left.sort();
        assert!(left.is_empty(), "state files left: {left:?}");
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let own = self.directory.path().to_str().unwrap();
        assert!(!mounts.contains(own), "mounts left on the host:\n{mounts}");
        let cgroups = cgroups_of(self.options.cgroup_parent.trim_start_matches('/'));
        assert!(cgroups.is_empty(), "cgroups left: {cgroups:?}");
    }
}

/// Returns the existing cgroup directories with this name in every hierarchy.
pub(crate) fn cgroups_of(name: &str) -> Vec<PathBuf> {
    let trees = fs::read_dir("/sys/fs/cgroup")
        .unwrap()
        .map(|entry| entry.unwrap().path());
    trees
        .chain([PathBuf::from("/sys/fs/cgroup")])
        .map(|tree| tree.join(name))
        .filter(|path| path.exists())
        .collect()
}

/// Returns a root file system with a shell, some utilities, their libraries and the `eat` program. It is built once and
/// shared by all tests.
pub(crate) fn root_file_system() -> &'static Path {
    static ROOT: OnceLock<PathBuf> = OnceLock::new();
    ROOT.get_or_init(|| {
        let root = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("rootfs");
        let ready = root.with_extension("ready");
        let lock = fs::File::create(root.with_extension("lock")).unwrap();
        rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive).unwrap();
        if !ready.exists() {
            build_root(&root);
            fs::write(&ready, "").unwrap();
        }
        root
    })
}

fn build_root(root: &Path) {
    for directory in ["bin", "etc", "tmp", "root", "proc", "dev", "sys"] {
        fs::create_dir_all(root.join(directory)).unwrap();
    }
    fs::write(
        root.join("etc/passwd"),
        "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34:web:/srv/web:/bin/sh\n",
    )
    .unwrap();
    fs::write(root.join("etc/group"), "root:x:0:\nwww:x:34:\nlog:x:4:web\n").unwrap();
    for program in [
        "sh", "cat", "sleep", "id", "ls", "stat", "head", "env", "hostname", "touch", "mknod", "dd", "readlink",
    ] {
        let path = ["/bin", "/usr/bin"]
            .map(|bin| Path::new(bin).join(program))
            .into_iter()
            .find(|path| path.exists());
        let path = path.unwrap_or_else(|| panic!("this host has no {program}"));
        fs::copy(&path, root.join("bin").join(program)).unwrap();
        copy_libraries(root, &path);
    }
    let source = root.join("tmp/eat.c");
    fs::write(&source, EAT).unwrap();
    let built = Command::new("cc")
        .arg("-O0")
        .arg("-static")
        .arg("-o")
        .arg(root.join("bin/eat"))
        .arg(&source)
        .status();
    assert!(built.unwrap().success(), "cc -static failed");
    fs::remove_file(source).unwrap();
}

/// Copies the libraries that `ldd` lists for `program` to the same paths under `root`.
fn copy_libraries(root: &Path, program: &Path) {
    let output = Command::new("ldd").arg(program).output().unwrap();
    for word in String::from_utf8_lossy(&output.stdout)
        .split_whitespace()
        .filter(|word| word.starts_with('/'))
    {
        let target = root.join(word.trim_start_matches('/'));
        if !target.exists() {
            fs::create_dir_all(target.parent().unwrap()).unwrap();
            fs::copy(word, target).unwrap();
        }
    }
}

/// A program that allocates the given number of MiB and prints `eaten`. With a second argument, it then waits for a
/// signal.
const EAT: &str = r#"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
int main(int argc, char **argv) {
    long mib = argc > 1 ? atol(argv[1]) : 0;
    for (long i = 0; i < mib; i++) {
        char *page = malloc(1 << 20);
        if (!page) return 3;
        memset(page, 1, 1 << 20);
    }
    puts("eaten");
    fflush(stdout);
    if (argc > 2) pause();
    return 0;
}
"#;

/// A timeout that is generous even on a loaded machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
