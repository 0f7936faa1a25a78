//! Finds out whether a container's command starts a PostgreSQL server, and which data directory its settings name.
//!
//! It follows wrappers and the scripts of `sh -c`, but reads no script file. Only a word in a program's place counts,
//! because `postgres` is also the usual name of a user and a database.

use std::path::Path;

use shoal_image::ContainerConfig;

use super::shell;

/// The names of the server's program. Before version 16, the second is a link to the first.
pub(super) const SERVER_NAMES: [&str; 2] = ["postgres", "postmaster"];
const OFFICIAL_ENTRY_POINT: &str = "docker-entrypoint.sh";
const SHELLS: [&str; 4] = ["sh", "bash", "ash", "dash"];

/// The programs that take a user and a command.
const USER_SWITCHES: [&str; 2] = ["gosu", "su-exec"];
/// The programs and the shell's words that a command follows, possibly after options and assignments.
const WRAPPERS: [&str; 21] = [
    "exec",
    "export",
    "env",
    "sudo",
    "runuser",
    "setpriv",
    "nice",
    "ionice",
    "nohup",
    "timeout",
    "tini",
    "dumb-init",
    "if",
    "then",
    "else",
    "while",
    "until",
    "do",
    "{",
    "!",
    "time",
];
/// The options of wrappers whose value may be `postgres`.
const USER_OPTIONS: [&str; 8] = ["-u", "-iu", "-g", "--user", "--group", "--groups", "--reuid", "--regid"];

/// The options with which the server only prints something.
const INFORMATIVE_OPTIONS: [&str; 6] = ["--version", "-V", "--help", "-?", "--describe-config", "-C"];

/// The kind of program that a container's command runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Program {
    /// The server itself, or the official entry point that starts it.
    Server,
    /// A script or a wrapper starts the server. It may choose another directory.
    WrappedServer,
    /// A tool, or a script that does not name the server.
    #[default]
    Unknown,
}

/// What a container's entry point and command run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Command {
    /// The entry point followed by the command.
    pub(super) words: Vec<String>,
    pub(super) program: Program,
    /// The file names of the programs that it runs by a path or as a script, in their order.
    pub(super) scripts: Vec<String>,
    server_options: Vec<String>,
    assignments: Vec<String>,
}

impl Command {
    pub(super) fn of(config: &ContainerConfig) -> Self {
        let entry_point = config.entrypoint.as_deref().unwrap_or_default();
        let arguments = config.cmd.as_deref().unwrap_or_default();
        let words = [entry_point, arguments].concat();
        let mut command = Self::default();
        command.read(&words, Program::Server);
        // An unknown entry point usually ends by running its arguments.
        let is_known = |program: &String| is_client(file_name(program)) || USER_SWITCHES.contains(&file_name(program));
        if command.program == Program::Unknown && entry_point.first().is_some_and(|first| !is_known(first)) {
            command.read(arguments, Program::WrappedServer);
        }
        command.words = words;
        command
    }

    /// Reads one simple command. `kind` is the result if it is the server.
    fn read(&mut self, mut words: &[String], mut kind: Program) {
        while let [first, rest @ ..] = words {
            if file_name(first) == OFFICIAL_ENTRY_POINT {
                // It passes a command that begins with an option to the server.
                if rest.first().is_some_and(|next| next.starts_with('-')) {
                    return self.set_server(kind, rest);
                }
                words = rest;
            } else {
                words = self.read_program(first, rest, kind);
                kind = Program::WrappedServer;
            }
        }
    }

    /// Returns the command that the program runs in turn, which is empty if it is no wrapper.
    fn read_program<'a>(&mut self, program: &str, arguments: &'a [String], kind: Program) -> &'a [String] {
        let name = file_name(program);
        let has = |word: &str| arguments.iter().any(|argument| argument == word);
        if program.contains('=') {
            self.assignments.push(program.to_owned());
            arguments
        } else if SERVER_NAMES.contains(&name) {
            self.set_server(kind, arguments);
            &[]
        } else if name.starts_with("pg_ctl") && (has("start") || has("restart")) {
            self.set_server(Program::WrappedServer, arguments);
            &[]
        } else if let Some(script) = inline_script(name, arguments) {
            for words in shell::commands(script) {
                self.read(&words, Program::WrappedServer);
            }
            &[]
        } else if USER_SWITCHES.contains(&name) {
            arguments.get(1..).unwrap_or_default()
        } else if WRAPPERS.contains(&name) || SHELLS.contains(&name) {
            without_options(arguments)
        } else {
            if program.contains('/') || name.ends_with(".sh") {
                self.scripts.push(name.to_owned());
            }
            // Other wrappers, such as wait-for-it.sh, take their command after a double dash.
            match arguments.iter().position(|argument| argument == "--") {
                Some(dash) if !is_client(name) => &arguments[dash + 1..],
                Some(_) | None => &[],
            }
        }
    }

    /// Of several servers, the last counts. An earlier one only prepares the data.
    fn set_server(&mut self, kind: Program, options: &[String]) {
        let is_informative = |option: &String| INFORMATIVE_OPTIONS.contains(&option.as_str());
        if !options.iter().any(is_informative) {
            self.program = kind;
            self.server_options = options.to_vec();
        }
    }
}

/// Returns the data directory that the server's options or `PGDATA` name. A path that a shell expands is unknown.
pub(super) fn named_directory(config: &ContainerConfig) -> Option<String> {
    let command = Command::of(config);
    // A script's assignment overrides the environment.
    let variables = config.env.iter().chain(&command.assignments).rev();
    let from_variables = variables.filter_map(|entry| entry.strip_prefix("PGDATA="));
    let path = directory_option(&command.server_options)
        .into_iter()
        .chain(from_variables)
        .find(|path| !path.contains(['$', '`']))?;
    let absolute = Path::new("/").join(&config.working_dir).join(path);
    Some(absolute.to_string_lossy().into_owned())
}

/// Returns the data directory that the options of the server or of `pg_ctl` name.
fn directory_option(options: &[String]) -> Option<&str> {
    let setting = options.iter().find_map(|option| {
        let (key, value) = option.trim_start_matches('-').split_once('=')?;
        ["data_directory", "data-directory", "pgdata"]
            .contains(&key)
            .then_some(value)
    });
    let mut from_flag = options
        .iter()
        .map(String::as_str)
        .skip_while(|option| !option.starts_with("-D"));
    let flag = match from_flag.next() {
        Some("-D") => from_flag.next(),
        Some(joined) => joined.strip_prefix("-D"),
        None => None,
    };
    setting.or(flag)
}

/// Returns the value of the option `-c` of a shell or of `su`. It may be joined with other letters, as in `-ec`.
fn inline_script<'a>(name: &str, arguments: &'a [String]) -> Option<&'a String> {
    if !SHELLS.contains(&name) && !["su", "runuser"].contains(&name) {
        return None;
    }
    let is_option = |word: &String| word.starts_with('-') && !word.starts_with("--") && word.contains('c');
    // The options after a script file or a double dash belong to another program.
    let mut own = arguments
        .iter()
        .take_while(|word| *word != "--" && !word.ends_with(".sh"));
    arguments.get(own.position(is_option)? + 1)
}

/// Skips a wrapper's options, and the numbers and user names that are their values.
fn without_options(mut words: &[String]) -> &[String] {
    while let [first, rest @ ..] = words {
        if USER_OPTIONS.contains(&first.as_str()) {
            words = rest.get(1..).unwrap_or_default();
        } else if first.starts_with(|start: char| start == '-' || start.is_ascii_digit()) {
            words = rest;
        } else {
            break;
        }
    }
    words
}

fn is_client(name: &str) -> bool {
    name == "psql" || name.starts_with("pg_")
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Splits the texts as a shell would.
    pub(in crate::postgres) fn config(entry_point: &str, command: &str) -> ContainerConfig {
        ContainerConfig {
            entrypoint: shell::commands(entry_point).pop(),
            cmd: shell::commands(command).pop(),
            ..ContainerConfig::default()
        }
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
            ("/usr/bin/postmaster", "", Server),
            ("/wrapper", "postgres -c fsync=on", WrappedServer),
            ("tini -- docker-entrypoint.sh", "-c fsync=on", WrappedServer),
            ("sh docker-entrypoint.sh", "-c fsync=on", WrappedServer),
            ("wait-for-it.sh vault:80 -- postgres", "", WrappedServer),
            ("psql", "postgres", Unknown),
            ("pg_dump", "-- postgres", Unknown),
            ("gosu", "postgres psql", Unknown),
        ] {
            assert_eq!(
                Command::of(&config(entry_point, command)).program,
                program,
                "{entry_point} {command}"
            );
        }
        for command in [
            "sh -c 'exec docker-entrypoint.sh postgres'",
            "bash -ec 'postgres -N 50'",
            "sh -c 'prepare; gosu postgres postgres'",
            "sh -c 'backup.sh & postgres'",
            "sh -c 'postgres --version; pg_isready || postgres'",
            "sh -c 'su postgres -c \"postgres -N 50\"'",
            "sh -c 'if ! pg_ctl -w start; then exit; fi'",
            "env TZ=UTC postgres",
            "setpriv --reuid 999 --regid postgres --clear-groups postgres",
        ] {
            assert_eq!(
                Command::of(&config(official, command)).program,
                WrappedServer,
                "{command}"
            );
        }
        for command in [
            "postgres --version",
            "postgres -D /data -C max_connections",
            "pg_ctl status",
            "psql -U postgres -c 'VACUUM;' postgres",
            "gosu postgres pg_basebackup -D /backup",
            "sudo -u postgres pg_dump postgres",
            "su postgres -c 'psql -c postgres'",
            "env URL=postgres://postgres@db/postgres psql --host=db postgres",
            "sh -c 'chown postgres /data && su postgres -c pg_dump'",
            "sh -c 'DEST=/backup/postgres; pg_dump -U postgres \\\n postgres'",
            "wal-g --config /etc/wal-g.yaml",
        ] {
            assert_eq!(Command::of(&config(official, command)).program, Unknown, "{command}");
        }
    }

    #[test]
    fn a_directory_is_resolved_as_the_server_would() {
        for (script, directory) in [
            ("postgres -D /v/a", "/v/a"),
            ("postgres -D/v/a", "/v/a"),
            ("postgres -D /etc/postgresql -c data_directory=/v/a", "/v/a"),
            ("postgres --data-directory=/v/a", "/v/a"),
            ("pg_ctl --pgdata=/v/a start", "/v/a"),
            ("set -e\nexport PGDATA=\"/v/a\"; prepare\npostgres -h 0.0.0.0\n", "/v/a"),
            ("postgres -D db", "/data/db"),
            ("postgres -D /data/$PG_MAJOR/main", "/from-variable"),
            ("PGDATA=/data/${NAME:-db} postgres", "/from-variable"),
        ] {
            let config = ContainerConfig {
                env: vec!["PGDATA=/from-variable".to_owned()],
                working_dir: "/data".to_owned(),
                ..config("sh -c", &format!("'{script}'"))
            };
            assert_eq!(named_directory(&config).as_deref(), Some(directory), "{script}");
        }
    }
}
