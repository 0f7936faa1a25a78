//! Looks up and execs the command. Error messages match Docker's.

use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::io;
use std::os::unix::fs::MetadataExt;

use crate::defaults;
use crate::failure::{Stage, StartFailure};
use crate::init_process::failure::stage_failure;
use crate::init_process::interpreter::explain_missing;
use crate::init_process::user::ResolvedUser;
use crate::plan::ProcessPlan;
use crate::sys;

/// Executes the plan's command. Returns only when that failed.
pub(super) fn execute(process: &ProcessPlan, identity: &ResolvedUser) -> Result<Never, StartFailure> {
    let environment = environment(&process.env, &identity.home);
    let arguments = c_strings(&process.args)?;
    let variables = c_strings(&environment)?;
    let arguments: Vec<&CStr> = arguments.iter().map(CString::as_c_str).collect();
    let variables: Vec<&CStr> = variables.iter().map(CString::as_c_str).collect();
    search(process, |path| {
        Err(sys::execute(&CString::new(path)?, &arguments, &variables))
    })
}

/// Keeps the last value of each variable, and sets `HOME` if it is missing or empty.
pub(super) fn environment(variables: &[String], home: &str) -> Vec<String> {
    let mut names = BTreeSet::new();
    let mut environment = Vec::new();
    for pair in variables.iter().rev() {
        let is_last_value = names.insert(pair.split('=').next());
        if is_last_value && pair != "HOME=" {
            environment.push(pair.clone());
        }
    }
    environment.reverse();
    if !environment.iter().any(|pair| pair.starts_with("HOME=")) {
        environment.push(format!("HOME={home}"));
    }
    environment
}

/// Fails as `execute` would if the command is missing or is not executable by anyone.
pub(super) fn check(process: &ProcessPlan) -> Result<(), StartFailure> {
    if process.args.is_empty() {
        return Ok(());
    }
    search(process, |path| {
        let metadata = std::fs::metadata(path)?;
        let is_executable = metadata.is_file() && metadata.mode() & 0o111 != 0;
        if is_executable {
            Ok(())
        } else {
            Err(io::Error::from_raw_os_error(libc::EACCES))
        }
    })
}

/// Returns the first success of `try_path` on the paths that the command may have.
fn search<T>(process: &ProcessPlan, try_path: impl Fn(&str) -> io::Result<T>) -> Result<T, StartFailure> {
    let name = process
        .args
        .first()
        .ok_or_else(|| stage_failure(Stage::Execute, "the container has no process"))?;
    if name.contains('/') {
        return try_path(name).map_err(|error| explicit_failure(name, &error));
    }
    // If no candidate works, the error names the first that exists but lacks its interpreter, or else the first that
    // may not be executed.
    let mut forbidden = None;
    let mut missing_interpreter = None;
    for candidate in candidates(name, &process.env) {
        let error = match try_path(&candidate) {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };
        match error.raw_os_error() {
            // As with execvp(3), a later directory may have a file of this name that can be executed.
            Some(libc::ENOENT | libc::ENOTDIR) => {
                missing_interpreter = missing_interpreter.or_else(|| explain_missing(&candidate));
            }
            Some(libc::EACCES) => forbidden = forbidden.or(Some(candidate)),
            errno => {
                return Err(StartFailure {
                    stage: Stage::Execute,
                    errno: errno.unwrap_or(0),
                    detail: candidate,
                });
            }
        }
    }
    Err(match (missing_interpreter, forbidden) {
        (Some(reason), _) => stage_failure(Stage::CommandLookup, format!("exec: {name:?}: {reason}")),
        (None, Some(path)) => StartFailure {
            stage: Stage::Execute,
            errno: libc::EACCES,
            detail: path,
        },
        (None, None) => stage_failure(
            Stage::CommandLookup,
            format!("exec: {name:?}: executable file not found in $PATH"),
        ),
    })
}

/// Returns the failure for a command that was given as a path, and so was not searched in `PATH`.
fn explicit_failure(path: &str, error: &io::Error) -> StartFailure {
    match error.raw_os_error() {
        Some(libc::ENOENT | libc::ENOTDIR) => {
            let reason = explain_missing(path).unwrap_or_else(|| format!("stat {path}: no such file or directory"));
            stage_failure(Stage::CommandLookup, format!("exec: {path:?}: {reason}"))
        }
        errno => StartFailure {
            stage: Stage::Execute,
            errno: errno.unwrap_or(0),
            detail: path.to_owned(),
        },
    }
}

/// Returns the candidate paths for a bare command name, from `PATH`.
fn candidates(name: &str, environment: &[String]) -> Vec<String> {
    let path = environment
        .iter()
        .rev()
        .find_map(|pair| pair.strip_prefix("PATH="))
        .unwrap_or(defaults::PATH);
    path.split(':')
        .map(|directory| {
            if directory.is_empty() {
                format!("./{name}")
            } else {
                format!("{directory}/{name}")
            }
        })
        .collect()
}

fn c_strings(strings: &[String]) -> Result<Vec<CString>, StartFailure> {
    strings
        .iter()
        .map(|string| {
            CString::new(string.as_str())
                .map_err(|_| stage_failure(Stage::Execute, format!("{string:?} contains a NUL byte")))
        })
        .collect()
}

/// Uninhabited type for functions that do not return on success because they exec.
pub(super) enum Never {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_name_is_searched_in_path() {
        assert_eq!(candidates("x", &["PATH=/a::/b".into()]), ["/a/x", "./x", "/b/x"]);
        assert_eq!(
            candidates("x", &[]).first().map(String::as_str),
            Some("/usr/local/sbin/x")
        );
    }
}
