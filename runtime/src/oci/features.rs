//! `features`: what this runtime recognizes, in the specification's format. The host may support less.

use serde_json::{Value, json};

use crate::capability::CapabilitySet;
use crate::oci::SPEC_VERSION;
use crate::plan::oci::mount_options;
use crate::seccomp::Arch;

/// Returns a JSON array of the space-separated `names`, each with `prefix` in front.
fn prefixed(prefix: &str, names: &str) -> Value {
    names.split(' ').map(|name| [prefix, name].concat()).collect()
}

pub(super) fn features() -> Value {
    let architectures = if Arch::host() == Some(Arch::X86_64) {
        "X86_64 X86"
    } else {
        "AARCH64 ARM"
    };
    let flags = prefixed("SECCOMP_FILTER_FLAG_", "TSYNC LOG SPEC_ALLOW WAIT_KILLABLE_RECV");
    json!({
        "ociVersionMin": "1.0.0",
        "ociVersionMax": SPEC_VERSION,
        "hooks": ["prestart", "createRuntime", "createContainer", "startContainer", "poststart", "poststop"],
        "mountOptions": mount_options().collect::<Vec<_>>(),
        "linux": {
            "namespaces": ["cgroup", "ipc", "mount", "network", "pid", "time", "user", "uts"],
            "capabilities": CapabilitySet::ALL.names().collect::<Vec<_>>(),
            "cgroup": {"v1": true, "v2": true, "systemd": true, "systemdUser": false, "rdma": true},
            "seccomp": {
                "enabled": Arch::host().is_some(),
                "actions": prefixed("SCMP_ACT_", "ALLOW ERRNO KILL KILL_PROCESS KILL_THREAD LOG NOTIFY TRACE TRAP"),
                "operators": prefixed("SCMP_CMP_", "EQ GE GT LE LT MASKED_EQ NE"),
                "archs": prefixed("SCMP_ARCH_", architectures),
                "knownFlags": flags,
                "supportedFlags": flags,
            },
            "apparmor": {"enabled": true},
            "selinux": {"enabled": false},
            "intelRdt": {"enabled": false},
            "mountExtensions": {"idmap": {"enabled": true}},
        },
    })
}
