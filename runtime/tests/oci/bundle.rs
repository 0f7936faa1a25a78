//! The test fixture: a bundle with its own state directory and cgroup, and a leak check on drop.

use std::fs::{self, File};
use std::io::{Read, Seek};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_shoal-runtime");

/// A bundle for one container, whose ID is `box`.
pub(crate) struct Bundle {
    /// Written to `config.json` before each command. It starts as the output of `spec`, without a terminal.
    pub(crate) config: Value,
    /// The runtime sees only a cgroup v2 hierarchy. On a v1 host that has no controllers for limits.
    pub(crate) on_v2: bool,
    directory: tempfile::TempDir,
}

#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

/// A command whose output goes to files, because a detached container would keep a pipe open.
pub(crate) struct Running {
    pub(crate) child: Child,
    files: [File; 2],
}

impl Bundle {
    /// Creates a bundle that runs a shell script.
    pub(crate) fn new(script: &str) -> Self {
        let directory = tempfile::Builder::new().prefix("shoal-oci-").tempdir().unwrap();
        // The root user of a user namespace must be able to reach the root file system.
        fs::set_permissions(&directory, PermissionsExt::from_mode(0o755)).unwrap();
        let mut bundle = Self {
            config: Value::Null,
            on_v2: false,
            directory,
        };
        for name in ["bin", "dev", "mnt", "proc", "sys", "tmp"] {
            fs::create_dir_all(bundle.path("rootfs").join(name)).unwrap();
        }
        fs::copy("/bin/busybox", bundle.path("rootfs/bin/busybox")).unwrap();
        let applets = String::from_utf8(Command::new("/bin/busybox").arg("--list").output().unwrap().stdout).unwrap();
        for applet in applets.lines().filter(|applet| *applet != "busybox") {
            symlink("busybox", bundle.path("rootfs/bin").join(applet)).unwrap();
        }
        Running::start(Command::new(PROGRAM).arg("spec").current_dir(&bundle.directory))
            .finish()
            .ok();
        bundle.config = serde_json::from_str(&bundle.read("config.json")).unwrap();
        bundle.config["process"]["terminal"] = json!(false);
        bundle.config["root"]["readonly"] = json!(false);
        bundle.config["linux"]["cgroupsPath"] = json!(format!("/{}", bundle.name()));
        bundle.set_script(script);
        bundle
    }

    /// Creates a bundle whose container runs until it is killed.
    pub(crate) fn idle() -> Self {
        Self::new("exec sleep 1000")
    }

    pub(crate) fn set_script(&mut self, script: &str) {
        self.config["process"]["args"] = json!(["sh", "-c", script]);
    }

    /// Appends to the array at a JSON pointer.
    pub(crate) fn push(&mut self, pointer: &str, value: Value) {
        self.config
            .pointer_mut(pointer)
            .unwrap()
            .as_array_mut()
            .unwrap()
            .push(value);
    }

    pub(crate) fn remove_namespace(&mut self, kind: &str) {
        self.config["linux"]["namespaces"]
            .as_array_mut()
            .unwrap()
            .retain(|namespace| namespace["type"] != kind);
    }

    pub(crate) fn name(&self) -> &str {
        self.directory.path().file_name().unwrap().to_str().unwrap()
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the content of a file in the bundle, which is empty if it does not exist.
    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Returns the runtime with its global options, in the bundle's directory, after the shell commands in `setup`.
    pub(crate) fn command_after(&self, setup: &str) -> Command {
        fs::write(self.path("config.new"), self.config.to_string()).unwrap();
        fs::rename(self.path("config.new"), self.path("config.json")).unwrap();
        let mut command = Command::new(if self.on_v2 { "unshare" } else { "sh" });
        let mut script = format!("set -e; {setup}\nexec \"$0\" \"$@\"");
        if self.on_v2 {
            command.args(["--mount", "sh"]);
            script.insert_str(
                0,
                "umount -R /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup || exit; ",
            );
        }
        command.args(["-c", &script, PROGRAM, "--root"]).arg(self.path("state"));
        command.current_dir(&self.directory).stdin(Stdio::null());
        command
    }

    pub(crate) fn spawn(&self, line: &str) -> Running {
        Running::start(self.command_after("").args(line.split_whitespace()))
    }

    /// Runs the runtime with the words of `line` as its arguments.
    pub(crate) fn runtime(&self, line: &str) -> Outcome {
        self.spawn(line).finish()
    }

    /// Runs the container in the foreground and returns its output. It must succeed.
    #[track_caller]
    pub(crate) fn output(&self) -> String {
        self.runtime("run box").ok()
    }

    /// Runs a shell script in the container. `options` come before the ID.
    pub(crate) fn exec(&self, options: &str, script: &str) -> Outcome {
        let mut command = self.command_after("");
        Running::start(
            command
                .arg("exec")
                .args(options.split_whitespace())
                .args(["box", "sh", "-c", script]),
        )
        .finish()
    }

    pub(crate) fn state(&self) -> Value {
        serde_json::from_str(&self.runtime("state box").ok()).unwrap()
    }

    pub(crate) fn wait_status(&self, status: &str) {
        wait_until(&format!("the container is {status}"), || {
            self.state()["status"] == status
        });
    }

    /// Waits until the container has created a file in its `/tmp`.
    pub(crate) fn wait_file(&self, name: &str) {
        wait_until(&format!("/tmp/{name} exists"), || {
            self.path("rootfs/tmp").join(name).exists()
        });
    }

    /// Returns the directories of the container's cgroup that exist.
    pub(crate) fn cgroups(&self) -> Vec<PathBuf> {
        let trees = fs::read_dir("/sys/fs/cgroup")
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let directories = trees
            .chain([PathBuf::from("/sys/fs/cgroup")])
            .map(|tree| tree.join(self.name()));
        directories.filter(|directory| directory.exists()).collect()
    }

    /// Asserts that there is no state, cgroup or mount. A cgroup can be removed only after all of its processes.
    #[track_caller]
    pub(crate) fn assert_nothing_left(&self) {
        assert!(!self.path("state/box").exists(), "the state directory is left");
        assert_eq!(self.cgroups(), [] as [&Path; 0]);
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        assert!(!mounts.contains(self.name()), "mounts are left:\n{mounts}");
    }
}

impl Drop for Bundle {
    fn drop(&mut self) {
        let deleted = self.runtime("delete --force box");
        if !std::thread::panicking() {
            deleted.ok();
            self.assert_nothing_left();
        }
    }
}

impl Running {
    pub(crate) fn start(command: &mut Command) -> Self {
        let files = [(); 2].map(|()| tempfile::tempfile().unwrap());
        command
            .stdout(files[0].try_clone().unwrap())
            .stderr(files[1].try_clone().unwrap());
        Self {
            child: command.spawn().unwrap(),
            files,
        }
    }

    pub(crate) fn finish(mut self) -> Outcome {
        wait_until("the runtime exits", || self.child.try_wait().unwrap().is_some());
        let [out, err] = self.files.each_mut().map(|file| {
            let mut text = String::new();
            file.rewind().and_then(|()| file.read_to_string(&mut text)).unwrap();
            text
        });
        Outcome {
            code: self.child.wait().unwrap().code().unwrap_or(-1),
            out,
            err,
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _exited = self.child.kill().and_then(|()| self.child.wait());
    }
}

impl Outcome {
    /// Asserts success, and returns the output without its last newline.
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, 0, "{self:?}");
        self.out.trim_end().to_owned()
    }

    #[track_caller]
    pub(crate) fn fails(self, code: i32, message: &str) {
        assert!(
            self.code == code && self.err.contains(message),
            "expected {code} and {message:?}: {self:?}"
        );
    }
}

#[track_caller]
pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::park_timeout(Duration::from_millis(2));
    }
}
