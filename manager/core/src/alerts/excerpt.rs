//! Chooses the output that a message quotes, for a channel that asks for logs. Only a program knows why it fails, but its
//! output may hold secrets. It is therefore read for each message, and never becomes part of a problem.

use shoal_proto::model::{
    Activity, DrillPlan, Id, LogOptions, Problem, ProblemRecord, Rule, Service, ServiceId, Task, TaskId, TaskState,
    Timestamp,
};
use shoal_syntax::colors::without_colors;

use super::message::{shorten, without_controls};
use super::passwords::without_passwords;
use crate::limits::{
    EXCERPT_FRAMES, EXCERPT_LEAD, EXCERPT_LINE_BYTES, EXCERPT_LINES, EXCERPT_LINES_READ, EXCERPT_LONG_LINE,
};
use crate::names::task_name;
use crate::predicates::{has_failed, is_live};
use crate::store::Tables;

/// Precedes the task's name in the cause of a site's failure.
pub(crate) const LOG_OF_TASK: &str = "The log of task";

/// Describes a task that has yet to pass its first health check.
pub(crate) const NOT_HEALTHY_YET: &str = "is not healthy yet";

/// These follow the name of the task for which a site waits.
pub(crate) const SERVER_IS_BUSY: &str = "is busy, as with a slow query or too many requests";
pub(crate) const SERVER_IS_IDLE: &str =
    "is idle, so it hangs or is paused, or the requests wait, as for a lock, a blocking command, a replica or its disk";

/// The words with which common programs and log formats mark an error.
const ERROR_WORDS: [&str; 9] = [
    "error",
    "exception",
    "fatal",
    "panic",
    "[crit",
    "[emerg",
    "failed",
    "denied",
    "php warning",
];

/// The lines with which Python joins the tracebacks of chained exceptions.
const TRACEBACK_JOINTS: [&str; 2] = [
    "During handling of the above exception, another exception occurred:",
    "The above exception was the direct cause of the following exception:",
];

/// How Python, Java and Node.js begin the lines of a stack trace, which often have the word `error` in a name.
const FRAME_PREFIXES: [&str; 3] = ["raise ", "File \"", "at "];

/// The properties that Node.js prints after an error, and that only repeat it or describe PostgreSQL's own source.
const NOISY_PROPERTIES: [&str; 10] = [
    "address", "errno", "file", "length", "line", "port", "position", "routine", "severity", "syscall",
];

/// How Node.js and PHP begin the lines that surround any uncaught error.
const CRASH_BOILERPLATE: [&str; 3] = ["Node.js v", "Error.captureStackTrace(", "Stack trace:"];

/// Marks the lines with which nginx reports each step of its start and its stop.
const NGINX_NOTICE: &str = " [notice] ";

/// The last lines of a program's output, and its last errors.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Excerpt {
    /// Whose output it is, such as `shop_web.1`.
    pub name: String,
    /// The log that the shell has yet to read into it.
    pub source: Option<LogSource>,
    lines: Vec<String>,
    /// The last line was a frame of a Python library, which its source line follows.
    follows_library_frame: bool,
    /// How many of the last lines were frames of Java or Node.js in the program's own code.
    frames_in_a_row: usize,
}

/// The end of a task's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSource {
    /// A placeholder if the task has been removed.
    pub service: ServiceId,
    pub task: TaskId,
    /// Whether the task may have been removed, so that only its node's archive has the log.
    may_be_archived: bool,
    /// Set for a task that keeps running, whose last lines may be about an earlier incident.
    since: Option<Timestamp>,
    /// When the problem was recorded or the task failed. It is `None` for a task that keeps running, because a node
    /// takes the last lines before it applies this limit, and those of a busy program would all be later.
    until: Option<Timestamp>,
}

impl LogSource {
    #[must_use]
    pub fn options(&self) -> LogOptions {
        LogOptions {
            stdout: true,
            stderr: true,
            since: self.since,
            until: self.until,
            tail: Some(EXCERPT_LINES_READ),
            // A task is searched by its ID, so the archives need no service name.
            archive: self.may_be_archived.then(String::new),
            ..LogOptions::default()
        }
    }
}

impl Excerpt {
    /// Appends a line, made safe and short. If there are too many, it drops the oldest that is not an error, because
    /// an access log would otherwise hide the errors. The last two lines always stay.
    pub fn push(&mut self, text: &str) {
        let text = without_controls(&without_colors(text));
        let line = shorten(without_passwords(text.trim()), EXCERPT_LINE_BYTES);
        // Python underlines the failing part of a line with carets.
        let is_filler = !line.contains(char::is_alphanumeric) || TRACEBACK_JOINTS.contains(&line.as_str());
        let is_library_source = self.follows_library_frame && text.starts_with("    ");
        self.follows_library_frame = line.starts_with("File \"") && line.contains("/lib/python");
        let is_in_library = self.follows_library_frame || is_library_source || is_library_frame(&line);
        let is_routine = is_successful_request(&text) || line.contains(NGINX_NOTICE);
        if is_filler || is_in_library || is_crash_noise(&text) || is_routine {
            return;
        }
        // These traces begin with the failing line, which its callers must not displace.
        self.frames_in_a_row = if line.starts_with("at ") {
            self.frames_in_a_row + 1
        } else {
            0
        };
        if self.frames_in_a_row > EXCERPT_FRAMES {
            return;
        }
        self.lines
            .retain(|earlier| without_time(earlier) != without_time(&line));
        // The digits may matter, as in a status, so the first of the similar lines stays besides the latest.
        let is_similar = |earlier: &String| is_similar_error(earlier, &line);
        if self.lines.iter().filter(|earlier| is_similar(earlier)).count() > 1
            && let Some(latest) = self.lines.iter().rposition(is_similar)
        {
            self.lines.remove(latest);
        }
        if self.lines.len() == EXCERPT_LINES {
            let mut older = self.lines[..EXCERPT_LINES - 1].iter();
            let dropped = older.position(|line| !tells_of_error(line)).unwrap_or(0);
            self.lines.remove(dropped);
        }
        self.lines.push(line);
    }

    #[must_use]
    pub fn lines(&self) -> &[String] {
        &self.lines
    }

    /// Returns as many of the last lines as fit in `bytes`, under a heading. A bar marks each, so that none can pass for
    /// a line of the message.
    pub(super) fn text(&self, bytes: usize, escape: fn(&str) -> String) -> String {
        let heading = escape(&format!("\nLog of {}:", self.name));
        let mut quoted = String::new();
        for line in self.lines.iter().rev() {
            let line = escape(&format!("\n| {line}"));
            if heading.len() + line.len() + quoted.len() > bytes {
                break;
            }
            quoted.insert_str(0, &line);
        }
        if quoted.is_empty() { quoted } else { heading + &quoted }
    }
}

/// Removes a leading timestamp. Other leading numbers stay, because they may be a status or a count.
fn without_time(line: &str) -> &str {
    let start = line.find(char::is_alphabetic).unwrap_or(0);
    let is_time = |text: &[u8]| matches!(text, [b'0'..=b'9', b':', b'0'..=b'9', b'0'..=b'9', b':']);
    if line.as_bytes()[..start].windows(5).any(is_time) {
        &line[start..]
    } else {
        line
    }
}

/// The lines of one error differ in their times, addresses and counters, and so in the place at which they are cut.
fn is_similar_error(earlier: &str, line: &str) -> bool {
    if line.len() < EXCERPT_LONG_LINE || earlier.len() < EXCERPT_LONG_LINE || !tells_of_error(line) {
        return false;
    }
    let words = |line: &str| line.trim_end_matches('.').replace(char::is_numeric, "");
    let earlier = words(earlier);
    let line = words(line);
    earlier.starts_with(&line) || line.starts_with(&earlier)
}

fn is_successful_request(line: &str) -> bool {
    let status = status_word(line).and_then(|word| word.parse::<u16>().ok());
    status.is_some_and(|status| (100..400).contains(&status))
}

/// Returns the status of a line in the Common Log Format, or in the short format of Express, such as `GET / 200`.
fn status_word(line: &str) -> Option<&str> {
    if let Some((_, rest)) = line.split_once(" HTTP/") {
        let (version, rest) = rest.split_once(' ')?;
        return if version.ends_with('"') {
            rest.split(' ').next()
        } else {
            None
        };
    }
    let (method, rest) = line.split_once(" /")?;
    if !["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"].contains(&method) {
        return None;
    }
    let (_path, rest) = rest.split_once(' ')?;
    rest.split(' ').next()
}

/// Returns whether a line of a stack trace of Node.js, Ruby or PHP lies outside the program's own code.
fn is_library_frame(line: &str) -> bool {
    let is_built_in = line.contains("node:") || line.ends_with("(<anonymous>)");
    let is_of_node = line.starts_with("at ") && (is_built_in || line.contains("/node_modules/"));
    // Ruby appends an uncaught error's message to its first frame.
    let is_ruby_frame = line.contains(":in ") && line.ends_with('\'') && !line.contains("': ");
    let is_of_ruby = is_ruby_frame && (line.contains("/gems/") || line.contains("/lib/ruby/"));
    let is_of_php = line.starts_with('#') && line.contains("/vendor/");
    is_of_node || is_of_ruby || is_of_php
}

/// Returns whether a line belongs to the report of an uncaught error, but adds nothing to it.
fn is_crash_noise(text: &str) -> bool {
    let line = text.trim();
    let is_indented = text.starts_with(' ');
    let is_outermost_php_frame = line.starts_with('#') && line.ends_with(" {main}");
    let is_boilerplate = CRASH_BOILERPLATE.iter().any(|start| line.starts_with(start));
    (is_indented && is_noisy_property(line)) || is_outermost_php_frame || is_boilerplate
}

/// An error's own message may have lines with the same names, but their values are not JavaScript literals.
fn is_noisy_property(line: &str) -> bool {
    let Some((name, value)) = line.trim_end_matches(',').split_once(": ") else {
        return false;
    };
    let is_string = value.starts_with('\'') && value.ends_with('\'');
    let is_literal = is_string || value.parse::<i64>().is_ok();
    value == "undefined" || (is_literal && NOISY_PROPERTIES.contains(&name))
}

fn tells_of_error(line: &str) -> bool {
    if FRAME_PREFIXES.iter().any(|prefix| line.starts_with(prefix)) {
        return false;
    }
    let line = line.to_lowercase();
    ERROR_WORDS.iter().any(|word| line.contains(word))
}

/// Returns the excerpt for the message about an open problem. Returns `None` if no output would explain it.
pub(super) fn choose(tables: &Tables, record: &ProblemRecord) -> Option<Excerpt> {
    let problem = &record.problem;
    if problem.rule == Rule::DrillFailed {
        return of_drill(tables, problem);
    }
    if problem.rule == Rule::DataCopyProblem {
        return of_backup_command(tables, problem);
    }
    if let Some(excerpt) = of_release(tables, record) {
        return Some(excerpt);
    }
    let service = tables.service_named(&problem.subject.service)?;
    // A service with that name may since have been created in another stack.
    if service.spec.stack() != problem.subject.stack.as_deref() {
        return None;
    }
    let task = if [Rule::RouteErrors, Rule::RouteSlow].contains(&problem.rule) {
        task_in_cause(tables, service, problem).or_else(|| serving_task(tables, service, problem))?
    } else if (Rule::OutOfMemory..=Rule::JobFailed).contains(&problem.rule) {
        starting_task(tables, service, problem).or_else(|| failed_task(tables, service, record))?
    } else {
        return None;
    };
    Some(of_task(task, record))
}

fn of_task(task: &Task, record: &ProblemRecord) -> Excerpt {
    // A task that was waiting for its restart may have run and failed since the problem was recorded.
    let mut until = record.meta.created_at;
    if has_failed(task) {
        until = until.max(task.status.timestamp);
    }
    let earliest = Timestamp(record.problem.since.0 - EXCERPT_LEAD.as_nanos() as i64);
    let has_stopped = !is_live(task) || task.status.state.is_terminal();
    Excerpt {
        name: task_name(task),
        source: Some(LogSource {
            service: task.service,
            task: task.id,
            may_be_archived: record.problem.rule == Rule::ReleaseFailed,
            since: (!has_stopped).then_some(earliest),
            until: has_stopped.then_some(until),
        }),
        ..Excerpt::default()
    }
}

/// Returns the name of the task to whose log the cause refers, or else of the server for which the site waits.
fn name_in_cause(cause: &str) -> Option<&str> {
    if let Some((_, rest)) = cause.split_once(LOG_OF_TASK) {
        return rest.split_whitespace().next();
    }
    let (before, _) = cause
        .split_once(SERVER_IS_IDLE)
        .or_else(|| cause.split_once(SERVER_IS_BUSY))?;
    before.split_whitespace().next_back()
}

/// Returns the task of the site's stack whose log best explains the cause.
fn task_in_cause<'a>(tables: &'a Tables, site: &Service, problem: &Problem) -> Option<&'a Task> {
    let name = name_in_cause(&problem.cause)?;
    let services = tables.stack_services(site.spec.stack()?);
    let mut tasks = services.flat_map(|service| tables.service_tasks(service.id));
    let is_named = |task: &Task| is_live(task) && task.status.state == TaskState::Running && task_name(task) == name;
    tasks.find(|task| is_named(task)).map(AsRef::as_ref)
}

/// Returns the running task that the probe has asked, or else any.
fn serving_task<'a>(tables: &'a Tables, service: &Service, problem: &Problem) -> Option<&'a Task> {
    let is_named = |task: &Task| {
        let mut words = problem.cause.split([' ', ',']);
        words.any(|word| word.trim_end_matches('.') == task_name(task))
    };
    let running = tables
        .service_tasks(service.id)
        .filter(|task| is_live(task) && task.status.state == TaskState::Running);
    running.max_by_key(|task| is_named(task)).map(AsRef::as_ref)
}

/// Returns the task that has yet to pass its health check, if the cause is about that and not about an earlier exit.
fn starting_task<'a>(tables: &'a Tables, service: &Service, problem: &Problem) -> Option<&'a Task> {
    if !problem.cause.contains(NOT_HEALTHY_YET) {
        return None;
    }
    let mut tasks = tables.service_tasks(service.id);
    let task = tasks.find(|task| is_live(task) && task.status.state == TaskState::Starting)?;
    Some(task)
}

/// Quotes the task that has failed a release. It need not have exited. The revert has replaced it, or removed it if it
/// belonged to a new service or a `pre_start` step.
fn of_release(tables: &Tables, record: &ProblemRecord) -> Option<Excerpt> {
    let subject = &record.problem.subject;
    if record.problem.rule != Rule::ReleaseFailed {
        return None;
    }
    let revisions = tables.stack_revisions(subject.stack.as_deref()?);
    let revision = revisions.iter().rfind(|revision| revision.failure.is_some())?;
    let failure = revision.failure.as_ref()?;
    // The problem may be that of a later change, which the archived log would not explain.
    if revision.meta.updated_at.max(revision.since) + EXCERPT_LEAD < record.problem.since {
        return None;
    }
    // The stack is the subject if the revert has removed the service.
    if !subject.service.is_empty() && failure.service != subject.service {
        return None;
    }
    let id = failure.task?;
    if let Some(task) = tables.task(id) {
        return Some(of_task(task, record));
    }
    Some(Excerpt {
        name: failure.service.clone(),
        source: Some(LogSource {
            service: ServiceId::from_random(0),
            task: id,
            may_be_archived: true,
            since: None,
            until: Some(record.meta.created_at),
        }),
        ..Excerpt::default()
    })
}

/// Returns the last task that has run and failed or quit, of those that existed when the problem was recorded.
fn failed_task<'a>(tables: &'a Tables, service: &Service, record: &ProblemRecord) -> Option<&'a Task> {
    let is_related = |task: &Task| {
        let ended_at = task.status.timestamp;
        ended_at + EXCERPT_LEAD >= record.problem.since && task.meta.created_at <= record.meta.created_at
    };
    // Only a job is meant to exit with 0.
    let has_quit = |task: &Task| task.status.state == TaskState::Complete && !service.spec.mode.is_job();
    let has_run_and_failed = |task: &Task| has_failed(task) && task.status.state != TaskState::Rejected;
    let failed = tables
        .service_tasks(service.id)
        .filter(|task| (has_run_and_failed(task) || has_quit(task)) && is_related(task));
    failed.max_by_key(|task| task.status.timestamp).map(AsRef::as_ref)
}

/// A drill's container is gone, but its outcome has the end of its output.
fn of_drill(tables: &Tables, problem: &Problem) -> Option<Excerpt> {
    let mut records = tables.service_backup_records(&problem.subject.service);
    let record = records.find(|record| record.subject() == problem.subject.name)?;
    let (reason, output) = record
        .outcomes
        .get(&Activity::Drill)?
        .message
        .split_once(DrillPlan::OUTPUT)?;
    // The problem withholds the reason if the data is shared with another stack.
    if !problem.cause.contains(reason) {
        return None;
    }
    let mut excerpt = Excerpt {
        name: "the drill".to_owned(),
        ..Excerpt::default()
    };
    output.lines().for_each(|line| excerpt.push(line));
    Some(excerpt)
}

/// The error of a command before a backup ends with its output, in quotes and with escapes.
fn of_backup_command(tables: &Tables, problem: &Problem) -> Option<Excerpt> {
    const EXIT: &str = " exited with code ";
    // The problem withholds the reason if the data is shared with another stack.
    if !problem.cause.contains(EXIT) {
        return None;
    }
    let mut records = tables.service_backup_records(&problem.subject.service);
    let record = records.find(|record| record.subject() == problem.subject.name)?;
    let (_, exit) = record.outcomes.get(&Activity::Backup)?.message.split_once(EXIT)?;
    let (_code, output) = exit.split_once(": \"")?;
    let mut excerpt = Excerpt {
        name: "the backup's command".to_owned(),
        ..Excerpt::default()
    };
    for line in output.strip_suffix('"').unwrap_or(output).split("\\n") {
        excerpt.push(&line.replace("\\\"", "\""));
    }
    Some(excerpt)
}
