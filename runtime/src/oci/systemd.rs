//! Asks systemd to manage a container's scope, by running its D-Bus client `busctl`.

use std::io;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::cgroup::{self, CgroupLocation, Property, Scope, property};
use crate::limits::SCOPE_TIMEOUT;
use crate::oci::error::{Context, Result};

/// Starts the scope with the process `pid` in it, and waits until systemd has set up its cgroup.
pub(super) fn start(scope: &Scope, location: &CgroupLocation, pid: u32, limits: &[Property]) -> Result<()> {
    let mut properties = vec![
        property("Description", "s", ["OCI container"]),
        property("Slice", "s", [&scope.slice]),
        // An array begins with its length.
        property("PIDs", "au", [1, pid]),
        property("Delegate", "b", [true]),
        property("DefaultDependencies", "b", [false]),
        // Otherwise a failed unit would keep its name.
        property("CollectMode", "s", ["inactive-or-failed"]),
    ];
    let io_kind = if location.v2 { "IO" } else { "BlockIO" };
    let accounting = ["CPU", "Memory", "Tasks", io_kind];
    properties.extend(accounting.map(|kind| property(&format!("{kind}Accounting"), "b", [true])));
    properties.extend_from_slice(limits);

    // The arguments are the unit's name, the job mode, the properties, and an empty array of auxiliary units.
    let words = [
        vec![scope.unit.clone(), "fail".to_owned()],
        array(&properties),
        vec!["0".to_owned()],
    ]
    .concat();
    let deadline = Instant::now() + SCOPE_TIMEOUT;
    let what = format!("start the systemd unit {}", scope.unit);
    loop {
        match call("StartTransientUnit", "ssa(sv)a(sa(sv))", &words) {
            // The empty scope of an earlier container with this name is still being stopped.
            Err(error) if error.to_string().contains("already") && Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(50));
            }
            outcome => break outcome.context(&what)?,
        }
    }

    // The call only queues a job. systemd moves the process after it has written the limits, so the scope is ready
    // once the process appears in the hierarchy that systemd itself manages.
    let mut systemd_cgroup = location.clone();
    systemd_cgroup.directories = match location.directory("name=systemd") {
        Some(directory) => vec![(directory.to_owned(), Vec::new())],
        None => Vec::new(),
    };
    while !cgroup::all_pids(&systemd_cgroup).contains(&pid) {
        if Instant::now() > deadline {
            return Err(io::Error::other("it did not start in time; see systemd's journal")).context(what);
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

/// Changes the properties of a running scope.
pub(super) fn set_properties(scope: &Scope, properties: &[Property]) -> Result<()> {
    // `true` is the argument `runtime`: the change is not kept across a reboot.
    let words = [vec![scope.unit.clone(), "true".to_owned()], array(properties)].concat();
    call("SetUnitProperties", "sba(sv)", &words).context(format_args!("update the systemd unit {}", scope.unit))
}

/// Succeeds if the scope does not exist. systemd stops it by itself when it notices that it is empty.
pub(super) fn stop(scope: &Scope) -> Result<()> {
    match call("StopUnit", "ss", &[scope.unit.clone(), "replace".to_owned()]) {
        Err(error) if error.to_string().contains("not loaded") => Ok(()),
        outcome => outcome.context(format_args!("stop the systemd unit {}", scope.unit)),
    }
}

/// Returns the words of a D-Bus array as `busctl` takes it: the number of items, and then the items.
fn array(properties: &[Property]) -> Vec<String> {
    [vec![properties.len().to_string()], properties.concat()].concat()
}

/// Calls a method of systemd's manager. `signature` gives the D-Bus types of the arguments that `words` spell out.
fn call(method: &str, signature: &str, words: &[String]) -> io::Result<()> {
    let output = Command::new("busctl")
        .args([
            "--system",
            "--",
            "call",
            "org.freedesktop.systemd1",
            "/org/freedesktop/systemd1",
        ])
        .args(["org.freedesktop.systemd1.Manager", method, signature])
        .args(words)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| io::Error::other(format!("--systemd-cgroup needs systemd's busctl: {}", error.kind())))?;
    let message = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!("busctl: {}", message.trim())))
    }
}
