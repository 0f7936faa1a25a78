//! `exec`: runs another process in a container.

use std::fs;
use std::path::Path;

use oci_spec::runtime::{Process, Spec};
use serde_json::{Value, json};

use crate::cgroup::CgroupLocation;
use crate::init_process::{launch_exec, own_capabilities};
use crate::oci::arguments::{Exec, Global};
use crate::oci::bundle;
use crate::oci::cgroups::stays_below;
use crate::oci::container::{Container, Status};
use crate::oci::error::{Context, Error, Result};
use crate::oci::foreground::Foreground;
use crate::plan::oci::{ExecTarget, Options, exec_plan};
use crate::spec::ContainerId;
use crate::sys::SingleThread;

/// Returns the exit code of the process, or 0 if it is detached.
pub(super) fn exec(single: &SingleThread, global: &Global, options: &Exec) -> Result<u8> {
    // Socket activation applies only to a container's main process.
    let activated_sockets = 0;
    let preserved_descriptors = options.handoff.inherited_descriptors(activated_sockets)?;
    let (id, command) = split_id(&options.words)?;
    let mut container = Container::open(&global.root, id)?;
    let pid = container.pid();
    let status = container.status();
    let init = container
        .init
        .take()
        .ok_or(Error::refused(format!("cannot exec in a {status} container")))?;
    if status == Status::Paused && !options.ignore_paused {
        return Err(Error::refused(
            "cannot exec in a paused container (use --ignore-paused to override)",
        ));
    }
    let spec = container.config()?;
    let mut warnings = Vec::new();
    let mut process: Process = match (&options.process, command) {
        (Some(path), []) => bundle::parse(path, &bundle::read(path)?, &mut warnings)?,
        (Some(_), _) => return Err(Error::refused("pass either --process or a command, not both")),
        (None, []) => return Err(Error::refused("exec args cannot be empty: pass a command or --process")),
        (None, _) => from_command_line(&spec, options, command)?,
    };
    process.set_terminal(Some(options.tty || process.terminal() == Some(true)));
    process.set_no_new_privileges(options.no_new_privs.or(process.no_new_privileges()));
    options
        .handoff
        .check_terminal(process.terminal() == Some(true), options.detach)?;
    let planning = Options {
        id: container.id.as_str(),
        bundle: &container.record.bundle,
        no_pivot: false,
        no_new_keyring: false,
        preserved_descriptors,
        capabilities: own_capabilities(),
    };
    let cgroup = target_cgroup(&container.record.cgroup, pid, &options.cgroup)?;
    let plan = exec_plan(&spec, &process, &planning, ExecTarget { pid, cgroup }, &mut warnings)?;
    for warning in &warnings {
        global.warn_in_log(warning);
    }
    let mut child = launch_exec(single, plan, init)?;
    // The closure groups the steps after whose failure the child must be aborted.
    let mut start = || {
        let master = child.prepare()?;
        let master = options.handoff.deliver(&child, master)?;
        let foreground = if options.detach {
            drop(master);
            None
        } else {
            Some(Foreground::new(master)?)
        };
        child.start()?;
        Ok(foreground)
    };
    match start() {
        Ok(Some(foreground)) => foreground.wait(&child),
        Ok(None) => Ok(0),
        Err(error) => {
            child.abort();
            options.handoff.withdraw();
            Err(error)
        }
    }
}

/// Splits the operands of `exec` or `ps` into the container's ID and the words after it.
pub(super) fn split_id(words: &[String]) -> Result<(ContainerId, &[String])> {
    let (id, rest) = words
        .split_first()
        .ok_or(Error::refused("a container ID is required"))?;
    let id = ContainerId::new(id).map_err(|error| Error::refused(error.to_string()))?;
    match rest {
        [separator, rest @ ..] if separator == "--" => Ok((id, rest)),
        _ => Ok((id, rest)),
    }
}

/// Appends the items of the JSON array `added` to `list`. If `list` is missing, it becomes `added`.
fn append(list: &mut Value, added: Value) {
    match (list.as_array_mut(), added) {
        (Some(items), Value::Array(added)) => items.extend(added),
        (_, added) => *list = added,
    }
}

/// Returns the name in a `NAME=value` pair.
fn variable_name(pair: &str) -> &str {
    pair.split_once('=').map_or(pair, |(name, _)| name)
}

/// Returns the container's process with the changes from the command line. It is edited as JSON, where assigning to a
/// nested field creates the missing objects above it.
fn from_command_line(spec: &Spec, options: &Exec, command: &[String]) -> Result<Process> {
    let mut process = match spec.process() {
        Some(process) => serde_json::to_value(process).context("encode the container's process")?,
        None => json!({"cwd": "/", "user": {}}),
    };
    process["args"] = json!(command);
    process["terminal"] = json!(false);
    if let Some(env) = process["env"].as_array_mut() {
        for new_pair in &options.env {
            let overridden = variable_name(new_pair);
            env.retain(|old_pair| old_pair.as_str().map(variable_name) != Some(overridden));
        }
    }
    append(&mut process["env"], json!(options.env));
    append(&mut process["user"]["additionalGids"], json!(options.additional_gids));
    if !options.cap.is_empty() {
        for set in ["bounding", "effective", "permitted"] {
            append(&mut process["capabilities"][set], json!(options.cap));
        }
    }
    if let Some((uid, gid)) = options.user {
        process["user"]["uid"] = json!(uid);
        if let Some(gid) = gid {
            process["user"]["gid"] = json!(gid);
        }
    }
    let texts = [
        ("cwd", &options.cwd),
        ("apparmorProfile", &options.apparmor),
        ("selinuxLabel", &options.process_label),
    ];
    for (key, value) in texts {
        if let Some(value) = value {
            process[key] = json!(value);
        }
    }
    // Of the values that were added, only a capability's name can fail to parse.
    serde_json::from_value(process).map_err(|error| Error::refused(format!("invalid --cap: {error}")))
}

/// Returns the cgroup of the new process. Each of `choices` is `[CONTROLLERS:]PATH`, relative to the container's.
fn target_cgroup(container: &CgroupLocation, init: u32, choices: &[String]) -> Result<CgroupLocation> {
    let mut target = container.clone();
    for choice in choices {
        let invalid = |remedy: &str| Error::refused(format!("invalid --cgroup argument {choice:?}: {remedy}"));
        // A choice without controllers yields one empty name, which selects every hierarchy.
        let (controllers, path) = choice.split_once(':').unwrap_or(("", choice));
        if !stays_below(path) {
            return Err(invalid("use a path below the container's cgroup"));
        }
        for controller in controllers.split(',') {
            let mut is_known = false;
            for ((directory, _), (base, names)) in target.directories.iter_mut().zip(&container.directories) {
                if controller.is_empty() || names.iter().any(|name| name == controller) {
                    *directory = base.join(path.trim_start_matches('/'));
                    is_known = true;
                }
            }
            if !is_known {
                return Err(invalid("name only cgroup v1 controllers that this host has"));
            }
        }
    }
    // A v2 cgroup that has controllers enabled for its children cannot hold processes. Unless the caller has chosen a
    // cgroup, the new process then joins the child cgroup that the init process has moved to.
    let is_default_on_v2 = container.v2 && choices.is_empty();
    if is_default_on_v2
        && let [(directory, _)] = &mut target.directories[..]
        && delegates_controllers(directory)
    {
        let init_cgroup = v2_cgroup_of_init(init)?;
        if let Ok(child) = Path::new(&init_cgroup).strip_prefix(&container.path) {
            directory.push(child);
        }
    }
    Ok(target)
}

/// Returns whether the v2 cgroup in `directory` has controllers enabled for its children.
fn delegates_controllers(directory: &Path) -> bool {
    fs::read(directory.join("cgroup.subtree_control")).is_ok_and(|enabled| !enabled.trim_ascii().is_empty())
}

/// Returns the path of the init process's v2 cgroup, from the hierarchy's root.
fn v2_cgroup_of_init(pid: u32) -> Result<String> {
    let memberships = fs::read_to_string(format!("/proc/{pid}/cgroup")).context("read the init process's cgroup")?;
    let path = memberships.lines().find_map(|line| line.strip_prefix("0::"));
    Ok(path.unwrap_or_default().to_owned())
}
