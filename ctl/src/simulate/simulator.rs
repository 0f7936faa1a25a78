//! Runs `shoald simulate`, which uses the real manager and worker code.

use std::io::{ErrorKind, Write};
use std::process::{Command, Stdio};

use serde_json::Value;
use shoal_api::types::SimulationRequest;
use shoal_console::error::Error;

use crate::failure::CommandError;
use crate::shoald::program;

/// Runs the simulator and returns its JSON result.
pub(super) fn run(request: &SimulationRequest) -> Result<Value, Error> {
    let program = program()?;
    let run_error = |source| {
        Error::from(CommandError::Simulator {
            program: program.clone(),
            source,
        })
    };
    let request = serde_json::to_vec(request).map_err(|source| Error::Encode { action: ACTION, source })?;
    let mut command = Command::new(&program);
    command
        .arg("simulate")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().map_err(run_error)?;
    // The child reads all input before it writes. If it exits without reading, its standard error says why.
    if let Some(mut input) = child.stdin.take()
        && let Err(error) = input.write_all(&request)
        && error.kind() != ErrorKind::BrokenPipe
    {
        return Err(run_error(error));
    }
    let output = child.wait_with_output().map_err(run_error)?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        let stderr = stderr.trim();
        return Err(CommandError::Simulation {
            message: stderr.strip_prefix("shoald: ").unwrap_or(stderr).to_owned(),
        }
        .into());
    }
    serde_json::from_slice(&output.stdout).map_err(|source| Error::InvalidResponse {
        action: ACTION,
        source: source.into(),
    })
}

pub(super) const ACTION: &str = "simulate the stack";
