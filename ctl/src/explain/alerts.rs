//! Adds the current problems to an explanation, so that it gives the same advice as `shoal status` and the alerts.

use std::fmt::Write;

use shoal_api::types::Problem;
use shoal_console::escape;
use shoal_syntax::problem::ProblemState;

/// Returns the heading and the text of each line about a problem.
pub(super) fn lines(alert: &Problem) -> [(&'static str, String); 3] {
    let title = format!("{} ({}, {})", alert.title, alert.severity, alert.state);
    [
        ("Alert:", escape::line(&title)),
        ("Cause:", escape::line(&alert.cause)),
        ("Fix:", escape::line(&alert.fix)),
    ]
}

/// Formats the firing problems that are about the service or affect it.
pub(super) fn service_text(problems: &[Problem], service: &str) -> String {
    let mut text = String::new();
    for problem in problems.iter().filter(|problem| problem.state == ProblemState::Firing) {
        let mut subjects = problem.affected.iter().chain([&problem.subject]);
        if !subjects.any(|subject| subject.service == service) {
            continue;
        }
        text.push('\n');
        for (name, value) in lines(problem) {
            let _infallible = writeln!(text, "{name:<7}{value}");
        }
    }
    text
}
