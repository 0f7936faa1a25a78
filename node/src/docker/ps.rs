//! Processes of a container in the columns of `ps`, for `docker top`.

use std::fmt::Write as _;
use std::time::Duration;

use nix::unistd::{Uid, User};
use shoal_api::types::ProcessList;
use shoal_engine::Process;
use shoal_proto::model::Timestamp;
use time::OffsetDateTime;

use super::WordError;

/// What columns tell of, beside the processes.
#[derive(Debug, Clone, Copy)]
pub struct Moment {
    /// Now.
    pub now: Timestamp,
    /// The host's memory, in bytes.
    pub memory: u64,
}

/// The processes in the columns that arguments of `ps` choose: `-ef`, which is also what no arguments mean, `aux`, or
/// `-o` with names of columns.
///
/// # Errors
/// For other arguments.
pub fn process_list(arguments: &str, processes: &[Process], moment: Moment) -> Result<ProcessList, WordError> {
    let columns = columns(arguments)?;
    let row = |process| columns.iter().map(|column| (column.show)(process, moment)).collect();
    Ok(ProcessList {
        titles: columns.iter().map(|column| column.title.to_owned()).collect(),
        processes: processes.iter().map(row).collect(),
    })
}

struct Column {
    names: &'static [&'static str],
    title: &'static str,
    show: fn(&Process, Moment) -> String,
}

const FULL: &str = "uid,pid,ppid,c,stime,tty,time,cmd";
const OF_ALL_USERS: &str = "user,pid,%cpu,%mem,vsz,rss,tty,stat,start,time,command";

fn columns(arguments: &str) -> Result<Vec<&'static Column>, WordError> {
    let refused = |value: &str| {
        let known: Vec<&str> = COLUMNS.iter().flat_map(|column| column.names).copied().collect();
        WordError::new("ps_args", value, format!("-ef, aux, or -o with some of {} is expected", known.join(", ")))
    };
    let words: Vec<&str> = arguments.split_whitespace().collect();
    let wanted = match words[..] {
        [] | ["-ef" | "-f" | "ef" | "f" | "-e" | "-A"] | ["-e", "-f"] => FULL.to_owned(),
        ["aux" | "-aux" | "ax" | "u"] => OF_ALL_USERS.to_owned(),
        ["-o" | "-eo" | "o", ..] if words.len() > 1 => words[1..].join(","),
        _ => return Err(refused(arguments)),
    };
    let column = |name: &str| COLUMNS.iter().find(|column| column.names.contains(&name)).ok_or_else(|| refused(name));
    wanted.split(',').filter(|name| !name.is_empty()).map(column).collect()
}

const COLUMNS: &[Column] = &[
    Column { names: &["uid"], title: "UID", show: user_name },
    Column { names: &["user", "euser"], title: "USER", show: user_name },
    Column { names: &["pid"], title: "PID", show: |process, _| process.pid.to_string() },
    Column { names: &["ppid"], title: "PPID", show: |process, _| process.parent.to_string() },
    Column { names: &["c"], title: "C", show: |process, moment| format!("{:.0}", cpu_share(process, moment).floor()) },
    Column {
        names: &["%cpu", "pcpu"],
        title: "%CPU",
        show: |process, moment| format!("{:.1}", cpu_share(process, moment)),
    },
    Column {
        names: &["%mem", "pmem"],
        title: "%MEM",
        show: |process, moment| format!("{:.1}", memory_share(process, moment)),
    },
    Column { names: &["vsz", "vsize"], title: "VSZ", show: |process, _| (process.virtual_memory / 1024).to_string() },
    Column { names: &["rss", "rssize"], title: "RSS", show: |process, _| (process.resident_memory / 1024).to_string() },
    Column { names: &["nlwp"], title: "NLWP", show: |process, _| process.threads.to_string() },
    Column { names: &["stat", "state", "s"], title: "STAT", show: |process, _| process.state.to_string() },
    Column { names: &["stime"], title: "STIME", show: begun },
    Column { names: &["start", "start_time"], title: "START", show: begun },
    Column { names: &["etime"], title: "ELAPSED", show: |process, moment| clock(age(process, moment)) },
    Column { names: &["tty", "tt"], title: "TTY", show: terminal },
    Column { names: &["time", "cputime"], title: "TIME", show: |process, _| clock(process.cpu_time) },
    Column { names: &["comm", "ucmd"], title: "COMMAND", show: |process, _| process.name.clone() },
    Column { names: &["cmd"], title: "CMD", show: |process, _| process.command.clone() },
    Column { names: &["command", "args"], title: "COMMAND", show: |process, _| process.command.clone() },
];

/// By the host's own list of users.
fn user_name(process: &Process, _: Moment) -> String {
    let known = User::from_uid(Uid::from_raw(process.user)).ok().flatten();
    known.map_or_else(|| process.user.to_string(), |user| user.name)
}

fn terminal(process: &Process, _: Moment) -> String {
    process.terminal.map_or_else(|| "?".to_owned(), |number| format!("pts/{number}"))
}

fn age(process: &Process, moment: Moment) -> Duration {
    Duration::from_nanos(u64::try_from(moment.now.0 - process.started_at.0).unwrap_or_default())
}

/// In hundredths of one processor since it began.
fn cpu_share(process: &Process, moment: Moment) -> f64 {
    let age = age(process, moment).as_secs_f64();
    if age > 0.0 { 100.0 * process.cpu_time.as_secs_f64() / age } else { 0.0 }
}

fn memory_share(process: &Process, moment: Moment) -> f64 {
    100.0 * process.resident_memory as f64 / moment.memory.max(1) as f64
}

/// The time of day within a day, then the date; by UTC, as all times that the daemon tells.
fn begun(process: &Process, moment: Moment) -> String {
    let Ok(begun) = OffsetDateTime::from_unix_timestamp_nanos(i128::from(process.started_at.0)) else {
        return "?".to_owned();
    };
    if age(process, moment) < Duration::from_secs(24 * 60 * 60) {
        return format!("{:02}:{:02}", begun.hour(), begun.minute());
    }
    let month = begun.month().to_string();
    format!("{}{:02}", month.get(..3).unwrap_or(&month), begun.day())
}

/// `[DAYS-]HH:MM:SS`.
fn clock(span: Duration) -> String {
    let seconds = span.as_secs();
    let (days, hours, minutes) = (seconds / 86400, seconds / 3600 % 24, seconds / 60 % 60);
    let mut text = if days > 0 { format!("{days}-") } else { String::new() };
    // Writing into a string can't fail.
    let _written = write!(text, "{hours:02}:{minutes:02}:{:02}", seconds % 60);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

    fn shown(arguments: &str) -> Result<String, String> {
        let process = Process {
            pid: 42,
            parent: 7,
            user: 0,
            state: 'S',
            terminal: Some(1),
            cpu_time: Duration::from_secs(90_061),
            started_at: Timestamp(1_700_000_000 * SECOND),
            threads: 3,
            virtual_memory: 8 << 20,
            resident_memory: 1 << 20,
            name: "sleep".into(),
            command: "sleep 10".into(),
        };
        let moment = Moment { now: Timestamp(1_700_200_000 * SECOND), memory: 100 << 20 };
        let list = process_list(arguments, &[process], moment).map_err(|error| error.to_string())?;
        Ok(format!("{}\n{}", list.titles.join(" "), list.processes[0].join(" ")))
    }

    #[test]
    fn columns_are_those_of_ps() {
        for (arguments, expected) in [
            ("", "UID PID PPID C STIME TTY TIME CMD\nroot 42 7 45 Nov14 pts/1 1-01:01:01 sleep 10"),
            (
                "aux",
                "USER PID %CPU %MEM VSZ RSS TTY STAT START TIME COMMAND\n\
                 root 42 45.0 1.0 8192 1024 pts/1 S Nov14 1-01:01:01 sleep 10",
            ),
            ("-o pid,comm", "PID COMMAND\n42 sleep"),
            ("-eo pid -o etime", "-o"),
        ] {
            match shown(arguments) {
                Ok(text) => assert_eq!(text, expected),
                Err(error) => assert!(error.contains(expected) && error.contains("ps_args"), "{error}"),
            }
        }
        assert!(shown("--forest").unwrap_err().contains("-ef, aux, or -o"));
    }
}
