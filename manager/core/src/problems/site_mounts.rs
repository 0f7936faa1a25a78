//! Gives the cause and the fix for a failing site whose tasks, or whose servers' tasks, have a faulty mount.

use shoal_proto::model::{LoggedError, MountFault, MountFaultKind, MountKind, Service};

use super::check::Check;
use super::task_fixes::{is_safe_to_paste, logs_command, restart_command};
use super::waits::{Link, reported_tasks};
use crate::names::{node_name, shell_word, task_name};
use crate::store::Tables;

/// A faulty mount that explains a site's failure.
pub(super) struct MountCause {
    pub(super) kind: MountFaultKind,
    pub(super) cause: String,
    pub(super) fix: String,
}

/// Returns whether the error in a log only follows from the mount's fault.
pub(super) fn is_effect_of(fault: MountFaultKind, error: Option<LoggedError>) -> bool {
    let is_failed_write = matches!(error, Some(LoggedError::NoSpace | LoggedError::ReadOnlyFiles));
    let is_own_error = matches!(
        (fault, error),
        (MountFaultKind::DeletedSocket, Some(LoggedError::ConnectionRefused))
            | (MountFaultKind::Immutable, Some(LoggedError::NotPermitted))
    );
    is_failed_write || is_own_error
}

/// `servers` are services of the site's own stack, whose viewers may learn their state.
pub(super) fn mount_cause(check: &Check<'_>, site: &Service, servers: &[&Service]) -> Option<MountCause> {
    for (link, fault) in faults(check, site, servers) {
        if fault.kind != MountFaultKind::Outdated
            && let Some(mut found) = describe(check.tables, link, fault)
        {
            if link.service.id != site.id && may_hold_last_copy(fault.kind) {
                found.fix = format!("{} {}", export_first(link.service), found.fix);
            }
            return Some(found);
        }
    }
    None
}

/// Returns the cause and the fix if a task sees the old content of a mounted file. That is often harmless, so it only
/// adds to other advice.
pub(super) fn outdated_file(check: &Check<'_>, site: &Service, servers: &[&Service]) -> Option<(String, String)> {
    let mut faults = faults(check, site, servers).into_iter();
    let (link, fault) = faults.find(|(_, fault)| fault.kind == MountFaultKind::Outdated)?;
    describe(check.tables, link, fault).map(|found| (found.cause, found.fix))
}

fn faults<'a>(check: &Check<'a>, site: &'a Service, servers: &[&'a Service]) -> Vec<(Link<'a>, &'a MountFault)> {
    let services = std::iter::once(site).chain(servers.iter().copied());
    let links = services.flat_map(|service| reported_tasks(check.tables, check.observed, service));
    links
        .filter_map(|link| Some((link, link.activity.mount_fault.as_ref()?)))
        .collect()
}

/// Returns whether the repair restarts a task that may have data which it cannot write to the host.
fn may_hold_last_copy(fault: MountFaultKind) -> bool {
    match fault {
        MountFaultKind::ReadOnly
        | MountFaultKind::Unavailable
        | MountFaultKind::Replaced
        | MountFaultKind::Unmounted
        | MountFaultKind::Removed => true,
        MountFaultKind::Full
        | MountFaultKind::NoInodes
        | MountFaultKind::DeletedSocket
        | MountFaultKind::Immutable
        | MountFaultKind::Locked
        | MountFaultKind::Outdated
        | MountFaultKind::Unknown => false,
    }
}

/// The server's program is unknown. The file's name is new each time, so that a failed export overwrites no good one.
fn export_first(server: &Service) -> String {
    let name = &server.spec.name;
    format!(
        "A restart loses the data that {name} has only in memory or in deleted files. First export it from the running \
         task, as with pg_dumpall, and stop here if that fails. For Redis, run `shoal service exec {name} redis-cli --rdb - > \
         {name}-$(date +%s).rdb`. Keep the export until the data is back. A server starts empty if its \
         directory lacks the data, so move the old directory back, or load the export. For Redis, do that instead of \
         the restart below: scale {name} to 0, copy the export to dump.rdb in its directory, and deploy it with \
         appendonly off. To turn that on again, run CONFIG SET appendonly yes, wait until INFO persistence shows that \
         the rewrite has succeeded, and deploy that setting before any restart."
    )
}

fn describe(tables: &Tables, link: Link<'_>, fault: &MountFault) -> Option<MountCause> {
    let name = &link.service.spec.name;
    let node = node_name(tables, link.task.node?);
    let mounts = &link.task.spec.container.mounts;
    let kind = mounts
        .iter()
        .find(|mount| mount.target == fault.target)
        .map(|mount| &mount.kind);
    let is_tmpfs = matches!(kind, Some(MountKind::Tmpfs { .. }));
    let source = describe_source(kind);
    let restart = restart_command(name);
    let (state, repair) = match fault.kind {
        MountFaultKind::Full | MountFaultKind::NoInodes if is_tmpfs => (
            "is full",
            format!("Empty it with {restart}, which loses its files. To keep it from filling up again, enlarge it."),
        ),
        MountFaultKind::Full => (
            "is on a full file system",
            format!(
                "Delete or move files there, or enlarge that disk.{}",
                usage_command(name, fault, "du -xh -d 1")
            ),
        ),
        MountFaultKind::NoInodes => (
            "is on a file system without free inodes, so no file can be created",
            format!(
                "Delete files there, or move it to a file system with more inodes.{}",
                usage_command(name, fault, "df -i")
            ),
        ),
        // The file system may be meant to be read-only.
        MountFaultKind::ReadOnly if link.activity.logged_error != Some(LoggedError::ReadOnlyFiles) => return None,
        MountFaultKind::ReadOnly => (
            "is on a read-only file system",
            format!(
                "Look for disk errors with `dmesg` on {node}, and mount that disk writable again. Then run {restart}."
            ),
        ),
        MountFaultKind::Unavailable => (
            "hangs or gives I/O errors",
            format!("Repair that disk or file server, and mount it on {node} again if necessary. Then run {restart}."),
        ),
        MountFaultKind::Replaced => (
            "is a directory that has since been replaced on the host",
            format!("Once the directory on the host has the right files, give it that directory with {restart}."),
        ),
        MountFaultKind::Unmounted => (
            "is on another file system than the host now has at that path",
            format!(
                "Check with `findmnt` that {node} has the right disk there, and mount it if not. Only then run \
                 {restart}."
            ),
        ),
        MountFaultKind::Removed => (
            "is a directory that has since been deleted or renamed on the host",
            format!("Put {source} back on {node}, and then run {restart}."),
        ),
        MountFaultKind::DeletedSocket => (
            "is a socket that has since been deleted on the host, as when its server restarts",
            format!(
                "Once that server runs, give the task the new socket with {restart}. To keep this from recurring, mount \
                 the socket's directory instead."
            ),
        ),
        // The attribute may protect files that the program only reads.
        MountFaultKind::Immutable if link.activity.logged_error != Some(LoggedError::NotPermitted) => return None,
        MountFaultKind::Immutable => (
            "has the immutable attribute, so writes to it fail",
            format!(
                "Unless it guards the mount point of a missing disk, remove it on {node} with `chattr -i {}`. If it \
                 does, mount that disk, and run {restart}.",
                host_path(kind)
            ),
        ),
        MountFaultKind::Locked => ("has a file for whose lock the task waits", for_lock(&node)),
        MountFaultKind::Outdated => (
            "is a file that has since been replaced on the host, so the task still sees the old content",
            format!("If the task needs the new content of that file, give it that with {restart}."),
        ),
        MountFaultKind::Unknown => return None,
    };
    let cause = format!(
        "Task {} on {node} mounts {source} at {}, which {state}.",
        task_name(link.task),
        fault.target
    );
    let fix = format!("{repair} If the site still fails, read {}.", logs_command(name));
    Some(MountCause {
        kind: fault.kind,
        cause,
        fix,
    })
}

fn describe_source(kind: Option<&MountKind>) -> String {
    match kind {
        Some(MountKind::Bind { source, .. }) => source.clone(),
        Some(MountKind::Volume { source, .. }) if !source.is_empty() => format!("volume {source}"),
        Some(MountKind::Tmpfs { .. }) => "a tmpfs".to_owned(),
        Some(MountKind::Volume { .. } | MountKind::Cluster { .. } | MountKind::Image { .. }) | None => {
            "a volume".to_owned()
        }
    }
}

fn for_lock(node: &str) -> String {
    format!(
        "A process of the host or of another task holds that lock. On {node}, `lslocks -o COMMAND,PID,BLOCKER,PATH` \
         shows the file, and that process as the BLOCKER. End it, or let it finish. If it has \
         exited, a child has inherited the lock, which fuser finds by the file's path."
    )
}

/// Returns the mount's path on the host as a word of a command, or else a placeholder.
fn host_path(kind: Option<&MountKind>) -> String {
    if let Some(MountKind::Bind { source, .. }) = kind
        && is_safe_to_paste(source)
    {
        return shell_word(source);
    }
    "HOST_PATH".to_owned()
}

/// Returns a sentence that begins with a space. It is empty if the path cannot be pasted.
fn usage_command(service: &str, fault: &MountFault, command: &str) -> String {
    let target = &fault.target;
    if !is_safe_to_paste(target) || target.contains(' ') {
        return String::new();
    }
    format!(" `shoal service exec {service} {command} {target}` shows the usage.")
}
