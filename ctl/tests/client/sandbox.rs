//! Runs `shoal` and `docker` with a private home directory, `PATH` and `/var/run`.
//!
//! Tests of daemon selection run without `DOCKER_HOST`. The mount namespace keeps them away from the machine's own
//! sockets, and the `PATH` keeps them away from the real `ssh`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Output};

use serde_json::json;
use tempfile::TempDir;

use crate::exec;
use crate::fake::{FakeDaemon, SHOAL, docker, ok, text};

pub(crate) struct Sandbox(TempDir);

impl Sandbox {
    pub(crate) fn new() -> Self {
        let sandbox = Self(TempDir::new().unwrap());
        for dir in ["bin", "run", ".docker"] {
            fs::create_dir(sandbox.path(dir)).unwrap();
        }
        symlink(SHOAL, sandbox.path("bin/shoal")).unwrap();
        symlink(docker(), sandbox.path("bin/docker")).unwrap();
        sandbox
    }

    /// A path in the home directory, which is also the working directory. `run` is mounted on `/var/run`.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs a shell command line.
    pub(crate) fn run(&self, line: &str) -> Output {
        let script = format!("mount --bind run /var/run || exit 99\nPATH=$HOME/bin\n{line}");
        let mut command = Command::new("unshare");
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("HOME", self.0.path());
        command
            .current_dir(self.0.path())
            .args(["--mount", "sh", "-c", &script])
            .output()
            .unwrap()
    }

    /// Runs a command line that must succeed, and returns its trimmed output.
    pub(crate) fn stdout(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {output:?}");
        text(&output.stdout).trim().to_owned()
    }

    /// Runs a command line that must exit with 1 and report `message`. Returns the error output.
    pub(crate) fn assert_fails(&self, line: &str, message: &str) -> String {
        let output = self.run(line);
        let stderr = text(&output.stderr);
        assert!(
            output.status.code() == Some(1) && stderr.contains(message),
            "{line}: {output:?}"
        );
        stderr
    }

    /// Returns the name of the [`named_daemon`] that `client`, a command line without a subcommand, reaches.
    pub(crate) fn reached_by(&self, client: &str) -> String {
        self.stdout(&format!("{client} volume ls -q"))
    }

    /// Checks `exec -i` against an [`echo_daemon`], which answers only after the client has half-closed.
    pub(crate) fn assert_exec_echoes(&self, client: &str) {
        let input: Vec<u8> = (0..300_000u32).flat_map(u32::to_le_bytes).collect();
        fs::write(self.path("input"), &input).unwrap();
        let output = self.run(&format!("{client} exec -i c cat <input"));
        assert_eq!(
            (output.status.code(), text(&output.stderr).as_str()),
            (Some(7), "done\n"),
            "{client}"
        );
        assert!(
            output.stdout == input,
            "{client}: {} of {} bytes came back",
            output.stdout.len(),
            input.len()
        );
    }
}

/// A daemon whose only volume is called `name`.
pub(crate) fn named_daemon(name: &'static str) -> FakeDaemon {
    FakeDaemon::start(move |_| ok(json!({"Volumes": [{"Name": name}]})))
}

pub(crate) fn echo_daemon() -> FakeDaemon {
    exec::daemon(exec::echo, json!({"ExitCode": 7, "Running": false}))
}

pub(crate) fn address(daemon: &FakeDaemon) -> String {
    format!("unix://{}", daemon.socket().display())
}
