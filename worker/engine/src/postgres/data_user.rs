//! Decides which two containers would run PostgreSQL on the same mounted data.
//!
//! This goes by the container's settings, because two servers may start at once, and neither has a process yet.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_image::ContainerConfig;

use super::command::{Command, Program, named_directory};
use crate::MountPoint;

/// The data directories of the official image and of Bitnami's, for a script that sets `PGDATA` itself.
pub(super) const USUAL_DIRECTORIES: [&str; 2] = ["/var/lib/postgresql/data", "/bitnami/postgresql/data"];

/// The official image's manual advises this subdirectory, and a script may choose it unseen.
const USUAL_SUBDIRECTORY: &str = "pgdata";

/// `initdb` writes this file into the data directory.
pub(super) const VERSION_FILE: &str = "PG_VERSION";

/// The server writes this file at each start, and keeps it when it stops. A base backup lacks it.
pub(super) const OPTIONS_FILE: &str = "postmaster.opts";

/// Docker's label on the container of a service's task.
const SERVICE_LABEL: &str = "com.docker.swarm.service.id";

/// A container that can write to the directory in which PostgreSQL would keep its data.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DataUser {
    pub(super) container: String,
    /// The name of the volume or the host path, for messages.
    pub(super) location: String,
    /// The data directory, as a path of the host.
    directory: PathBuf,
    command: Command,
    service: Option<String>,
}

impl DataUser {
    /// Returns `None` unless `directory`, a path in the container, is in a writable mount.
    pub(super) fn of(
        container: &str,
        config: &ContainerConfig,
        mounts: &[MountPoint],
        directory: &str,
    ) -> Option<Self> {
        let (mount, directory) = on_host(directory, mounts)?;
        let location = match &mount.name {
            Some(volume) => format!("volume {volume}"),
            None => mount.source.display().to_string(),
        };
        Some(Self {
            container: container.to_owned(),
            location,
            directory,
            command: Command::of(config),
            service: config.labels.get(SERVICE_LABEL).cloned(),
        })
    }

    /// Returns whether this container must not start beside `running`. If the command of `running` does not name the
    /// server, `has_server` decides whether it is one. Blocks on the file system.
    pub(super) fn conflicts_with(&self, running: &Self, has_server: impl FnOnce() -> bool) -> bool {
        let may_be_server = self.names_server() || self.resembles(running);
        if !may_be_server || !self.shares_directory_with(running) {
            return false;
        }
        match running.command.program {
            Program::Server if self.command.program == Program::Server => true,
            Program::Server | Program::WrappedServer => self.has_database(),
            Program::Unknown => self.has_database() && has_server(),
        }
    }

    /// Returns whether this container is a server if `running` is one.
    pub(super) fn resembles(&self, running: &Self) -> bool {
        let is_of_same_service = self.service.is_some() && self.service == running.service;
        is_of_same_service || self.repeats_script_of(running)
    }

    fn repeats_script_of(&self, running: &Self) -> bool {
        // A start script may ignore further arguments.
        if self.command.words.starts_with(&running.command.words) {
            return true;
        }
        // The earlier scripts are wrappers, which run clients too.
        let start_script = running.command.scripts.last();
        !running.names_server() && start_script.is_some_and(|script| self.command.scripts.contains(script))
    }

    /// Blocks on the file system.
    pub(super) fn shares_directory_with(&self, other: &Self) -> bool {
        is_same_directory(&self.directory, &other.directory)
    }

    pub(super) fn names_server(&self) -> bool {
        self.command.program != Program::Unknown
    }

    /// Returns whether the last start of a server on the directory is known, and more than `period` ago. Blocks on the file system.
    pub(super) fn has_no_start_within(&self, period: Duration) -> bool {
        let subdirectory = self.directory.join(USUAL_SUBDIRECTORY);
        [&self.directory, &subdirectory]
            .into_iter()
            .filter_map(|directory| fs::metadata(directory.join(OPTIONS_FILE)).ok()?.modified().ok())
            .any(|at| at.elapsed().unwrap_or_default() > period)
    }

    /// Blocks on the file system.
    pub(super) fn has_database(&self) -> bool {
        let subdirectory = self.directory.join(USUAL_SUBDIRECTORY);
        self.directory.join(VERSION_FILE).exists() || subdirectory.join(VERSION_FILE).exists()
    }
}

/// Returns whether two containers would choose the same data directory, however they find it.
pub(super) fn are_alike(one: &ContainerConfig, other: &ContainerConfig) -> bool {
    let service = one.labels.get(SERVICE_LABEL);
    let has_same_service = service.is_some() && service == other.labels.get(SERVICE_LABEL);
    let has_same_command = Command::of(one) == Command::of(other);
    (has_same_service || has_same_command) && named_directory(one) == named_directory(other)
}

/// Returns the writable mount that has this path of the container, and the path on the host.
fn on_host<'a>(path: &str, mounts: &'a [MountPoint]) -> Option<(&'a MountPoint, PathBuf)> {
    let path = Path::new(path);
    let mount = mounts
        .iter()
        .filter(|mount| path.starts_with(&mount.target))
        .max_by_key(|mount| Path::new(&mount.target).components().count())?;
    let is_tmpfs = mount.source.as_os_str().is_empty();
    if !mount.writable || is_tmpfs {
        return None;
    }
    Some((mount, mount.source.join(path.strip_prefix(&mount.target).ok()?)))
}

/// Also recognizes a directory that is reached through a link or another mount. One that does not exist yet is
/// compared by its name and its parent.
fn is_same_directory(left: &Path, right: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino()));
    if let (Ok(left), Ok(right)) = (identity(left), identity(right)) {
        return left == right;
    }
    match (left.parent(), right.parent()) {
        (Some(left_parent), Some(right_parent)) => {
            left.file_name() == right.file_name() && is_same_directory(left_parent, right_parent)
        }
        (None, _) | (_, None) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::command::tests::config;

    const DATA: &str = "/var/lib/postgresql/data";

    fn bind(source: &Path, target: &str) -> MountPoint {
        MountPoint {
            kind: "bind".to_owned(),
            name: None,
            source: source.to_owned(),
            target: target.to_owned(),
            writable: true,
            propagation: String::new(),
            driver: String::new(),
        }
    }

    fn user(entry_point: &str, command: &str, mount: MountPoint) -> DataUser {
        let config = config(entry_point, command);
        let directory = named_directory(&config).unwrap_or(DATA.to_owned());
        DataUser::of("db", &config, &[mount], &directory).unwrap()
    }

    fn conflict(new: &DataUser, running: &DataUser) -> bool {
        new.conflicts_with(running, || true)
    }

    #[test]
    fn the_options_file_dates_the_last_start_of_a_server() {
        let root = tempfile::tempdir().unwrap();
        let app = user("", "/app", bind(root.path(), DATA));
        assert!(!app.has_no_start_within(Duration::ZERO));
        let file = fs::File::create(root.path().join(OPTIONS_FILE)).unwrap();
        file.set_modified(std::time::SystemTime::now() - Duration::from_hours(2))
            .unwrap();
        assert!(app.has_no_start_within(Duration::from_hours(1)));
        assert!(!app.has_no_start_within(Duration::from_hours(3)));
    }

    #[test]
    fn a_directory_is_recognized_by_any_path() {
        let root = tempfile::tempdir().unwrap();
        let parent = root.path().join("db");
        let link = root.path().join("link");
        fs::create_dir(&parent).unwrap();
        std::os::unix::fs::symlink(&parent, &link).unwrap();
        let on = |source: &Path, target: &str| user("", "postgres", bind(source, target));

        assert!(conflict(&on(&parent, DATA), &on(&link, DATA)));
        assert!(conflict(
            &on(&link, "/var/lib/postgresql"),
            &on(&parent.join("data"), DATA)
        ));
        assert!(!conflict(&on(&parent, "/var/lib/postgresql"), &on(&parent, DATA)));
        assert!(!conflict(&on(&parent.join("1"), DATA), &on(&parent.join("2"), DATA)));
    }

    #[test]
    fn a_wrapper_or_a_script_counts_once_the_directory_has_a_database() {
        let root = tempfile::tempdir().unwrap();
        let running = |command: &str| user("docker-entrypoint.sh", command, bind(root.path(), DATA));
        let task = |command: &str| DataUser {
            service: Some("db".to_owned()),
            ..running(command)
        };
        let wrapped = running("exec postgres");
        assert!(!conflict(&wrapped, &wrapped));
        assert!(!conflict(&task("/start"), &task("/start")));

        let subdirectory = root.path().join(USUAL_SUBDIRECTORY);
        fs::create_dir(&subdirectory).unwrap();
        fs::write(subdirectory.join(VERSION_FILE), "17").unwrap();
        assert!(conflict(&wrapped, &wrapped));
        assert!(conflict(&task("/start-2"), &task("/start")));
        assert!(conflict(&running("/start psql"), &task("/start")));
        assert!(conflict(&running("sh /start"), &task("/start")));
        assert!(conflict(&running("sh -c ./start"), &task("bash /start")));
        assert!(!conflict(&running("cat /start"), &task("/start")));
        assert!(conflict(&running("postgres"), &task("/start")));
        assert!(!conflict(&running("/backup"), &task("/start")));
        assert!(!conflict(&running("/backup"), &wrapped));
        assert!(!task("/backup").conflicts_with(&task("/backup"), || false));
    }
}
