//! `shoal doctor`: shows the daemon's checks of its host. If the local daemon is not running, `shoald doctor` runs them.

use std::io::ErrorKind;
use std::process::Command;

use serde_json::Value;
use shoal_api::types::{DoctorCheck, DoctorReport, DoctorStatus};
use shoal_client::{Client, Endpoint};
use shoal_console::error::{EXIT_FAILED, EXIT_SUCCESS, Error, reason};
use shoal_console::streams::{note, print, print_formatted};

use crate::failure::CommandError;
use crate::limits::DOCTOR_PING_TIMEOUT;
use crate::output::{Inspection, decode_for_display};
use crate::shoald;
use crate::system::FormatArgs;

/// Prints the checks. The exit code is 1 if any of them is an error.
pub(crate) async fn doctor(args: FormatArgs, endpoint: Endpoint) -> Result<u8, Error> {
    let inspection = Inspection::new(args.format.as_deref())?;
    let json: Value = match connect(endpoint).await? {
        Some(client) => client.get("/shoal/doctor", ACTION).fetch().await?,
        None => {
            note("The daemon is not running, so only the host is checked. Start it with `systemctl start shoald`.");
            check_without_daemon()?
        }
    };
    let report: DoctorReport = decode_for_display(json.clone(), ACTION)?;
    if let Inspection::Pretty = inspection {
        print(&text(&report.checks))?;
    } else {
        print_formatted(&inspection.render(&[json])?)?;
    }
    let has_errors = report.checks.iter().any(|check| check.status == DoctorStatus::Error);
    Ok(if has_errors { EXIT_FAILED } else { EXIT_SUCCESS })
}

/// Returns `None` if this host could run a daemon, but none answers on the endpoint's Unix socket.
async fn connect(endpoint: Endpoint) -> Result<Option<Client>, Error> {
    if !endpoint.is_unix_socket() || !cfg!(target_os = "linux") {
        return Client::connect(endpoint).await.map(Some);
    }
    let Ok(outcome) = tokio::time::timeout(DOCTOR_PING_TIMEOUT, Client::connect(endpoint)).await else {
        return Ok(None);
    };
    match outcome {
        Ok(client) => Ok(Some(client)),
        Err(Error::Connect { source, .. }) if source.kind() != ErrorKind::PermissionDenied => Ok(None),
        Err(Error::Handshake { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

fn check_without_daemon() -> Result<Value, Error> {
    let program = shoald::program()?;
    let failed = |reason| {
        Error::from(CommandError::Doctor {
            program: program.clone(),
            reason,
        })
    };
    let output = Command::new(&program)
        .arg("doctor")
        .output()
        .map_err(|error| failed(reason(&error)))?;
    // The exit status is the same whether a check has failed or the checks could not run. So ignore the status, and
    // look at whether there is a report.
    serde_json::from_slice(&output.stdout).map_err(|_| match String::from_utf8_lossy(&output.stderr).trim() {
        "" => failed(format!("it printed no report ({})", output.status)),
        message => failed(message.to_owned()),
    })
}

/// Formats one line for each check, with the fix under each problem.
fn text(checks: &[DoctorCheck]) -> String {
    let width = checks.iter().map(|check| check.name.chars().count()).max().unwrap_or(0);
    let mut text = String::new();
    for check in checks {
        let status = match check.status {
            DoctorStatus::Ok => "ok",
            DoctorStatus::Warning => "warning",
            DoctorStatus::Error => "error",
        };
        text += &format!("{status:<7}  {:<width$}  {}\n", check.name, check.message);
        if check.status != DoctorStatus::Ok && !check.fix.is_empty() {
            text += &format!("{:<7}  {:<width$}  fix: {}\n", "", "", check.fix);
        }
    }
    text
}

const ACTION: &str = "check the host";
