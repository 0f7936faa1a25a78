//! Runs the programs that the checks ask, so that one which hangs cannot withhold the whole report.

use std::io::{self, ErrorKind};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use crate::limits::{DOCTOR_PROGRAM_POLL, DOCTOR_PROGRAM_TIMEOUT};

/// Returns the exit status. Kills the program if it takes too long.
pub(super) fn status_in_time(command: &mut Command) -> io::Result<ExitStatus> {
    let output = output_within(command.stdout(Stdio::null()), DOCTOR_PROGRAM_TIMEOUT)?;
    Ok(output.status)
}

/// Like [`status_in_time`], and also returns the standard output, which must fit in a pipe.
pub(super) fn output_in_time(command: &mut Command) -> io::Result<Output> {
    output_within(command.stdout(Stdio::piped()), DOCTOR_PROGRAM_TIMEOUT)
}

fn output_within(command: &mut Command, timeout: Duration) -> io::Result<Output> {
    let mut child = command.stdin(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let deadline = Instant::now() + timeout;
    while child.try_wait()?.is_none() {
        if Instant::now() >= deadline {
            child.kill()?;
            child.wait()?;
            let message = format!("it did not exit within {timeout:?}");
            return Err(io::Error::new(ErrorKind::TimedOut, message));
        }
        std::thread::sleep(DOCTOR_PROGRAM_POLL);
    }
    child.wait_with_output()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_that_hangs_is_killed() {
        let output = output_in_time(Command::new("echo").arg("yes")).unwrap();
        assert_eq!(output.stdout, b"yes\n");

        let result = output_within(Command::new("sleep").arg("3600"), Duration::ZERO);
        assert_eq!(result.unwrap_err().kind(), ErrorKind::TimedOut);
    }
}
