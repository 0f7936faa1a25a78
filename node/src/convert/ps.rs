//! Formats a container's processes in `ps` columns, for `docker top`.

use std::fmt::Write as _;
use std::time::Duration;

use nix::unistd::{Uid, User};
use shoal_api::types::ProcessList;
use shoal_engine::Process;
use shoal_proto::model::Timestamp;
use time::OffsetDateTime;

use super::ValidationError;

/// Host-wide values that some columns need.
#[derive(Debug, Clone, Copy)]
pub struct PsContext {
    pub now: Timestamp,
    /// The host's memory, in bytes.
    pub memory: u64,
}

/// Formats processes in the columns that the `ps` arguments select: `-ef` (the default), `aux`, or `-o` with column
/// names.
///
/// # Errors
/// Fails for any other arguments.
pub fn process_list(
    arguments: &str,
    processes: &[Process],
    context: PsContext,
) -> Result<ProcessList, ValidationError> {
    let columns = columns(arguments)?;
    let row = |process| columns.iter().map(|column| (column.show)(process, context)).collect();
    Ok(ProcessList {
        titles: columns.iter().map(|column| column.title.to_owned()).collect(),
        processes: processes.iter().map(row).collect(),
    })
}

struct Column {
    names: &'static [&'static str],
    title: &'static str,
    show: fn(&Process, PsContext) -> String,
}

const FULL_FORMAT: &str = "uid,pid,ppid,c,stime,tty,time,cmd";
const AUX: &str = "user,pid,%cpu,%mem,vsz,rss,tty,stat,start,time,command";

/// Returns the columns that the `ps` arguments select.
fn columns(arguments: &str) -> Result<Vec<&'static Column>, ValidationError> {
    let invalid = |value: &str| {
        let known: Vec<&str> = COLUMNS.iter().flat_map(|column| column.names).copied().collect();
        ValidationError::new(
            "ps_args",
            value,
            format!("expected -ef, aux, or -o with any of {}", known.join(", ")),
        )
    };
    // The predefined list of columns, which applies only if `-o` selects none.
    let mut format = FULL_FORMAT;
    let mut selected = Vec::new();
    let mut words = arguments.split_whitespace();
    while let Some(word) = words.next() {
        // After `-o`, further words are column names too, as in `-o pid comm`.
        if !selected.is_empty() && !word.starts_with('-') {
            selected.push(word);
            continue;
        }
        let letters = word.strip_prefix('-').unwrap_or(word);
        // In `-eopid,comm`, the flags are `e` and the list of columns is `pid,comm`.
        let (flags, list) = match letters.split_once('o') {
            Some((flags, list)) => (flags, Some(list)),
            None => (letters, None),
        };
        // Apart from `u`, these flags select processes or the output width. They are accepted and ignored, because all
        // processes are always listed in full.
        if !flags.chars().all(|flag| "Aaefuwx".contains(flag)) {
            return Err(invalid(arguments));
        }
        match list {
            // The list is the next word.
            Some("") => selected.push(words.next().ok_or_else(|| invalid(arguments))?),
            Some(list) => selected.push(list),
            None if flags.contains('u') || flags == "ax" => format = AUX,
            None => {}
        }
    }
    let names = if selected.is_empty() {
        format.to_owned()
    } else {
        selected.join(",")
    };
    let column = |name: &str| {
        COLUMNS
            .iter()
            .find(|column| column.names.contains(&name))
            .ok_or_else(|| invalid(name))
    };
    names.split(',').filter(|name| !name.is_empty()).map(column).collect()
}

const COLUMNS: &[Column] = &[
    Column {
        names: &["uid"],
        title: "UID",
        show: user_name,
    },
    Column {
        names: &["user", "euser"],
        title: "USER",
        show: user_name,
    },
    Column {
        names: &["pid"],
        title: "PID",
        show: |process, _| process.pid.to_string(),
    },
    Column {
        names: &["ppid"],
        title: "PPID",
        show: |process, _| process.parent.to_string(),
    },
    Column {
        names: &["c"],
        title: "C",
        show: |process, context| format!("{:.0}", cpu_percent(process, context).floor()),
    },
    Column {
        names: &["%cpu", "pcpu"],
        title: "%CPU",
        show: |process, context| format!("{:.1}", cpu_percent(process, context)),
    },
    Column {
        names: &["%mem", "pmem"],
        title: "%MEM",
        show: |process, context| format!("{:.1}", memory_percent(process, context)),
    },
    Column {
        names: &["vsz", "vsize"],
        title: "VSZ",
        show: |process, _| (process.virtual_memory / 1024).to_string(),
    },
    Column {
        names: &["rss", "rssize"],
        title: "RSS",
        show: |process, _| (process.resident_memory / 1024).to_string(),
    },
    Column {
        names: &["nlwp"],
        title: "NLWP",
        show: |process, _| process.threads.to_string(),
    },
    Column {
        names: &["stat", "state", "s"],
        title: "STAT",
        show: |process, _| process.state.to_string(),
    },
    Column {
        names: &["stime"],
        title: "STIME",
        show: start_time,
    },
    Column {
        names: &["start", "start_time"],
        title: "START",
        show: start_time,
    },
    Column {
        names: &["etime"],
        title: "ELAPSED",
        show: |process, context| format_duration(age(process, context)),
    },
    Column {
        names: &["tty", "tt"],
        title: "TTY",
        show: terminal,
    },
    Column {
        names: &["time", "cputime"],
        title: "TIME",
        show: |process, _| format_duration(process.cpu_time),
    },
    Column {
        names: &["comm", "ucmd"],
        title: "COMMAND",
        show: |process, _| process.name.clone(),
    },
    Column {
        names: &["cmd"],
        title: "CMD",
        show: |process, _| process.command.clone(),
    },
    Column {
        names: &["command", "args"],
        title: "COMMAND",
        show: |process, _| process.command.clone(),
    },
];

/// Looks the user up in the host's user database.
fn user_name(process: &Process, _: PsContext) -> String {
    match User::from_uid(Uid::from_raw(process.user)) {
        Ok(Some(user)) => user.name,
        Ok(None) | Err(_) => process.user.to_string(),
    }
}

fn terminal(process: &Process, _: PsContext) -> String {
    match process.terminal {
        Some(number) => format!("pts/{number}"),
        None => "?".to_owned(),
    }
}

fn age(process: &Process, context: PsContext) -> Duration {
    Duration::from_nanos(u64::try_from(context.now.0 - process.started_at.0).unwrap_or_default())
}

/// Returns the average CPU usage since the process started, as a percentage of one CPU.
fn cpu_percent(process: &Process, context: PsContext) -> f64 {
    let age = age(process, context).as_secs_f64();
    if age > 0.0 {
        100.0 * process.cpu_time.as_secs_f64() / age
    } else {
        0.0
    }
}

fn memory_percent(process: &Process, context: PsContext) -> f64 {
    100.0 * process.resident_memory as f64 / context.memory.max(1) as f64
}

/// Formats the start time: the time of day if it is within the last 24 hours, otherwise the date. Uses UTC, like all
/// times that the daemon reports.
fn start_time(process: &Process, context: PsContext) -> String {
    let Ok(started) = OffsetDateTime::from_unix_timestamp_nanos(i128::from(process.started_at.0)) else {
        return "?".to_owned();
    };
    if age(process, context) < Duration::from_secs(24 * 60 * 60) {
        return format!("{:02}:{:02}", started.hour(), started.minute());
    }
    let month = started.month().to_string();
    format!("{}{:02}", month.get(..3).unwrap_or(&month), started.day())
}

/// Formats a duration as `[DAYS-]HH:MM:SS`.
fn format_duration(span: Duration) -> String {
    let seconds = span.as_secs();
    let days = seconds / 86400;
    let hours = seconds / 3600 % 24;
    let minutes = seconds / 60 % 60;
    let mut text = if days > 0 { format!("{days}-") } else { String::new() };
    // Writing to a `String` cannot fail.
    let _written = write!(text, "{hours:02}:{minutes:02}:{:02}", seconds % 60);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

    fn render(arguments: &str) -> Result<String, String> {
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
        let context = PsContext {
            now: Timestamp(1_700_200_000 * SECOND),
            memory: 100 << 20,
        };
        let list = process_list(arguments, &[process], context).map_err(|error| error.to_string())?;
        Ok(format!("{}\n{}", list.titles.join(" "), list.processes[0].join(" ")))
    }

    #[test]
    fn columns_match_ps() {
        for (arguments, expected) in [
            (
                "",
                "UID PID PPID C STIME TTY TIME CMD\nroot 42 7 45 Nov14 pts/1 1-01:01:01 sleep 10",
            ),
            (
                "aux",
                "USER PID %CPU %MEM VSZ RSS TTY STAT START TIME COMMAND\n\
                 root 42 45.0 1.0 8192 1024 pts/1 S Nov14 1-01:01:01 sleep 10",
            ),
            ("-o pid,comm", "PID COMMAND\n42 sleep"),
            ("-eo pid -o comm", "PID COMMAND\n42 sleep"),
            ("axo pid comm", "PID COMMAND\n42 sleep"),
            ("-e -opid,comm -ww", "PID COMMAND\n42 sleep"),
        ] {
            assert_eq!(render(arguments).unwrap(), expected);
        }
        for (arguments, same) in [("waux", "aux"), ("auxww", "aux"), ("-efww", ""), ("-e -f", "")] {
            assert_eq!(render(arguments).unwrap(), render(same).unwrap());
        }
        for arguments in ["--forest", "--sort", "-o", "-o colour", "-L"] {
            assert!(
                render(arguments).unwrap_err().contains("-ef, aux, or -o"),
                "{arguments}"
            );
        }
    }
}
