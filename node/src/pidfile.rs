//! The pidfile, which holds the daemon's process ID and prevents a second daemon with the same pidfile from starting.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Removes the file when dropped.
#[derive(Debug)]
pub struct Pidfile {
    path: PathBuf,
}

/// The pidfile cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum PidfileError {
    /// The file names a running shoald process.
    #[error(
        "failed to start daemon: process {pid} of {path} is still running: stop it, or give the second daemon its own \
         --data-root, --exec-root, --pidfile, --host and --cgroup-parent"
    )]
    Running { pid: i32, path: PathBuf },
    #[error("failed to write the pidfile {path}")]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl Pidfile {
    /// Writes this process's ID, replacing a stale file.
    ///
    /// # Errors
    /// Fails if the file names a running daemon or cannot be written.
    pub fn create(path: &Path) -> Result<Self, PidfileError> {
        let own_pid = std::process::id();
        let recorded = fs::read_to_string(path).unwrap_or_default();
        if let Ok(pid) = recorded.trim().parse::<i32>()
            && u32::try_from(pid).is_ok_and(|pid| pid != own_pid)
            && runs_shoald(pid)
        {
            return Err(PidfileError::Running {
                pid,
                path: path.to_owned(),
            });
        }
        write_pid(path, own_pid).map_err(|source| PidfileError::Io {
            path: path.to_owned(),
            source,
        })?;
        Ok(Self { path: path.to_owned() })
    }
}

impl Drop for Pidfile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "failed to remove the pidfile");
        }
    }
}

fn write_pid(path: &Path, pid: u32) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o644)
        .open(path)?;
    write!(file, "{pid}")
}

/// Returns whether `pid` is a live shoald. The PID may have been reused by another program, or may belong to a zombie.
fn runs_shoald(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    is_live_shoald(&stat)
}

/// Parses `PID (NAME) STATE ...` from `/proc/PID/stat`.
fn is_live_shoald(stat: &str) -> bool {
    let state = stat.split_once(" (shoald) ").and_then(|(_, rest)| rest.chars().next());
    state.is_some_and(|state| !matches!(state, 'Z' | 'X'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zombie_daemon_does_not_count_as_running() {
        assert!(is_live_shoald("7 (shoald) S 1 7 7 0"));
        assert!(!is_live_shoald("7 (shoald) Z 1 7 7 0"));
        assert!(!is_live_shoald("7 (sshd) S 1 7 7 0"));
        assert!(!is_live_shoald(""));
    }

    #[test]
    fn stale_pidfile_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("deep/shoald.pid");
        drop(Pidfile::create(&path).unwrap());
        assert!(!path.exists());
        fs::write(&path, "1").unwrap();
        let pidfile = Pidfile::create(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), std::process::id().to_string());
        drop(pidfile);
    }
}
