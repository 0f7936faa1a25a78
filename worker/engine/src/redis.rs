//! Refuses to start a Redis that would discard its data.
//!
//! With `--appendonly yes`, Redis loads only its append-only file. If it has none yet, it starts empty, and overwrites
//! its snapshot when it next saves or stops. Even the revert of that release would therefore lose the data.

use std::path::{Path, PathBuf};

use shoal_image::ContainerConfig;

use crate::host_paths::on_host;
use crate::{ContainerError, MountPoint};

const SNAPSHOT: &str = "dump.rdb";

/// The append-only file before Redis 7, and the directory of those files since.
const APPEND_ONLY_FILES: [&str; 2] = ["appendonly.aof", "appendonlydir"];

/// The options that give those files other names.
const RENAMING_OPTIONS: [&str; 3] = ["--appenddirname", "--appendfilename", "--dbfilename"];

const SERVERS: [&str; 2] = ["redis-server", "valkey-server"];

/// The entry point of the official images, which passes options on to the server.
const OFFICIAL_SCRIPT: &str = "docker-entrypoint.sh";

/// The directories of a distribution's own programs, such as `nice`, which only start the command in their arguments.
const SYSTEM_DIRECTORIES: [&str; 4] = ["/bin", "/sbin", "/usr/bin", "/usr/sbin"];

/// Programs of that kind which images add elsewhere.
const ADDED_LAUNCHERS: [&str; 5] = ["gosu", "su-exec", "tini", "tini-static", "dumb-init"];

/// The shells and system programs that a command may name without a directory.
const SYSTEM_LAUNCHERS: &str = "ash bash busybox capsh catatonit choom chpst chroot chrt dash eatmydata env envdir \
    exec flock ionice ksh linux32 linux64 nice nohup nsenter numactl prlimit rbash runcon runuser s6-setuidgid setarch \
    setpriv setsid setuidgid sg sh stdbuf strace su sudo taskset time timeout uclampset unshare zsh";

/// Returns the host's path of the data directory, if the command certainly turns the append-only file on there.
pub(crate) fn append_only_directory(config: &ContainerConfig, mounts: &[MountPoint]) -> Option<PathBuf> {
    // A shell gets the whole command as one argument.
    let arguments = config.entrypoint.iter().chain(&config.cmd).flatten();
    let words = arguments.clone().flat_map(|argument| argument.split(is_word_boundary));
    let mut words: Vec<&str> = words.map(|word| word.trim_matches(['"', '\''])).collect();
    words.retain(|word| !word.is_empty());
    let value_of = |option: &str| {
        words
            .windows(2)
            .rfind(|pair| pair[0].eq_ignore_ascii_case(option))
            .map(|pair| pair[1])
    };
    if !value_of("--appendonly")?.eq_ignore_ascii_case("yes") {
        return None;
    }
    let may_use_other_files = |word: &&str| has_extension(word, "conf") || RENAMING_OPTIONS.contains(word);
    // An earlier command of a shell script may change the directory, or convert the snapshot.
    let mut before_server = arguments.take_while(|argument| !SERVERS.contains(&argument.as_str()));
    let is_script = words.contains(&"-c") && before_server.any(|argument| has_several_commands(argument));
    if is_script || has_own_launcher(&words) || words.iter().any(may_use_other_files) {
        return None;
    }
    let working_directory = Path::new("/").join(&config.working_dir);
    let directory = working_directory.join(value_of("--dir").unwrap_or_default());
    let (mount, path) = on_host(&directory, mounts)?;
    mount.writable.then_some(path)
}

fn is_word_boundary(letter: char) -> bool {
    letter.is_whitespace() || "<>&".contains(letter)
}

/// Returns whether a shell script has a separator that is neither quoted nor part of a redirection.
fn has_several_commands(script: &str) -> bool {
    let script = script.trim().replace(">&", ">").replace("&>", ">").replace("<&", "<");
    let mut open_quote = None;
    for letter in script.chars() {
        match open_quote {
            Some(quote) if letter == quote => open_quote = None,
            None if letter == '"' || letter == '\'' => open_quote = Some(letter),
            None if ";&|\n".contains(letter) => return true,
            Some(_) | None => {}
        }
    }
    false
}

/// Returns whether the options go to or through an unknown program or script, which may convert the snapshot.
fn has_own_launcher(words: &[&str]) -> bool {
    let server = words.iter().position(|word| SERVERS.contains(&file_name(word)));
    if let Some(server) = server {
        let launchers = &words[..server];
        return has_unknown_first_program(launchers) || launchers.iter().any(|word| is_own_program(word));
    }
    // The official script starts the server if it gets only options, and otherwise runs its arguments.
    let script = words.iter().position(|word| file_name(word) == OFFICIAL_SCRIPT);
    let (launchers, arguments) = words.split_at(script.map_or(0, |script| script + 1));
    let has_only_options = arguments.first().is_some_and(|word| word.starts_with("--"));
    !has_only_options || launchers.iter().any(|word| is_own_program(word))
}

/// Only the first word is certain to be a program. A later name may be the value of a launcher's option.
fn has_unknown_first_program(launchers: &[&str]) -> bool {
    let Some(first) = launchers.iter().find(|word| file_name(word) != OFFICIAL_SCRIPT) else {
        return false;
    };
    let is_known = ADDED_LAUNCHERS.contains(first) || SYSTEM_LAUNCHERS.split(' ').any(|name| name == *first);
    let is_bare_name = !first.contains('/') && !first.starts_with('-');
    is_bare_name && !is_known
}

fn is_own_program(word: &str) -> bool {
    let name = file_name(word);
    // An option or a variable may have a path.
    if name == OFFICIAL_SCRIPT || ADDED_LAUNCHERS.contains(&name) || word.contains('=') {
        return false;
    }
    let is_outside_system = word
        .rsplit_once('/')
        .is_some_and(|(directory, _)| !SYSTEM_DIRECTORIES.contains(&directory));
    is_outside_system || has_extension(word, "sh")
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn has_extension(path: &str, extension: &str) -> bool {
    Path::new(path).extension().is_some_and(|own| own == extension)
}

/// Fails if the result of [`append_only_directory`] has a snapshot, but no append-only file. Blocks.
pub(crate) fn check_loads_snapshot(directory: &Path) -> Result<(), ContainerError> {
    let has = |name: &str| directory.join(name).symlink_metadata().is_ok();
    if !has(SNAPSHOT) || APPEND_ONLY_FILES.into_iter().any(has) {
        return Ok(());
    }
    Err(ContainerError::Invalid {
        field: "Redis option".to_owned(),
        value: "--appendonly yes".to_owned(),
        remedy: format!(
            "there is no append-only file yet, so Redis would start empty and overwrite its data in {SNAPSHOT}; run it \
             without that option, enter CONFIG SET appendonly yes in redis-cli, wait until INFO persistence shows \
             aof_rewrite_in_progress:0, and then add the option"
        ),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::host_paths::tests::bind;

    #[test]
    fn the_directory_is_known_only_from_the_command() {
        let mounts = [bind(Path::new("/volume"), "/data")];
        for (arguments, expected) in [
            ("redis-server|--appendonly|yes", Some("/volume")),
            ("sh|-c|redis-server --appendonly \"yes\"", Some("/volume")),
            ("redis-server|--AppendOnly|Yes", Some("/volume")),
            ("--dir|/data/keys|--appendonly|yes", Some("/volume/keys")),
            ("redis-server|--appendonly|yes|--dir|/tmp", None),
            ("redis-server|--appendonly|yes|--appendonly|no", None),
            ("redis-server|/etc/redis.conf|--appendonly|yes", None),
            ("redis-server|--appendonly|yes|--appenddirname|log", None),
            ("sh|-c|./convert.sh && redis-server --appendonly yes", None),
            ("/convert-and-start.sh|redis-server|--appendonly|yes", None),
            ("/usr/local/bin/docker-entrypoint.sh|--appendonly|yes", Some("/volume")),
            ("/start|--appendonly|yes", None),
            (
                "bash|-c|exec redis-server --appendonly yes &>/data/log",
                Some("/volume"),
            ),
            ("sh|-c|redis-server --appendonly yes>/dev/null <&-", Some("/volume")),
            (
                "sh|-c|redis-server --appendonly yes --requirepass 'a&b;c'",
                Some("/volume"),
            ),
            (
                "redis-server|--dir|/data|--appendonly|yes|--syslog-ident|redis-server",
                Some("/volume"),
            ),
            ("docker-entrypoint.sh|start|--appendonly|yes", None),
            (
                "docker-entrypoint.sh|setpriv|--reuid|redis|redis-server|--appendonly|yes",
                Some("/volume"),
            ),
            ("bash|--login|-c|redis-server --appendonly yes 2>&1", Some("/volume")),
            ("nice|/convert|redis-server|--appendonly|yes", None),
            ("dash|-c|exec redis-server --appendonly yes", Some("/volume")),
            (
                "/tini|--|/usr/bin/prlimit|-n1024|redis-server|--appendonly|yes",
                Some("/volume"),
            ),
            ("env|HOME=/data|redis-server|--appendonly|yes", Some("/volume")),
            ("/convert|redis-server|--appendonly|yes", None),
            ("convert|redis-server|--appendonly|yes", None),
            ("docker-entrypoint.sh|convert|redis-server|--appendonly|yes", None),
            (
                "bash|-eo|pipefail|-c|exec redis-server --appendonly yes",
                Some("/volume"),
            ),
            ("choom|-n|0|--|redis-server|--appendonly|yes", Some("/volume")),
            ("--syslog-ident|redis-server|--appendonly|yes", Some("/volume")),
            (
                "taskset|-c|0|redis-server|--requirepass|a&b|--appendonly|yes",
                Some("/volume"),
            ),
            ("timeout|1h|redis-server|--appendonly|yes", Some("/volume")),
            ("tini|-p|SIGTERM|--|redis-server|--appendonly|yes", Some("/volume")),
            ("docker-entrypoint.sh|redis-server|--appendonly|yes", Some("/volume")),
            ("gosu|redis|nice|redis-server|--appendonly|yes", Some("/volume")),
            ("redis-server", None),
        ] {
            let config = ContainerConfig {
                cmd: Some(arguments.split('|').map(str::to_owned).collect()),
                working_dir: "/data".to_owned(),
                ..ContainerConfig::default()
            };
            let directory = append_only_directory(&config, &mounts);
            assert_eq!(directory, expected.map(PathBuf::from), "{arguments}");
        }
    }

    #[test]
    fn only_a_snapshot_without_an_append_only_file_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        check_loads_snapshot(directory).unwrap();
        fs::write(directory.join(SNAPSHOT), "REDIS0010").unwrap();
        let error = check_loads_snapshot(directory).unwrap_err();
        assert!(error.to_string().contains("CONFIG SET appendonly yes"), "{error}");
        assert!(error.is_permanent(), "the release must fail, and not wait");
        fs::create_dir(directory.join("appendonlydir")).unwrap();
        check_loads_snapshot(directory).unwrap();
    }
}
