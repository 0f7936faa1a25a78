//! The command line. The options have runc's names, because engines pass them to every runtime.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::spec::ContainerId;

/// Runs containers from OCI bundles, with runc's command line
#[derive(Debug, Parser)]
#[command(name = "shoal-runtime", args_override_self = true)]
#[command(after_help = "shoald uses two more commands, keep and take-over, to run its own containers.")]
pub(super) struct Arguments {
    #[command(flatten)]
    pub(super) global: Global,
    /// Print the version
    #[arg(short, long)]
    pub(super) version: bool,
    #[command(subcommand)]
    pub(super) command: Option<Command>,
}

#[derive(Debug, Args)]
pub(super) struct Global {
    /// Directory for the state of containers; it should be on a tmpfs
    #[arg(long, value_name = "DIRECTORY", default_value = "/run/shoal-runtime")]
    pub(super) root: PathBuf,
    /// Append errors and warnings to this file
    #[arg(long, value_name = "FILE")]
    pub(super) log: Option<PathBuf>,
    /// Format of the log
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    pub(super) log_format: LogFormat,
    /// Also log debug messages
    #[arg(long)]
    pub(super) debug: bool,
    /// Create cgroups through systemd; linux.cgroupsPath is then SLICE:PREFIX:NAME
    #[arg(long)]
    pub(super) systemd_cgroup: bool,
    /// Accepted for compatibility: the runtime always needs root and a cgroup
    #[arg(long, value_name = "MODE", value_parser = ["auto", "true", "false"])]
    rootless: Option<String>,
    /// Accepted for compatibility: there are no checkpoints
    #[arg(long, hide = true)]
    criu: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum LogFormat {
    Text,
    Json,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    Table,
    Json,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(super) enum Command {
    /// Create a container, without starting its process
    Create(Create),
    /// Start the process of a created container
    Start(Target),
    /// Create and start a container, wait for it to exit, and delete it
    Run(Run),
    /// Print the state of a container as JSON
    State(Target),
    /// Send a signal to a container's init process
    Kill(Kill),
    /// Delete a container and its cgroup
    Delete {
        /// Kill the container if it is running, and succeed if it does not exist
        #[arg(short, long)]
        force: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Run another process in a container
    Exec(Box<Exec>),
    /// List the containers
    List {
        /// Output format
        #[arg(short, long, default_value = "table")]
        format: Format,
        /// Print only the IDs
        #[arg(short, long)]
        quiet: bool,
    },
    /// List a container's processes
    Ps {
        /// Output format
        #[arg(short, long, default_value = "table")]
        format: Format,
        /// The container's ID, then options for ps(1) [default: -ef]
        #[arg(value_name = "ID [PS_OPTIONS]", required = true, trailing_var_arg = true)]
        words: Vec<String>,
    },
    /// Suspend all processes of a container
    Pause(Target),
    /// Resume a paused container
    Resume(Target),
    /// Change a container's resource limits
    Update(Box<Update>),
    /// Print a container's resource usage and OOM kills as JSON lines
    Events {
        /// Time between two reports of the usage
        #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = shoal_syntax::duration::parse)]
        interval: Duration,
        /// Print the usage once and exit
        #[arg(long)]
        stats: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Write a default config.json
    Spec {
        /// The bundle's directory
        #[arg(short, long, value_name = "DIRECTORY", default_value = ".")]
        bundle: PathBuf,
        #[arg(long, hide = true)]
        rootless: bool,
    },
    /// Print the supported features as JSON
    Features,
}

#[derive(Debug, Args)]
pub(super) struct Target {
    /// The container's ID
    #[arg(value_parser = |id: &str| ContainerId::new(id))]
    pub(super) id: ContainerId,
}

// How the caller receives a new process. A doc comment would replace the help text of the commands that include it.
#[derive(Debug, Args)]
pub(super) struct Handoff {
    /// Send the master of the process's terminal to this Unix socket
    #[arg(long, value_name = "SOCKET")]
    pub(super) console_socket: Option<PathBuf>,
    /// Send a pidfd of the process to this Unix socket
    #[arg(long, value_name = "SOCKET")]
    pub(super) pidfd_socket: Option<PathBuf>,
    /// Write the PID of the process to this file
    #[arg(long, value_name = "FILE")]
    pub(super) pid_file: Option<PathBuf>,
    /// Pass this many descriptors to the process, starting at 3
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    pub(super) preserve_fds: u16,
}

#[derive(Debug, Args)]
pub(super) struct Create {
    /// The directory that contains config.json
    #[arg(short, long, value_name = "DIRECTORY", default_value = ".")]
    pub(super) bundle: PathBuf,
    #[command(flatten)]
    pub(super) handoff: Handoff,
    /// Do not use pivot_root, which fails on an initial RAM disk; less secure
    #[arg(long)]
    pub(super) no_pivot: bool,
    /// Let the container inherit the caller's session keyring
    #[arg(long)]
    pub(super) no_new_keyring: bool,
    #[command(flatten)]
    pub(super) target: Target,
}

#[derive(Debug, Args)]
pub(super) struct Run {
    /// Return as soon as the container runs
    #[arg(short, long)]
    pub(super) detach: bool,
    /// Do not delete the container when it exits
    #[arg(long)]
    pub(super) keep: bool,
    /// Do not reap the container's orphaned processes
    #[arg(long)]
    pub(super) no_subreaper: bool,
    #[command(flatten)]
    pub(super) create: Create,
}

#[derive(Debug, Args)]
pub(super) struct Kill {
    /// Signal all processes of the container, and succeed if it has stopped
    #[arg(short, long)]
    pub(super) all: bool,
    #[command(flatten)]
    pub(super) target: Target,
    /// A name or a number
    #[arg(default_value = "SIGTERM")]
    pub(super) signal: String,
}

#[derive(Debug, Args)]
pub(super) struct Exec {
    /// Read the process from this JSON file instead of the command line
    #[arg(short, long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["cwd", "env", "user", "additional_gids", "cap", "apparmor", "process_label"])]
    pub(super) process: Option<PathBuf>,
    /// Working directory in the container
    #[arg(long, value_name = "DIRECTORY")]
    pub(super) cwd: Option<String>,
    /// Set an environment variable
    #[arg(short, long, value_name = "NAME=VALUE")]
    pub(super) env: Vec<String>,
    /// Allocate a pseudo-terminal
    #[arg(short, long)]
    pub(super) tty: bool,
    /// Run as this numeric user and group
    #[arg(short, long, value_name = "UID[:GID]", value_parser = user)]
    pub(super) user: Option<(u32, Option<u32>)>,
    /// Add a supplementary group
    #[arg(short = 'g', long, value_name = "GID", value_parser = numeric_id)]
    pub(super) additional_gids: Vec<u32>,
    /// Add a capability, such as CAP_NET_ADMIN
    #[arg(short, long, value_name = "CAPABILITY")]
    pub(super) cap: Vec<String>,
    /// AppArmor profile
    #[arg(long, value_name = "PROFILE")]
    pub(super) apparmor: Option<String>,
    /// SELinux label
    #[arg(long, value_name = "LABEL")]
    pub(super) process_label: Option<String>,
    /// Prevent the process from gaining privileges
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) no_new_privs: Option<bool>,
    /// Run in an existing cgroup below the container's
    #[arg(long, value_name = "[CONTROLLERS:]PATH")]
    pub(super) cgroup: Vec<String>,
    /// If the container is paused, wait until it is resumed
    #[arg(long)]
    pub(super) ignore_paused: bool,
    /// Return as soon as the process runs
    #[arg(short, long)]
    pub(super) detach: bool,
    #[command(flatten)]
    pub(super) handoff: Handoff,
    /// The container's ID, then the command and its arguments
    #[arg(value_name = "ID [COMMAND]", required = true, trailing_var_arg = true)]
    pub(super) words: Vec<String>,
}

#[derive(Debug, Args)]
#[command(
    allow_negative_numbers = true,
    after_help = "A SIZE is in bytes, or has a suffix: 512m. -1 means unlimited."
)]
pub(super) struct Update {
    /// Read linux.resources from this JSON file, or from standard input with -; other options override it
    #[arg(short, long, value_name = "FILE")]
    pub(super) resources: Option<PathBuf>,
    /// Memory limit
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(super) memory: Option<i64>,
    /// Memory that is protected from reclaim
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(super) memory_reservation: Option<i64>,
    /// Limit on memory plus swap
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(super) memory_swap: Option<i64>,
    /// Relative CPU weight, from 2 to 262144
    #[arg(long, value_name = "SHARES")]
    pub(super) cpu_share: Option<u64>,
    /// CPU time per period
    #[arg(long, value_name = "MICROSECONDS")]
    pub(super) cpu_quota: Option<i64>,
    /// Length of a period
    #[arg(long, value_name = "MICROSECONDS")]
    pub(super) cpu_period: Option<u64>,
    /// Unused CPU time that can be carried over to a later period
    #[arg(long, value_name = "MICROSECONDS")]
    pub(super) cpu_burst: Option<u64>,
    /// Real-time CPU time per period
    #[arg(long, value_name = "MICROSECONDS")]
    pub(super) cpu_rt_runtime: Option<i64>,
    /// Length of a real-time period
    #[arg(long, value_name = "MICROSECONDS")]
    pub(super) cpu_rt_period: Option<u64>,
    /// With 1, run only when the CPU is otherwise idle
    #[arg(long, value_name = "0|1")]
    pub(super) cpu_idle: Option<i64>,
    /// CPUs that may be used, as in 0-3,7
    #[arg(long, value_name = "LIST")]
    pub(super) cpuset_cpus: Option<String>,
    /// Memory nodes that may be used
    #[arg(long, value_name = "LIST")]
    pub(super) cpuset_mems: Option<String>,
    /// Maximum number of processes and threads
    #[arg(long, value_name = "COUNT")]
    pub(super) pids_limit: Option<i64>,
    /// Relative block I/O weight, from 10 to 1000
    #[arg(long, value_name = "WEIGHT")]
    pub(super) blkio_weight: Option<u16>,
    #[command(flatten)]
    pub(super) target: Target,
}

/// Parses a UID or GID. `u32::MAX` is rejected, because setresuid(2) takes it to mean "leave the ID unchanged".
fn numeric_id(text: &str) -> Result<u32, &'static str> {
    match text.parse::<u32>() {
        Ok(id) if id != u32::MAX && !text.starts_with('+') => Ok(id),
        _ => Err("use a number from 0 to 4294967294"),
    }
}

/// Parses `UID[:GID]`.
fn user(text: &str) -> Result<(u32, Option<u32>), &'static str> {
    match text.split_once(':') {
        Some((uid, gid)) => Ok((numeric_id(uid)?, Some(numeric_id(gid)?))),
        None => Ok((numeric_id(text)?, None)),
    }
}

/// Parses a size such as `512m` into bytes. `-1` is kept, because it means unlimited in `linux.resources` too.
fn size(text: &str) -> Result<i64, &'static str> {
    if text == "-1" {
        return Ok(-1);
    }
    let bytes = shoal_syntax::size::parse(text).ok();
    bytes
        .and_then(|bytes| i64::try_from(bytes).ok())
        .ok_or("use a size such as 512m, or -1 for no limit")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_definition_is_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn options_after_the_id_belong_to_the_command() {
        let line = "shoal-runtime --rootless=false exec -e A=1 -e B=2 web -t ls -d";
        let Some(Command::Exec(exec)) = Arguments::parse_from(line.split(' ')).command else {
            panic!()
        };
        assert_eq!(
            (exec.env.len(), exec.tty, exec.words.join(" ")),
            (2, false, "web -t ls -d".to_owned())
        );
    }

    #[test]
    fn users_are_parsed_strictly() {
        assert_eq!(
            (user("1"), user("0:4294967294")),
            (Ok((1, None)), Ok((0, Some(u32::MAX - 1))))
        );
        for bad in [
            "",
            "1:",
            ":1",
            "root",
            "-1",
            "+1",
            "4294967295",
            "4294967296",
            "1:2:3",
            "1\0",
            " 1",
        ] {
            assert!(user(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn sizes_are_binary() {
        for (text, bytes) in [
            ("7", 7),
            ("2k", 2048),
            ("1.5G", 3 << 29),
            ("3MiB", 3 << 20),
            ("1tb", 1 << 40),
            ("-1", -1),
        ] {
            assert_eq!(size(text), Ok(bytes));
        }
        for bad in ["", "m", "-2", "1x", "nan", "inf", "9999999p"] {
            assert!(size(bad).is_err(), "{bad:?}");
        }
    }
}
