//! Reads from a container's settings whether its command is a PostgreSQL server, and which data directory it has.
//!
//! It does not interpret scripts or wrappers, because they may choose another directory.

use std::path::{Path, PathBuf};

use shoal_image::ContainerConfig;

/// The name of the server's program and of its processes.
pub(super) const SERVER: &str = "postgres";
const OFFICIAL_ENTRY_POINT: &str = "docker-entrypoint.sh";

/// The data directories of the official image and of Bitnami's.
const USUAL_DIRECTORIES: [&str; 2] = ["/var/lib/postgresql/data", "/bitnami/postgresql/data"];

/// The options with which the server only prints something.
const INFORMATIVE_OPTIONS: [&str; 6] = ["--version", "-V", "--help", "-?", "--describe-config", "-C"];

/// Returns whether the command is the server itself, or the official entry point that starts it, on the directory
/// that [`data_directories`] returns.
pub(super) fn is_server(config: &ContainerConfig) -> bool {
    // A configuration file may name another data directory.
    let names_file = |option: &&str| option.contains("config_file=") || option.contains("config-file=");
    server_options(config).is_some_and(|options| !options.iter().any(names_file))
}

/// Returns the data directory that the server's options or `PGDATA` name, or else the usual ones.
pub(super) fn data_directories(config: &ContainerConfig) -> Vec<PathBuf> {
    let options = server_options(config).unwrap_or_default();
    let variable = config.env.iter().rev().find_map(|entry| entry.strip_prefix("PGDATA="));
    match directory_option(&options).or(variable) {
        Some(directory) => vec![Path::new("/").join(&config.working_dir).join(directory)],
        None => USUAL_DIRECTORIES.iter().map(PathBuf::from).collect(),
    }
}

fn server_options(config: &ContainerConfig) -> Option<Vec<&str>> {
    let words = config.entrypoint.iter().chain(&config.cmd).flatten();
    let words: Vec<&str> = words.map(String::as_str).collect();
    let runs = |word: &str, program: &str| Path::new(word).ends_with(program);
    let options = match words.as_slice() {
        [program, options @ ..] if runs(program, SERVER) => options,
        [entry_point, arguments @ ..] if runs(entry_point, OFFICIAL_ENTRY_POINT) => match arguments {
            [program, options @ ..] if runs(program, SERVER) => options,
            // The entry point passes a command that begins with an option to the server.
            [option, ..] if option.starts_with('-') => arguments,
            _ => return None,
        },
        _ => return None,
    };
    if options.iter().any(|option| INFORMATIVE_OPTIONS.contains(option)) {
        return None;
    }
    Some(options.to_vec())
}

fn directory_option<'a>(options: &[&'a str]) -> Option<&'a str> {
    let setting = options.iter().find_map(|option| {
        let (key, value) = option.trim_start_matches('-').split_once('=')?;
        ["data_directory", "data-directory"].contains(&key).then_some(value)
    });
    let mut from_flag = options.iter().copied().skip_while(|option| !option.starts_with("-D"));
    let flag = match from_flag.next() {
        Some("-D") => from_flag.next(),
        Some(joined) => joined.strip_prefix("-D"),
        None => None,
    };
    setting.or(flag)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(entry_point: &str, command: &str) -> ContainerConfig {
        let words = |text: &str| Some(text.split_whitespace().map(str::to_owned).collect());
        ContainerConfig {
            entrypoint: words(entry_point),
            cmd: words(command),
            env: vec!["PGDATA=/from-variable".to_owned()],
            working_dir: "/data".to_owned(),
            ..ContainerConfig::default()
        }
    }

    #[test]
    fn only_a_command_that_is_certain_to_start_the_server_counts() {
        for (entry_point, command, expected) in [
            (OFFICIAL_ENTRY_POINT, "postgres", true),
            (OFFICIAL_ENTRY_POINT, "-c max_connections=200", true),
            ("/usr/bin/postgres", "", true),
            (OFFICIAL_ENTRY_POINT, "postgres --version", false),
            (OFFICIAL_ENTRY_POINT, "postgres -c config_file=/etc/db.conf", false),
            (OFFICIAL_ENTRY_POINT, "psql -U postgres", false),
            ("/choose-directory.sh", "postgres", false),
            ("psql", "postgres", false),
        ] {
            let config = config(entry_point, command);
            assert_eq!(is_server(&config), expected, "{entry_point} {command}");
        }
    }

    #[test]
    fn a_directory_is_resolved_as_the_server_would() {
        for (command, directory) in [
            ("postgres -D /v/a", "/v/a"),
            ("postgres -D/v/a", "/v/a"),
            ("postgres -D /etc/postgresql -c data_directory=/v/a", "/v/a"),
            ("postgres --data-directory=/v/a", "/v/a"),
            ("postgres -D db", "/data/db"),
            ("postgres", "/from-variable"),
            ("pg_basebackup -D /backup", "/from-variable"),
        ] {
            assert_eq!(
                data_directories(&config("", command)),
                [Path::new(directory)],
                "{command}"
            );
        }
    }
}
