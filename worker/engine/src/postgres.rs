//! Keeps a second PostgreSQL server from starting on a data directory that another container of this host uses.
//!
//! PostgreSQL's lock file holds a process ID, and its second defence is a System V memory segment. Neither means anything
//! in another container, so both servers start and overwrite each other's commits. Other databases lock their files.
//!
//! A server is recognized by its command, as in the official image and those built on it. Other programs may share the
//! directory, as backup tools do.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use shoal_image::ContainerConfig;

use crate::containers::Containers;
use crate::threads::Threads;
use crate::{ContainerError, ContainerRecord, MountPoint};

const SERVER: &str = "postgres";
const OFFICIAL_ENTRY_POINT: &str = "docker-entrypoint.sh";
const LOCK_FILE: &str = "postmaster.pid";

#[derive(Debug)]
pub(crate) struct PostgresServers {
    containers: Arc<Containers>,
    threads: Threads,
    /// The IDs of the servers that are being started, and so do not count as running yet.
    starting: Mutex<Vec<String>>,
}

/// Counts a server as running until it is dropped.
#[derive(Debug)]
pub(crate) struct Claim<'a> {
    servers: &'a PostgresServers,
    id: String,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.servers.starting().retain(|id| *id != self.id);
    }
}

impl PostgresServers {
    pub(crate) fn new(containers: Arc<Containers>, threads: Threads) -> Self {
        Self {
            containers,
            threads,
            starting: Mutex::default(),
        }
    }

    /// Fails if the container is a server whose data another server uses. Otherwise the caller must keep the result
    /// until the container runs, or its start has failed. Requires the container's lock.
    pub(crate) async fn claim(&self, record: &ContainerRecord) -> Result<Option<Claim<'_>>, ContainerError> {
        let Some(server) = Server::of(record) else {
            return Ok(None);
        };
        // Of two servers that start at once, only the later one sees the other, so exactly one is refused.
        let earlier = {
            let mut starting = self.starting();
            let earlier = starting.clone();
            starting.push(record.id.clone());
            earlier
        };
        let claim = Claim {
            servers: self,
            id: record.id.clone(),
        };
        let others: Vec<Server> = self
            .containers
            .all()
            .iter()
            .filter(|view| view.state.is_running() || earlier.contains(&view.record.id))
            .filter_map(|view| Server::of(&view.record))
            .collect();
        self.threads.run(&(), move |()| server.check_alone(&others)).await?;
        Ok(Some(claim))
    }

    fn starting(&self) -> MutexGuard<'_, Vec<String>> {
        self.starting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A container that runs PostgreSQL on mounted data.
#[derive(Debug, PartialEq, Eq)]
struct Server {
    container: String,
    /// The data directory, as a path of the host.
    directory: PathBuf,
    /// The name of the volume or the host path, for messages.
    location: String,
    /// The entry point is not the official one, so it may choose another directory.
    has_wrapper: bool,
}

impl Server {
    fn of(record: &ContainerRecord) -> Option<Self> {
        Self::from_parts(&record.name, &record.config, &record.mounts)
    }

    fn from_parts(container: &str, config: &ContainerConfig, mounts: &[MountPoint]) -> Option<Self> {
        let entry_point = config.entrypoint.as_deref().unwrap_or_default();
        let command = config.cmd.as_deref().unwrap_or_default();
        let is_direct = starts_with_program(entry_point, SERVER);
        let is_official = starts_with_program(entry_point, OFFICIAL_ENTRY_POINT);
        // The official entry point passes a command that begins with an option to the server.
        let has_only_options = command.first().is_some_and(|word| word.starts_with('-'));
        let is_server = is_direct || starts_with_program(command, SERVER) || (is_official && has_only_options);
        if !is_server {
            return None;
        }

        let words = entry_point.iter().chain(command);
        let from_option = words.skip_while(|word| *word != "-D").nth(1);
        let from_variable = config.env.iter().rev().find_map(|entry| entry.strip_prefix("PGDATA="));
        let data = Path::new(from_option.map(String::as_str).or(from_variable)?);
        let mount = mounts
            .iter()
            .filter(|mount| data.starts_with(&mount.target))
            .max_by_key(|mount| Path::new(&mount.target).components().count())?;
        if !mount.writable || mount.source.as_os_str().is_empty() {
            return None;
        }
        let directory = mount.source.join(data.strip_prefix(&mount.target).ok()?);
        let location = match &mount.name {
            Some(volume) => format!("volume {volume}"),
            None => mount.source.display().to_string(),
        };
        Some(Self {
            container: container.to_owned(),
            directory,
            location,
            has_wrapper: !(entry_point.is_empty() || is_direct || is_official),
        })
    }

    /// Blocks on the file system.
    fn check_alone(&self, others: &[Self]) -> Result<(), ContainerError> {
        let uses_directory = |other: &&Self| {
            let is_there = !other.has_wrapper || other.directory.join(LOCK_FILE).exists();
            is_there && is_same_directory(&self.directory, &other.directory)
        };
        match others.iter().find(uses_directory) {
            Some(other) => Err(ContainerError::DataInUse {
                location: self.location.clone(),
                holder: other.container.clone(),
            }),
            None => Ok(()),
        }
    }
}

fn starts_with_program(words: &[String], name: &str) -> bool {
    words.first().is_some_and(|word| Path::new(word).ends_with(name))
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

    fn server(entry_point: &str, command: &str, mounts: &[MountPoint]) -> Option<Server> {
        let words = |text: &str| Some(text.split_whitespace().map(str::to_owned).collect());
        let config = ContainerConfig {
            entrypoint: words(entry_point),
            cmd: words(command),
            env: vec![format!("PGDATA={DATA}")],
            ..ContainerConfig::default()
        };
        Server::from_parts("db", &config, mounts)
    }

    fn conflicts(first: Option<Server>, second: Option<Server>) -> bool {
        second.unwrap().check_alone(&[first.unwrap()]).is_err()
    }

    #[test]
    fn only_a_command_that_starts_the_server_counts() {
        let mounts = [bind(Path::new("/srv/db"), DATA)];
        for (entry_point, command, is_server) in [
            ("docker-entrypoint.sh", "postgres", true),
            ("/docker-entrypoint.sh", "-c max_connections=200", true),
            ("/usr/bin/postgres", "", true),
            ("/wrapper", "postgres -c fsync=on", true),
            ("docker-entrypoint.sh", "psql -U postgres", false),
            ("docker-entrypoint.sh", "pg_basebackup -D /backup", false),
            ("wal-g", "--config /etc/wal-g.yaml", false),
            ("", "postgres -D /not/mounted", false),
        ] {
            let found = server(entry_point, command, &mounts);
            assert_eq!(found.is_some(), is_server, "{entry_point} {command}");
        }
    }

    #[test]
    fn a_directory_is_recognized_by_any_path() {
        let root = tempfile::tempdir().unwrap();
        let parent = root.path().join("db");
        let link = root.path().join("link");
        fs::create_dir(&parent).unwrap();
        std::os::unix::fs::symlink(&parent, &link).unwrap();
        let on = |source: &Path, target: &str| server("", "postgres", &[bind(source, target)]);

        assert!(conflicts(on(&parent, DATA), on(&link, DATA)));
        assert!(conflicts(
            on(&link, "/var/lib/postgresql"),
            on(&parent.join("data"), DATA)
        ));
        assert!(!conflicts(on(&parent, "/var/lib/postgresql"), on(&parent, DATA)));
        assert!(!conflicts(on(&parent.join("1"), DATA), on(&parent.join("2"), DATA)));
    }

    #[test]
    fn a_wrapper_counts_once_the_directory_has_a_lock_file() {
        let root = tempfile::tempdir().unwrap();
        let wrapped = || server("/wrapper", "postgres", &[bind(root.path(), DATA)]);
        assert!(!conflicts(wrapped(), wrapped()));
        fs::write(root.path().join(LOCK_FILE), "1").unwrap();
        assert!(conflicts(wrapped(), wrapped()));
    }
}
