//! Asks systemd to manage a container's scope, by running its D-Bus client `busctl`.
//!
//! A *scope* is a systemd unit that owns the cgroup of processes which systemd did not start. The methods are described
//! in `org.freedesktop.systemd1(5)`.
//!
//! `busctl` takes a D-Bus signature, and then the values as separate words. In a signature, `s` is a string, `b` a
//! boolean, `u` a `u32`, `v` a variant, `(...)` a struct, and `a` an array of what follows. A list of properties is
//! therefore `a(sv)`. An array is written as its length, followed by its items.

use std::io;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::cgroup::{self, CgroupLocation, Property, Scope, property};
use crate::limits::SCOPE_TIMEOUT;
use crate::oci::error::{Context, Result};

/// Starts the scope with the process `pid` in it, and waits until systemd has set up its cgroup.
pub(super) fn start(scope: &Scope, location: &CgroupLocation, pid: u32, limits: &[Property]) -> Result<()> {
    let mut properties = base_properties(scope, location, pid);
    properties.extend_from_slice(limits);

    let deadline = Instant::now() + SCOPE_TIMEOUT;
    let what = format!("start the systemd unit {}", scope.unit);
    queue_start_job(scope, &properties, deadline).context(&what)?;
    wait_until_in_scope(location, pid, deadline).context(what)
}

/// Returns the properties of a new scope, apart from its resource limits.
fn base_properties(scope: &Scope, location: &CgroupLocation, pid: u32) -> Vec<Property> {
    let io_accounting = if location.v2 {
        "IOAccounting"
    } else {
        "BlockIOAccounting"
    };
    vec![
        property("Description", "s", ["OCI container"]),
        property("Slice", "s", [&scope.slice]),
        // An array begins with its length.
        property("PIDs", "au", [1, pid]),
        property("Delegate", "b", [true]),
        property("DefaultDependencies", "b", [false]),
        // Otherwise a failed unit would keep its name.
        property("CollectMode", "s", ["inactive-or-failed"]),
        property("CPUAccounting", "b", [true]),
        property("MemoryAccounting", "b", [true]),
        property("TasksAccounting", "b", [true]),
        property(io_accounting, "b", [true]),
    ]
}

/// Asks systemd to create the scope, which it does asynchronously. Retries until `deadline` while the name is taken.
fn queue_start_job(scope: &Scope, properties: &[Property], deadline: Instant) -> io::Result<()> {
    let job_mode = "fail";
    let auxiliary_units = array(&[]);
    let mut words = vec![scope.unit.clone(), job_mode.to_owned()];
    words.extend(array(properties));
    words.extend(auxiliary_units);
    loop {
        let Err(error) = call("StartTransientUnit", "ssa(sv)a(sa(sv))", &words) else {
            return Ok(());
        };
        // The empty scope of an earlier container with this name may still be stopping.
        let is_name_taken = error.to_string().contains("already");
        if !is_name_taken || Instant::now() >= deadline {
            return Err(error);
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Waits until systemd has moved `pid` into the scope. It writes the limits first, so the scope is then ready.
fn wait_until_in_scope(location: &CgroupLocation, pid: u32, deadline: Instant) -> io::Result<()> {
    // Look only at the hierarchy that systemd itself manages: `name=systemd` in cgroup v1, and the only one in v2.
    let mut systemd_cgroup = location.clone();
    systemd_cgroup.directories = match location.directory("name=systemd") {
        Some(directory) => vec![(directory.to_owned(), Vec::new())],
        None => Vec::new(),
    };
    while !cgroup::all_pids(&systemd_cgroup).contains(&pid) {
        if Instant::now() > deadline {
            return Err(io::Error::other("it did not start in time; see systemd's journal"));
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

/// Changes the properties of a running scope.
pub(super) fn set_properties(scope: &Scope, properties: &[Property]) -> Result<()> {
    let only_until_reboot = true;
    let mut words = vec![scope.unit.clone(), only_until_reboot.to_string()];
    words.extend(array(properties));
    call("SetUnitProperties", "sba(sv)", &words).context(format_args!("update the systemd unit {}", scope.unit))
}

/// Stops the scope. Succeeds if it does not exist, because systemd stops an empty scope by itself.
pub(super) fn stop(scope: &Scope) -> Result<()> {
    let job_mode = "replace";
    match call("StopUnit", "ss", &[scope.unit.clone(), job_mode.to_owned()]) {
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
    let service = "org.freedesktop.systemd1";
    let object = "/org/freedesktop/systemd1";
    let interface = "org.freedesktop.systemd1.Manager";
    let output = Command::new("busctl")
        .args(["--system", "--", "call", service, object, interface, method, signature])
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
