//! Detects AppArmor and loads the default profile. The daemon loads it, because compiling a profile would stall the
//! only thread of the keeper (the container supervisor). `init_process::apparmor` applies a profile to a process.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

use crate::failure::{Stage, StartFailure};
use crate::spec::AppArmorProfile;

/// Returns whether the kernel enforces AppArmor and its policy can be managed from here.
pub(crate) fn is_enabled() -> bool {
    Path::new(PROFILES).exists()
        && fs::read("/sys/module/apparmor/parameters/enabled").is_ok_and(|value| value.starts_with(b"Y"))
}

/// Returns whether the default profile's network rules take effect. The parser drops them unless the profile declares
/// policy ABI 3.0, and the kernel must support them too.
pub(crate) fn mediates_sockets() -> bool {
    Path::new(POLICY_ABI).exists() && Path::new("/sys/kernel/security/apparmor/features/network_v8").exists()
}

/// Finds `apparmor_parser`.
pub(crate) fn parser() -> Option<&'static Path> {
    [
        "/usr/sbin/apparmor_parser",
        "/sbin/apparmor_parser",
        "/usr/bin/apparmor_parser",
    ]
    .into_iter()
    .map(Path::new)
    .find(|path| path.exists())
}

/// Loads the default profile if AppArmor is enabled. The first call always loads it, to replace the profile of an
/// earlier release. Later calls load it again only if it was removed from the kernel.
pub(crate) fn load_default_profile() -> Result<(), StartFailure> {
    // Concurrent starts wait here for the one that loads it.
    static LOADED: Mutex<bool> = Mutex::new(false);
    if !is_enabled() {
        return Ok(());
    }
    let mut loaded = LOADED.lock().unwrap_or_else(PoisonError::into_inner);
    if *loaded && lists_default_profile(&fs::read_to_string(PROFILES).unwrap_or_default()) {
        return Ok(());
    }
    let outcome = parser().ok_or_else(|| io::Error::other("apparmor_parser is missing; install the apparmor package"));
    outcome.and_then(run_parser).map_err(|error| StartFailure {
        stage: Stage::AppArmor,
        errno: 0,
        detail: format!(
            "AppArmor is enabled on this host, but the profile {} cannot be loaded: {error}",
            AppArmorProfile::DEFAULT_NAME
        ),
    })?;
    *loaded = true;
    Ok(())
}

/// Unloads the default profile if it is loaded and confines no process. Another daemon's containers may still use it.
pub(crate) fn unload_default_profile() -> io::Result<()> {
    let file_lists_profile = |path: &Path| lists_default_profile(&fs::read_to_string(path).unwrap_or_default());
    if !file_lists_profile(Path::new(PROFILES)) {
        return Ok(());
    }
    let mut processes = fs::read_dir("/proc")?.flatten();
    let is_in_use = processes.any(|process| file_lists_profile(&process.path().join("attr/apparmor/current")));
    if is_in_use {
        return Ok(());
    }
    let mut remove = fs::File::options()
        .write(true)
        .open("/sys/kernel/security/apparmor/.remove")?;
    remove.write_all(AppArmorProfile::DEFAULT_NAME.as_bytes())
}

fn run_parser(parser: &Path) -> io::Result<()> {
    let abi = if Path::new(POLICY_ABI).exists() {
        format!("abi \"{POLICY_ABI}\",\n")
    } else {
        String::new()
    };
    let profile = abi + DEFAULT_PROFILE;
    let mut command = Command::new(parser);
    command
        .args(["--replace", "--skip-cache"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = command.spawn()?;
    // The profile fits in the pipe, so this write cannot block. Its error is reported only if the parser succeeds,
    // because the parser's own message explains a failure better.
    let written = match child.stdin.take() {
        Some(mut stdin) => stdin.write_all(profile.as_bytes()),
        None => Ok(()),
    };
    let output = child.wait_with_output()?;
    if output.status.success() {
        return written;
    }
    let message = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!(
        "{} failed ({}): {}",
        parser.display(),
        output.status,
        message.trim()
    )))
}

/// Searches the kernel's list of profiles, or a process's label. Their lines have the form `NAME[//&NAME] (MODE)`.
fn lists_default_profile(profiles: &str) -> bool {
    let labels = profiles.lines().filter_map(|line| line.rsplit_once(" ("));
    labels
        .flat_map(|(label, _)| label.split("//&"))
        .any(|name| name == AppArmorProfile::DEFAULT_NAME)
}

const PROFILES: &str = "/sys/kernel/security/apparmor/profiles";
const POLICY_ABI: &str = "/etc/apparmor.d/abi/3.0";
const DEFAULT_PROFILE: &str = include_str!("shoal-default.apparmor");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_profile_is_found_by_its_whole_name() {
        assert!(lists_default_profile("tcpdump (enforce)\nshoal-default (complain)\n"));
        assert!(!lists_default_profile("shoal-default-old (enforce)\n"));
        assert!(DEFAULT_PROFILE.contains(&format!("\nprofile {} ", AppArmorProfile::DEFAULT_NAME)));
    }

    #[test]
    fn a_failing_parser_is_named() {
        let error = run_parser(Path::new("/bin/false")).unwrap_err().to_string();
        assert!(error.starts_with("/bin/false failed"), "{error}");
    }

    #[test]
    fn a_stacked_label_uses_the_profile() {
        assert!(lists_default_profile("shoal-default//&unconfined (mixed)\n"));
    }
}
