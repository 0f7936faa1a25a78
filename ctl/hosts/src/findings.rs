//! Collects what stands in the way of a plan, and what the user should know. Hosts with the same problem share a line.

use shoal_console::error::Error;
use shoal_console::streams::note;

/// Whether a finding stops the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Warning,
    Obstacle,
}

/// A problem that some hosts or objects have in common.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub severity: Severity,
    pub problem: String,
    pub fix: String,
    pub subjects: Vec<String>,
}

/// In the order in which they were found.
#[derive(Debug, Default)]
pub struct Findings(pub(crate) Vec<Finding>);

impl Findings {
    /// Adds an obstacle.
    pub fn refuse(&mut self, subject: &str, problem: impl Into<String>, fix: impl Into<String>) {
        self.add(Severity::Obstacle, subject, problem.into(), fix.into());
    }

    /// Adds a warning.
    pub fn warn(&mut self, subject: &str, problem: impl Into<String>, fix: impl Into<String>) {
        self.add(Severity::Warning, subject, problem.into(), fix.into());
    }

    pub(crate) fn add(&mut self, severity: Severity, subject: &str, problem: String, fix: String) {
        let is_same = |other: &&mut Finding| other.severity == severity && other.problem == problem && other.fix == fix;
        match self.0.iter_mut().find(is_same) {
            Some(same) if same.subjects.iter().any(|known| known == subject) => {}
            Some(same) => same.subjects.push(subject.to_owned()),
            None => self.0.push(Finding {
                severity,
                problem,
                fix,
                subjects: vec![subject.to_owned()],
            }),
        }
    }

    /// Returns the findings so far.
    pub fn iter(&self) -> impl Iterator<Item = &Finding> {
        self.0.iter()
    }

    /// Puts the warnings first, and orders the rest by its text.
    #[must_use]
    pub fn sorted(mut self) -> Self {
        self.0.iter_mut().for_each(|finding| finding.subjects.sort());
        self.0.sort();
        self
    }

    /// Prints the warnings, and returns the obstacles.
    #[must_use]
    pub fn report(self) -> Vec<Error> {
        let mut obstacles = Vec::new();
        for Finding {
            severity,
            problem,
            fix,
            subjects,
        } in self.0
        {
            let message = format!("{}: {problem}", subjects.join(", "));
            match severity {
                Severity::Obstacle => obstacles.push(Error::Task { message, hint: fix }),
                Severity::Warning => note(&format!("WARNING: {message}\nfix: {fix}")),
            }
        }
        obstacles
    }
}
