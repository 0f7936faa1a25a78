//! Validates a container's sysctls. Only those of a namespace that the container does not share with the host are
//! allowed.

use crate::failure::Failure;

/// Validates a sysctl for a container that has entered `namespaces`. Returns its path relative to `/proc/sys`, and the
/// namespace that it belongs to. Namespaces are given as `CLONE_NEW*` flags.
///
/// # Errors
/// Fails if the name or value is malformed, or if the sysctl would affect the host.
pub(super) fn check_sysctl(name: &str, value: &str, namespaces: i32) -> Result<(String, i32), Failure> {
    let reject = |remedy: &str| {
        Err(Failure::Invalid {
            field: format!("sysctls.{name}"),
            value: value.to_owned(),
            remedy: remedy.to_owned(),
        })
    };
    let path = to_path(name);
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '/' | ':' | '@');
    if !path.chars().all(is_allowed) || path.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return reject("not a valid sysctl name");
    }
    if value.chars().any(|c| c.is_control() && c != '\t') {
        return reject("the value contains a control character");
    }
    if path == "kernel/hostname" {
        return reject("set hostname instead");
    }
    let (namespace, reason_if_shared) = if path == "kernel/domainname" {
        (libc::CLONE_NEWUTS, "the container does not have its own UTS namespace")
    } else if path.starts_with("net/") {
        (libc::CLONE_NEWNET, "the container shares the host's network")
    } else if IPC_SYSCTLS.contains(&path.as_str()) || path.starts_with("fs/mqueue/") {
        (libc::CLONE_NEWIPC, "the container shares the host's IPC namespace")
    } else {
        return reject("this sysctl is not namespaced; set it on the host");
    };
    if namespaces & namespace == 0 {
        reject(reason_if_shared)
    } else {
        Ok((path, namespace))
    }
}

/// Converts a sysctl name to a path. In `net.ipv4.conf.eth0/1.x`, dots separate components and a slash stands for a
/// literal dot. A name such as `net/ipv4/...` is already a path.
fn to_path(name: &str) -> String {
    let first_separator = name.find(['.', '/']).map(|at| name.as_bytes()[at]);
    if first_separator == Some(b'/') {
        return name.to_owned();
    }
    name.chars()
        .map(|c| match c {
            '.' => '/',
            '/' => '.',
            other => other,
        })
        .collect()
}

const IPC_SYSCTLS: &[&str] = &[
    "kernel/msgmax",
    "kernel/msgmnb",
    "kernel/msgmni",
    "kernel/sem",
    "kernel/shmall",
    "kernel/shmmax",
    "kernel/shmmni",
    "kernel/shm_rmid_forced",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_namespaced_sysctls_are_allowed() {
        let (own, host_ipc) = (libc::CLONE_NEWIPC | libc::CLONE_NEWUTS, libc::CLONE_NEWUTS);
        let cases: [(&str, &str, bool, &i32, Option<&str>); 14] = [
            ("net.core.somaxconn", "1024", true, &own, Some("net/core/somaxconn")),
            (
                "net.ipv4.conf.eth0/1.forwarding",
                "1",
                true,
                &own,
                Some("net/ipv4/conf/eth0.1/forwarding"),
            ),
            (
                "net/ipv4/conf/eth0.1/forwarding",
                "1",
                true,
                &own,
                Some("net/ipv4/conf/eth0.1/forwarding"),
            ),
            (
                "net.ipv4.ping_group_range",
                "0\t100",
                true,
                &own,
                Some("net/ipv4/ping_group_range"),
            ),
            ("net.core.somaxconn", "1024", false, &own, None),
            ("kernel.shmmax", "1", true, &own, Some("kernel/shmmax")),
            ("kernel.shmmax", "1", true, &host_ipc, None),
            ("fs.mqueue.msg_max", "10", true, &own, Some("fs/mqueue/msg_max")),
            ("kernel.domainname", "x", true, &own, Some("kernel/domainname")),
            ("kernel.core_pattern", "|/bin/x", true, &own, None),
            ("kernel.hostname", "x", true, &own, None),
            ("vm.swappiness", "1", true, &own, None),
            ("net.core.somaxconn", "1\nx", true, &own, None),
            ("net/../kernel/core_pattern", "1", true, &own, None),
        ];
        for (name, value, network, namespaces, expected) in cases {
            let namespaces = namespaces | if network { libc::CLONE_NEWNET } else { 0 };
            let outcome = check_sysctl(name, value, namespaces).ok().map(|(path, _)| path);
            assert_eq!(outcome.as_deref(), expected, "{name} = {value:?}");
        }
    }
}
