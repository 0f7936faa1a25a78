//! Keeps the logs of removed tasks, within limits of age, size and free disk space.
//!
//! A task's files are linked to `task-logs/SERVICE.SLOT.TASK.log[.N]` before its container is removed. The names, the
//! inode change times and an extended attribute with the stack are the only metadata, so a crash at any point leaves
//! nothing to repair.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::{FutureExt, StreamExt, TryFutureExt, stream};
use rustix::fs::{XattrFlags, getxattr, setxattr};
use shoal_engine::{ContainerError, LogQuery, read_log_file, rotated_log_path};
use shoal_proto::model::LOG_FILES_MAX;
use shoal_spawn::spawn_blocking;
use tokio::sync::Notify;

use crate::limits::{
    LOG_ARCHIVE_AGE, LOG_ARCHIVE_BYTES, LOG_ARCHIVE_FREE_BYTES, LOG_ARCHIVE_FREE_PERCENT, LOG_ARCHIVE_INTERVAL,
};
use crate::session::Lines;

const STACK_ATTRIBUTE: &str = "user.shoal.stack";
/// A file takes a multiple of this on most file systems.
const DISK_BLOCK_BYTES: u64 = 4096;

/// How much a node keeps of the logs of removed tasks. Zero in either field keeps nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRetention {
    pub age: Duration,
    pub bytes: u64,
}

impl Default for LogRetention {
    fn default() -> Self {
        Self {
            age: LOG_ARCHIVE_AGE,
            bytes: LOG_ARCHIVE_BYTES,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct LogArchive {
    directory: PathBuf,
    retention: LogRetention,
    added: Arc<Notify>,
}

/// A file of the archive. Files are deleted in the order of these fields.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ArchivedFile {
    /// A file that alone exceeds the size limit goes first, so that it does not push all others out.
    can_fit: bool,
    expiry: SystemTime,
    modified: SystemTime,
    bytes: u64,
    path: PathBuf,
}

impl LogArchive {
    pub(crate) fn new(data_root: &Path, retention: LogRetention) -> Self {
        Self {
            directory: data_root.join("task-logs"),
            retention,
            added: Arc::default(),
        }
    }

    /// Keeps the log of the task `name`. A failure must not keep its container from being removed, so it is only logged.
    pub(crate) async fn add(&self, name: String, stack: String, log: PathBuf) {
        if self.retention.bytes > 0 && !self.retention.age.is_zero() {
            self.blocking("keep a task's log", move |archive| archive.link(&name, &stack, &log))
                .await;
        }
    }

    /// Returns the name of the task of each archived file.
    pub(crate) async fn names(&self) -> Vec<String> {
        let files = self.blocking("list the kept logs", Self::files).await;
        let mut names = Vec::new();
        for file in files {
            if let Some(file_name) = file.file_name().to_str()
                && let Some((task, _rotation)) = file_name.rsplit_once(".log")
            {
                names.push(task.to_owned());
            }
        }
        names
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.newest_files(name).iter().any(|path| path.exists())
    }

    /// Returns the stack of the task `name`. It is empty if there was none, or it was not recorded.
    pub(crate) fn stack(&self, name: &str) -> String {
        let mut value = [0; 256];
        for path in self.newest_files(name) {
            if let Ok(length) = getxattr(path, STACK_ATTRIBUTE, &mut value[..]) {
                return String::from_utf8_lossy(&value[..length]).into_owned();
            }
        }
        String::new()
    }

    /// Returns the bytes in all files.
    pub(crate) async fn size(&self) -> u64 {
        let measure = |archive: &Self| {
            Ok(archive
                .files()?
                .iter()
                .flat_map(fs::DirEntry::metadata)
                .map(|file| file.len())
                .sum())
        };
        self.blocking("measure the kept logs", measure).await
    }

    /// Returns the lines of a task's log. It reads the first line and closes the file, and opens it again only when the
    /// second line is needed. A merge by time can therefore wait on thousands of logs without holding them open.
    pub(crate) async fn lines(&self, name: &str, query: LogQuery) -> Result<Lines, ContainerError> {
        let Some(first) = read_log_file(self.path(name), query.clone()).await?.next().await else {
            return Ok(stream::empty().boxed());
        };
        let rest = read_log_file(self.path(name), query)
            .map_ok(|lines| lines.skip(1))
            .try_flatten_stream();
        Ok(stream::iter([first]).chain(rest).boxed())
    }

    /// Deletes all logs when the node leaves its swarm, because another swarm must not read them.
    pub(crate) async fn clear(&self) {
        self.blocking("delete the kept logs", |archive| {
            // No amount of deleting satisfies this shortage, so every file goes.
            archive.prune(SystemTime::now(), u64::MAX)
        })
        .await;
    }

    /// Enforces the limits until the future is dropped.
    pub(crate) async fn run(self) {
        loop {
            let prune = |archive: &Self| archive.prune(SystemTime::now(), archive.shortage());
            let Some(expiry) = self.blocking("delete old logs", prune).await else {
                // The archive is empty, or pruning has failed. Wait for the next log.
                self.added.notified().await;
                continue;
            };
            loop {
                tokio::time::sleep(LOG_ARCHIVE_INTERVAL).await;
                let has_grown = self.added.notified().now_or_never().is_some();
                if has_grown || SystemTime::now() >= expiry || self.shortage() > 0 {
                    break;
                }
            }
        }
    }

    /// Runs `work` on a thread that may block. If it fails, logs "failed to `action`" and returns the default value.
    async fn blocking<T: Default + Send + 'static>(
        &self,
        action: &str,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> T {
        let archive = self.clone();
        let outcome = spawn_blocking(move || work(&archive))
            .await
            .unwrap_or_else(|error| Err(error.into()));
        outcome
            .inspect_err(|error| tracing::warn!(%error, "failed to {action}"))
            .unwrap_or_default()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.log"))
    }

    /// Returns the current file and the first rotated one, because the current one is not archived if it is empty.
    fn newest_files(&self, name: &str) -> [PathBuf; 2] {
        [0, 1].map(|number| rotated_log_path(&self.path(name), number))
    }

    /// Hard-links the non-empty files of a rotated log into the archive, or copies them if it is on another file
    /// system.
    fn link(&self, name: &str, stack: &str, log: &Path) -> io::Result<()> {
        for number in 0..LOG_FILES_MAX {
            let source = rotated_log_path(log, number);
            match source.metadata() {
                Ok(metadata) if metadata.len() == 0 => continue,
                Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                found => found?,
            };
            DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            let target = rotated_log_path(&self.path(name), number);
            match fs::hard_link(&source, &target) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => fs::copy(&source, &target).map(drop)?,
                linked => linked?,
            }
            // The file system may lack extended attributes. Once the service is removed, only users with a role for the
            // whole swarm can then read the log.
            let _unsupported = setxattr(&target, STACK_ATTRIBUTE, stack.as_bytes(), XattrFlags::empty());
            self.added.notify_one();
        }
        Ok(())
    }

    fn files(&self) -> io::Result<Vec<fs::DirEntry>> {
        match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries?.collect(),
        }
    }

    /// Returns how many more bytes the disk should have free.
    fn shortage(&self) -> u64 {
        let Ok(disk) = rustix::fs::statvfs(&self.directory) else {
            return 0;
        };
        let total_bytes = disk.f_blocks * disk.f_frsize;
        let free_bytes = disk.f_bavail * disk.f_frsize;
        let wanted_bytes = (total_bytes / 100 * LOG_ARCHIVE_FREE_PERCENT).min(LOG_ARCHIVE_FREE_BYTES);
        wanted_bytes.saturating_sub(free_bytes)
    }

    /// Deletes the expired files, and then the oldest ones until the archive fits its size limit and at least
    /// `shortage` bytes are freed. Returns when the next file expires, or `None` if no file is left.
    fn prune(&self, now: SystemTime, shortage: u64) -> io::Result<Option<SystemTime>> {
        let mut files = Vec::new();
        for file in self.files()? {
            let metadata = file.metadata()?;
            let archived_at = SystemTime::UNIX_EPOCH + Duration::from_secs(metadata.ctime().unsigned_abs());
            let expiry = archived_at + self.retention.age;
            let bytes = metadata.len().next_multiple_of(DISK_BLOCK_BYTES);
            files.push(ArchivedFile {
                can_fit: bytes <= self.retention.bytes,
                expiry,
                modified: metadata.modified()?,
                bytes,
                path: file.path(),
            });
        }
        files.sort();
        let total: u64 = files.iter().map(|file| file.bytes).sum();
        let mut excess = total.saturating_sub(self.retention.bytes).max(shortage);
        for file in files {
            if excess == 0 && file.expiry > now {
                return Ok(Some(file.expiry));
            }
            fs::remove_file(file.path)?;
            excess = excess.saturating_sub(file.bytes);
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn add(archive: &LogArchive, name: &str, files: &[&str]) {
        let log = archive.directory.with_file_name(name);
        for (number, text) in (0..).zip(files) {
            let entry = format!("{{\"log\":\"{text}\\n\",\"stream\":\"stdout\",\"time\":\"2026-01-01T00:00:00Z\"}}\n");
            fs::write(
                rotated_log_path(&log, number),
                if text.is_empty() { "" } else { &entry },
            )
            .unwrap();
        }
        archive.add(name.to_owned(), "shop".to_owned(), log).await;
    }

    async fn names(archive: &LogArchive) -> String {
        let mut names = archive.names().await;
        names.sort();
        names.dedup();
        names.join(" ")
    }

    #[tokio::test]
    async fn rotated_files_are_kept_and_empty_logs_are_not() {
        let root = tempfile::tempdir().unwrap();
        let archive = LogArchive::new(root.path(), LogRetention::default());
        add(&archive, "quiet", &[""]).await;
        for _attempt in 0..2 {
            add(&archive, "web", &["", "second", "first"]).await;
        }
        assert_eq!(names(&archive).await, "web");
        assert_eq!([archive.stack("web"), archive.stack("quiet")], ["shop", ""]);
        assert_eq!(
            [archive.size().await, shoal_engine::log_size(&root.path().join("web"))],
            [133, 133]
        );
        let lines = archive
            .lines(
                "web",
                LogQuery {
                    stdout: true,
                    follow: true,
                    ..LogQuery::default()
                },
            )
            .await
            .unwrap();
        assert_eq!(
            lines.map(|record| record.unwrap().line).collect::<Vec<_>>().await,
            ["first\n", "second\n"]
        );
    }

    #[tokio::test]
    async fn size_disk_space_and_age_each_delete_the_oldest() {
        let root = tempfile::tempdir().unwrap();
        let archive = LogArchive::new(
            root.path(),
            LogRetention {
                bytes: 3 * 4096,
                ..LogRetention::default()
            },
        );
        for name in ["a", "b", "c", "d"] {
            add(&archive, name, &["line"]).await;
        }
        add(&archive, "huge", &[&"x".repeat(20_000)]).await;
        let now = SystemTime::now();
        assert!(archive.prune(now, 0).unwrap() > Some(now));
        assert_eq!(names(&archive).await, "b c d");
        archive.prune(now, 1).unwrap();
        assert_eq!(names(&archive).await, "c d");
        assert_eq!(archive.prune(now + LOG_ARCHIVE_AGE, 0).unwrap(), None);
        assert_eq!(names(&archive).await, "");
    }
}
