//! Runs the steps of a procedure on hosts, and waits for their effects.
//!
//! Every step can be repeated. Ctrl-C therefore abandons a procedure wherever it is, and the same command continues it.

use std::time::Instant;

use shoal_console::error::{Error, Operation};
use shoal_console::follow::Follow;
use shoal_console::screen::Screen;
use shoal_syntax::reason::ErrorCode;

use crate::limits::MEMBERSHIP_TIMEOUT;

/// Runs steps until they end or the user presses Ctrl-C. Ask all questions first, because Ctrl-C no longer ends the
/// process afterwards.
///
/// # Errors
/// Fails with the error of a step, or with [`Error::Interrupted`].
pub async fn apply<T>(operation: Operation, steps: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::select! {
        // Ctrl-C also ends the `ssh` processes and the waits. It is polled first, so that no step reacts to their
        // errors.
        biased;
        _ = tokio::signal::ctrl_c() => Err(Error::Interrupted(operation)),
        outcome = Box::pin(steps) => outcome,
    }
}

/// Starts a wait within the steps of [`apply`].
///
/// # Errors
/// Fails if the process cannot watch for signals.
pub fn follow() -> Result<Follow, Error> {
    Follow::new(Operation::Steps, Screen::Quiet)
}

/// Repeats `is_done` until it returns true. It also tries again after a transient error, as in an election, and after a
/// conflict with a concurrent update.
///
/// # Errors
/// Fails with any other error, and after a minute. `goal` completes "gave up waiting until".
pub async fn wait_until(goal: &str, is_done: impl AsyncFn() -> Result<bool, Error>) -> Result<(), Error> {
    let mut follow = follow()?;
    let started = Instant::now();
    loop {
        let error = match is_done().await {
            Ok(true) => return Ok(()),
            Ok(false) => Error::Task {
                message: format!("gave up waiting until {goal}"),
                hint: "`shoal node ls` and `shoal doctor` show why; then run the command again".to_owned(),
            },
            Err(error) if is_version_conflict(&error) || error.is_transient() => error,
            Err(error) => return Err(error),
        };
        if started.elapsed() > MEMBERSHIP_TIMEOUT {
            return Err(error);
        }
        follow.pause().await?;
    }
}

fn is_version_conflict(error: &Error) -> bool {
    matches!(
        error,
        Error::Api {
            code: Some(ErrorCode::OutOfSequence),
            ..
        }
    )
}

/// Returns the results of a step that has run on several hosts at once.
///
/// # Errors
/// Fails with the errors of all hosts on which it has failed.
pub fn collect<T>(outcomes: Vec<Result<T, Error>>) -> Result<Vec<T>, Error> {
    let mut failures = Vec::new();
    let results = keep_failures(outcomes, &mut failures);
    Error::all(failures)?;
    Ok(results)
}

/// Like [`collect`], but adds the errors to `failures` and returns the other results.
pub fn keep_failures<T>(outcomes: Vec<Result<T, Error>>, failures: &mut Vec<Error>) -> Vec<T> {
    let mut results = Vec::new();
    for outcome in outcomes {
        match outcome {
            Ok(result) => results.push(result),
            Err(error) => failures.push(error),
        }
    }
    results
}
