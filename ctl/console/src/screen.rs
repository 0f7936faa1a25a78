//! Displays progress lines: updated in place on a terminal, and otherwise as one plain line per change.

use std::collections::HashMap;
use std::io::{self, IsTerminal};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Instant;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::error::Error;
use crate::escape;
use crate::limits::EVIDENCE_INTERVAL;
use crate::streams::{is_terminal, print_error_line, print_line};

/// A progress line, identified across updates by its `id`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    pub id: String,
    pub text: String,
    /// The current and total amounts.
    pub bar: Option<(u64, u64)>,
    /// The text changes at every poll, so without a terminal it is printed only every [`EVIDENCE_INTERVAL`].
    pub changes_often: bool,
}

impl Line {
    /// Creates a line without a progress bar.
    pub fn new(id: impl Into<String>, text: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            text: text.into(),
            bar: None,
            changes_often: false,
        }
    }
}

/// Where progress is shown.
#[derive(Debug)]
pub enum Screen {
    /// Lines are updated in place.
    Terminal {
        lines: MultiProgress,
        bars: HashMap<String, ProgressBar>,
        print: PrintLine,
    },
    /// A line is printed again whenever its text changes.
    Plain {
        /// What was last printed for each ID.
        last: HashMap<String, PrintedLine>,
        print: PrintLine,
    },
    Quiet,
}

/// What a plain screen remembers of a line, to avoid repeating it.
#[derive(Debug)]
pub struct PrintedLine {
    /// The text by which a repeat is recognized: the whole line, or only the prefix [`COUNTDOWN`] for a countdown.
    key: String,
    /// Until then, a line that changes often is not printed again.
    quiet_until: Option<Instant>,
}

impl PrintedLine {
    /// Returns whether `line` is not worth printing, because it repeats this one or follows it too soon.
    fn suppresses(&self, line: &Line, key: &str) -> bool {
        let is_too_soon = line.changes_often && self.quiet_until.is_some_and(|until| Instant::now() < until);
        self.key == key || is_too_soon
    }
}

type PrintLine = fn(&str) -> Result<(), Error>;

/// A limit on the progress output of the whole process, which a flag such as `--progress` sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restriction {
    Plain = 1,
    Quiet = 2,
}

/// The strictest [`Restriction`] so far, as its number, or 0 if there is none.
static RESTRICTION: AtomicU8 = AtomicU8::new(0);

/// Applies to the screens that are created afterwards. Of several restrictions, the strictest holds.
pub fn restrict(restriction: Restriction) {
    RESTRICTION.fetch_max(restriction as u8, Ordering::Relaxed);
}

fn is_restricted_to(restriction: Restriction) -> bool {
    RESTRICTION.load(Ordering::Relaxed) == restriction as u8
}

impl Screen {
    /// Creates the screen that suits standard output, or one that shows nothing if `quiet` is set.
    pub fn new(quiet: bool) -> Self {
        if quiet || is_restricted_to(Restriction::Quiet) {
            Self::Quiet
        } else if is_terminal() && !is_restricted_to(Restriction::Plain) {
            let lines = MultiProgress::with_draw_target(ProgressDrawTarget::stdout());
            Self::Terminal {
                lines,
                bars: HashMap::new(),
                print: print_line,
            }
        } else {
            Self::Plain {
                last: HashMap::new(),
                print: print_line,
            }
        }
    }

    /// Like [`Self::new`], for a command whose standard output is its result.
    pub fn on_stderr(quiet: bool) -> Self {
        if quiet || is_restricted_to(Restriction::Quiet) {
            Self::Quiet
        } else if io::stderr().is_terminal() && !is_restricted_to(Restriction::Plain) {
            let lines = MultiProgress::with_draw_target(ProgressDrawTarget::stderr());
            Self::Terminal {
                lines,
                bars: HashMap::new(),
                print: print_error_line,
            }
        } else {
            Self::Plain {
                last: HashMap::new(),
                print: print_error_line,
            }
        }
    }

    /// Returns whether the process shows no progress, whatever a command asks for.
    pub fn is_silenced() -> bool {
        is_restricted_to(Restriction::Quiet)
    }

    /// Returns whether lines are updated in place. Only then should they show counts, so that a pipe gets few lines.
    pub fn is_live(&self) -> bool {
        matches!(self, Self::Terminal { .. })
    }

    /// Replaces the displayed lines with `shown`, removing any others.
    pub fn replace(&mut self, shown: &[Line]) -> Result<(), Error> {
        if let Self::Terminal { lines, bars, .. } = self {
            bars.retain(|id, bar| {
                let kept = shown.iter().any(|line| line.id == *id);
                if !kept {
                    lines.remove(bar);
                }
                kept
            });
        }
        shown.iter().try_for_each(|line| self.show(line))
    }

    /// Shows one line, replacing an earlier one with the same ID.
    pub fn show(&mut self, line: &Line) -> Result<(), Error> {
        match self {
            Self::Quiet => {}
            Self::Plain { last, print } => {
                // A countdown is useful only on a terminal, so print just its first line.
                let key = if line.text.starts_with(COUNTDOWN) {
                    COUNTDOWN
                } else {
                    &line.text
                };
                let is_suppressed = last.get(&line.id).is_some_and(|printed| printed.suppresses(line, key));
                if !key.is_empty() && !is_suppressed {
                    let quiet_until = line.changes_often.then(|| Instant::now() + EVIDENCE_INTERVAL);
                    last.insert(
                        line.id.clone(),
                        PrintedLine {
                            key: key.to_owned(),
                            quiet_until,
                        },
                    );
                    print(&format!("{}: {}", line.id, line.text))?;
                }
            }
            Self::Terminal { lines, bars, .. } => {
                let added = || lines.add(ProgressBar::new(1).with_prefix(escape::line(&line.id)));
                draw(bars.entry(line.id.clone()).or_insert_with(added), line);
            }
        }
        Ok(())
    }

    /// Prints a permanent line that progress updates do not overwrite.
    pub fn print_line(&mut self, text: &str) -> Result<(), Error> {
        match self {
            Self::Quiet => Ok(()),
            Self::Plain { print, .. } => print(text),
            Self::Terminal { lines, print, .. } => lines.suspend(|| print(text)),
        }
    }

    /// Leaves the lines on screen, so that later output appears below them.
    pub fn close(&mut self) {
        if let Self::Terminal { bars, .. } = self {
            for bar in bars.values() {
                bar.abandon();
            }
        }
    }
}

fn draw(bar: &ProgressBar, line: &Line) {
    let template = if line.bar.is_some() {
        "{prefix}: {msg:10} [{bar:50}]"
    } else {
        "{prefix}: {msg}"
    };
    // These templates are valid. If one were not, the default style would still show the line.
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_spinner());
    bar.set_style(style.progress_chars("=> "));
    bar.set_message(escape::line(&line.text));
    if let Some((current, total)) = line.bar {
        bar.set_length(total);
        bar.set_position(current);
    }
    bar.tick();
}

/// The start of the line that counts down the seconds for which a converged service must stay stable.
pub const COUNTDOWN: &str = "Waiting ";
