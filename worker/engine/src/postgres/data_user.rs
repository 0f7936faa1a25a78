//! Recognizes the containers that may run PostgreSQL on mounted data, and decides which two would corrupt it.
//!
//! This goes by the container's settings, because two servers may start at once, and neither has a process yet.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_image::ContainerConfig;

use crate::MountPoint;

/// The names of the server's program. Before version 16, the second is a link to the first.
pub(super) const SERVER_NAMES: [&str; 2] = ["postgres", "postmaster"];
const OFFICIAL_ENTRY_POINT: &str = "docker-entrypoint.sh";

/// The data directories of the official image and of Bitnami's, for a script that sets `PGDATA` itself.
pub(super) const USUAL_DIRECTORIES: [&str; 2] = ["/var/lib/postgresql/data", "/bitnami/postgresql/data"];

/// The official image's manual advises this subdirectory, and a script may choose it unseen.
const USUAL_SUBDIRECTORY: &str = "pgdata";

const QUOTES: [char; 2] = ['"', '\''];

/// `initdb` writes this file into the data directory.
pub(super) const VERSION_FILE: &str = "PG_VERSION";

/// The server writes this file at each start, and keeps it when it stops. A base backup lacks it.
pub(super) const OPTIONS_FILE: &str = "postmaster.opts";

/// The options with which the server only prints something.
const INFORMATIVE_OPTIONS: [&str; 6] = ["--version", "-V", "--help", "-?", "--describe-config", "-C"];

/// Docker's label on the container of a service's task.
const SERVICE_LABEL: &str = "com.docker.swarm.service.id";

/// The kind of program that a container's command runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Program {
    /// The server itself, or the official entry point that starts it.
    Server,
    /// A script or a wrapper starts the server. It may choose another directory.
    WrappedServer,
    /// A tool, or a script that does not name the server.
    Unknown,
}

/// A container that can write to the directory in which PostgreSQL would keep its data.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DataUser {
    pub(super) container: String,
    /// The name of the volume or the host path, for messages.
    pub(super) location: String,
    /// The data directory, as a path of the host.
    directory: PathBuf,
    program: Program,
    service: Option<String>,
    /// The entry point followed by the command.
    words: Vec<String>,
    /// The file names of the scripts that it runs, in their order.
    scripts: Vec<String>,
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
        let (words, command_start) = command_words(config);
        let server = server_options(&words, command_start);
        let location = match &mount.name {
            Some(volume) => format!("volume {volume}"),
            None => mount.source.display().to_string(),
        };
        Some(Self {
            container: container.to_owned(),
            location,
            directory,
            program: server.map_or(Program::Unknown, |(program, _)| program),
            service: config.labels.get(SERVICE_LABEL).cloned(),
            words: words.iter().map(|word| (*word).to_owned()).collect(),
            scripts: scripts(&words, command_start),
        })
    }

    /// Returns whether this container must not start beside `running`. If the command of `running` does not name the
    /// server, `has_server` decides whether it is one. Blocks on the file system.
    pub(super) fn conflicts_with(&self, running: &Self, has_server: impl FnOnce() -> bool) -> bool {
        let may_be_server = self.names_server() || self.resembles(running);
        if !may_be_server || !self.shares_directory_with(running) {
            return false;
        }
        match running.program {
            Program::Server if self.program == Program::Server => true,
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
        if self.words.starts_with(&running.words) {
            return true;
        }
        // The earlier scripts are wrappers, which run clients too.
        let start_script = running.scripts.last();
        !running.names_server() && start_script.is_some_and(|script| self.scripts.contains(script))
    }

    /// Blocks on the file system.
    pub(super) fn shares_directory_with(&self, other: &Self) -> bool {
        is_same_directory(&self.directory, &other.directory)
    }

    pub(super) fn names_server(&self) -> bool {
        self.program != Program::Unknown
    }

    /// Returns whether a server was started on the directory at most `period` ago. Blocks on the file system.
    pub(super) fn had_server_start_within(&self, period: Duration) -> bool {
        let subdirectory = self.directory.join(USUAL_SUBDIRECTORY);
        [&self.directory, &subdirectory]
            .into_iter()
            .filter_map(|directory| fs::metadata(directory.join(OPTIONS_FILE)).ok()?.modified().ok())
            .any(|at| at.elapsed().unwrap_or_default() <= period)
    }

    /// Blocks on the file system.
    pub(super) fn has_database(&self) -> bool {
        let subdirectory = self.directory.join(USUAL_SUBDIRECTORY);
        self.directory.join(VERSION_FILE).exists() || subdirectory.join(VERSION_FILE).exists()
    }
}

/// Returns the data directory that the server's options or `PGDATA` name. A path that a shell expands is unknown.
pub(super) fn named_directory(config: &ContainerConfig) -> Option<String> {
    let (words, command_start) = command_words(config);
    let from_option = server_options(&words, command_start).and_then(|(_, options)| directory_option(options));
    // A script's assignment overrides the environment.
    let variables = config.env.iter().map(String::as_str).chain(words.iter().copied()).rev();
    let from_variables = variables.filter_map(|entry| entry.strip_prefix("PGDATA="));
    let mut paths = from_option.into_iter().chain(from_variables);
    let path = paths.find(|path| !path.contains(['$', '`']))?.trim_matches(QUOTES);
    let absolute = Path::new("/").join(&config.working_dir).join(path);
    Some(absolute.to_string_lossy().into_owned())
}

/// Returns whether two containers would choose the same data directory, however they find it.
pub(super) fn are_alike(one: &ContainerConfig, other: &ContainerConfig) -> bool {
    let service = one.labels.get(SERVICE_LABEL);
    let has_same_service = service.is_some() && service == other.labels.get(SERVICE_LABEL);
    let has_same_command = command_words(one) == command_words(other);
    (has_same_service || has_same_command) && named_directory(one) == named_directory(other)
}

/// Returns the words of the entry point followed by those of the command, and the index at which the command begins.
fn command_words(config: &ContainerConfig) -> (Vec<&str>, usize) {
    let mut words = split_words(config.entrypoint.as_deref().unwrap_or_default());
    let command_start = words.len();
    words.extend(split_words(config.cmd.as_deref().unwrap_or_default()));
    (words, command_start)
}

/// Splits arguments into words, because the script of `sh -c` is a single one. The end of a command becomes a word `;`.
fn split_words(arguments: &[String]) -> Vec<&str> {
    let mut words = Vec::new();
    for argument in arguments {
        for (index, command) in argument.split([';', '\n']).enumerate() {
            if index > 0 {
                words.push(";");
            }
            words.extend(command.split_whitespace().map(|word| word.trim_matches(QUOTES)));
        }
    }
    words
}

/// Finds the server among the words of the entry point and the command, which begins at `command_start`. Returns how it
/// is started, and the words after its name.
fn server_options<'a>(words: &'a [&'a str], command_start: usize) -> Option<(Program, &'a [&'a str])> {
    for (index, word) in words.iter().enumerate() {
        let before = &words[..index];
        let options = &words[index + 1..];
        let is_run = index == command_start || precedes_program(before);
        // The official entry point passes a command that begins with an option to the server.
        let has_only_options = options.first().is_some_and(|next| next.starts_with('-'));
        let is_server = SERVER_NAMES.iter().any(|name| is_program(word, name));
        let starts_server = (is_run && is_server) || (has_only_options && is_official(word));
        if !starts_server {
            continue;
        }
        if options.first().is_some_and(|next| INFORMATIVE_OPTIONS.contains(next)) {
            return None;
        }
        let is_wrapped = !before.iter().all(|word| is_official(word));
        let program = if is_wrapped {
            Program::WrappedServer
        } else {
            Program::Server
        };
        return Some((program, options));
    }
    None
}

/// Returns the file names of the programs that the words run by a path or as a script, except the official entry point.
fn scripts(words: &[&str], command_start: usize) -> Vec<String> {
    let mut names = Vec::new();
    for (index, word) in words.iter().enumerate() {
        let before = &words[..index];
        let is_run =
            index == command_start || precedes_program(before) || before.last().is_some_and(|last| is_shell(last));
        let is_file = word.contains('/') || word.ends_with(".sh");
        if is_run && is_file && !is_shell(word) && !is_official(word) {
            names.extend(word.rsplit('/').next().map(str::to_owned));
        }
    }
    names
}

fn is_shell(word: &str) -> bool {
    ["sh", "bash", "ash", "dash"]
        .iter()
        .any(|shell| is_program(word, shell))
}

/// Returns whether the word after these is a program to run. `postgres` is also the usual name of a user and a database.
fn precedes_program(words: &[&str]) -> bool {
    match words {
        [] => true,
        [.., switch, _user] if is_program(switch, "gosu") || is_program(switch, "su-exec") => true,
        [before @ .., "-c"] => takes_command(before),
        [before @ .., last] if is_assignment(last) => precedes_program(before),
        [.., last] => {
            is_official(last) || is_program(last, "env") || ["exec", "--", "&&", ";", "then", "else"].contains(last)
        }
    }
}

/// Returns whether the words end with a program whose option `-c` is a command.
fn takes_command(words: &[&str]) -> bool {
    let mut last_command = words.iter().rev().take_while(|word| ![";", "&&", "-c"].contains(word));
    words.last().is_some_and(|last| is_shell(last))
        || last_command.any(|word| is_program(word, "su") || is_program(word, "runuser"))
}

fn is_assignment(word: &str) -> bool {
    word.contains('=') && !word.starts_with('-')
}

fn is_official(word: &str) -> bool {
    is_program(word, OFFICIAL_ENTRY_POINT)
}

fn is_program(word: &str, name: &str) -> bool {
    Path::new(word).ends_with(name)
}

/// Returns the data directory that the server's options name.
fn directory_option<'a>(options: &[&'a str]) -> Option<&'a str> {
    let setting = options.iter().find_map(|option| {
        let option = option.trim_start_matches('-');
        option
            .strip_prefix("data_directory=")
            .or_else(|| option.strip_prefix("data-directory="))
    });
    let mut from_flag = options.iter().copied().skip_while(|option| !option.starts_with("-D"));
    let flag = match from_flag.next() {
        Some("-D") => from_flag.next(),
        Some(joined) => joined.strip_prefix("-D"),
        None => None,
    };
    setting.or(flag)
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
        let words = |text: &str| Some(text.split_whitespace().map(str::to_owned).collect());
        let config = ContainerConfig {
            entrypoint: words(entry_point),
            cmd: words(command),
            ..ContainerConfig::default()
        };
        let directory = named_directory(&config).unwrap_or(DATA.to_owned());
        DataUser::of("db", &config, &[mount], &directory).unwrap()
    }

    fn conflict(new: &DataUser, running: &DataUser) -> bool {
        new.conflicts_with(running, || true)
    }

    #[test]
    fn only_a_command_that_starts_the_server_counts() {
        use Program::{Server, Unknown, WrappedServer};
        let official = OFFICIAL_ENTRY_POINT;
        for (entry_point, command, program) in [
            (official, "postgres", Server),
            (official, "-c max_connections=200", Server),
            (official, "docker-entrypoint.sh postgres", Server),
            ("/usr/bin/postgres", "", Server),
            ("/wrapper", "postgres -c fsync=on", WrappedServer),
            ("tini -- docker-entrypoint.sh", "-c fsync=on", WrappedServer),
            (official, "sh -c 'exec docker-entrypoint.sh postgres'", WrappedServer),
            (official, "bash -c 'postgres -N 50'", WrappedServer),
            (official, "sh -c 'prepare; gosu postgres postgres'", WrappedServer),
            (official, "sh -c 'su postgres -c \"postgres -N 50\"'", WrappedServer),
            (official, "env TZ=UTC postgres", WrappedServer),
            ("/usr/bin/postmaster", "", Server),
            (official, "env PGUSER=app psql --host=db postgres", Unknown),
            (official, "su postgres -c 'psql -c postgres'", Unknown),
            (official, "postgres --version", Unknown),
            (official, "psql -U postgres postgres", Unknown),
            (official, "gosu postgres pg_basebackup -D /backup", Unknown),
            (
                official,
                "sh -c 'chown postgres /data && su postgres -c pg_dump'",
                Unknown,
            ),
            ("wal-g", "--config /etc/wal-g.yaml", Unknown),
        ] {
            let found = user(entry_point, command, bind(Path::new("/srv/db"), DATA));
            assert_eq!(found.program, program, "{entry_point} {command}");
        }
    }

    #[test]
    fn the_server_s_options_name_its_directory() {
        for options in [
            "-D /v/a",
            "-D/v/a",
            "-D /etc/postgresql -c data_directory=/v/a",
            "--data-directory=/v/a",
        ] {
            let found = user("postgres", options, bind(Path::new("/srv"), "/v"));
            assert_eq!(found.directory, Path::new("/srv/a"), "{options}");
        }
    }

    #[test]
    fn a_script_may_have_several_lines_and_set_the_directory() {
        let script = "set -e\nexport PGDATA=\"/v/a\"; prepare\npostgres -h 0.0.0.0\n";
        let config = ContainerConfig {
            cmd: Some(["sh", "-c", script].map(str::to_owned).into()),
            env: vec!["PGDATA=/v".to_owned()],
            ..ContainerConfig::default()
        };
        assert_eq!(named_directory(&config).as_deref(), Some("/v/a"));
        let found = DataUser::of("db", &config, &[bind(Path::new("/srv"), "/v")], "/v/a").unwrap();
        assert_eq!(found.program, Program::WrappedServer);
    }

    #[test]
    fn a_path_is_resolved_as_the_server_would() {
        for (command, directory) in [
            ("postgres -D db", "/data/db"),
            ("postgres -D /data/$PG_MAJOR/main", "/from-variable"),
            ("PGDATA=/data/${NAME:-db} postgres", "/from-variable"),
        ] {
            let config = ContainerConfig {
                cmd: Some(vec![command.to_owned()]),
                env: vec!["PGDATA=/from-variable".to_owned()],
                working_dir: "/data".to_owned(),
                ..ContainerConfig::default()
            };
            assert_eq!(named_directory(&config).as_deref(), Some(directory), "{command}");
        }
    }

    #[test]
    fn the_options_file_dates_the_last_start_of_a_server() {
        let root = tempfile::tempdir().unwrap();
        let app = user("", "/app", bind(root.path(), DATA));
        assert!(!app.had_server_start_within(Duration::MAX));
        let file = fs::File::create(root.path().join(OPTIONS_FILE)).unwrap();
        file.set_modified(std::time::SystemTime::now() - Duration::from_hours(2))
            .unwrap();
        assert!(!app.had_server_start_within(Duration::from_hours(1)));
        assert!(app.had_server_start_within(Duration::from_hours(3)));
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
        let running = |command: &str| user(OFFICIAL_ENTRY_POINT, command, bind(root.path(), DATA));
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
