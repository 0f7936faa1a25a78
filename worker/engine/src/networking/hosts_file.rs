//! Writes a container's `/etc` files, and changes `/etc/hosts` of a container that has a process.
//!
//! That file is bind-mounted, so it is rewritten in place. It is in the exec root and is regenerated for each run.
//! Lines that the container added are kept.

use std::fs::{self, OpenOptions};
use std::io::{self, Read};
use std::net::Ipv4Addr;
use std::os::unix::fs::{FileExt, PermissionsExt, chown};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use super::Networking;
use crate::etc_files::{
    check_values, hosts, hosts_of_host, own_addresses, own_names, replace_entries, resolv_conf, with_gateway,
};
use crate::limits::HOSTS_FILE_BYTES_MAX;
use crate::user_namespace::host_owner;
use crate::{ContainerDefaults, ContainerError, ContainerSpec, Sandbox};

/// Serializes all edits. The containers' locks are not enough, because a start also edits the files of the containers
/// that link to the one that starts.
static EDITING: Mutex<()> = Mutex::new(());

impl Networking {
    /// Removes the entries for whose address and names `is_old` is true, and appends the lines in `new`.
    pub(crate) fn edit_hosts(
        &self,
        id: &str,
        is_old: impl Fn(&str, &str) -> bool,
        new: &str,
    ) -> Result<(), ContainerError> {
        let path = self.containers.dir(id).exec.join("hosts");
        let _editing = EDITING.lock().unwrap_or_else(PoisonError::into_inner);
        let edit = || -> io::Result<()> {
            let file = OpenOptions::new().read(true).write(true).open(&path)?;
            let mut bytes = Vec::new();
            (&file).take(HOSTS_FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
            if bytes.len() as u64 > HOSTS_FILE_BYTES_MAX {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            let text = replace_entries(&String::from_utf8_lossy(&bytes), &is_old, new);
            file.write_all_at(text.as_bytes(), 0)?;
            file.set_len(text.len() as u64)
        };
        edit().map_err(|error| ContainerError::file("update", &path, error))
    }
}

/// Writes `hosts`, `hostname` and `resolv.conf` into `directory`. `sandbox` is `None` if the container has no network
/// namespace of its own.
pub(crate) fn write_etc_files(
    directory: &Path,
    spec: &ContainerSpec,
    sandbox: Option<&Sandbox>,
    hostname: &str,
    defaults: &ContainerDefaults,
) -> Result<(), ContainerError> {
    fs::create_dir_all(directory).map_err(|error| ContainerError::file("create", directory, error))?;
    let names = own_names(hostname, spec.domainname.as_deref());
    check_values(&names, &spec.extra_hosts, &spec.dns)?;
    let gateway = match sandbox {
        Some(sandbox) => sandbox.host_gateway,
        None => Some(Ipv4Addr::LOCALHOST.into()),
    };
    let gateways = if defaults.host_gateway_ips.is_empty() {
        gateway.as_slice()
    } else {
        &defaults.host_gateway_ips[..]
    };
    let extra = with_gateway(&spec.extra_hosts, gateways);
    // A container with an owner, such as a task's, uses the bridge only as its gateway.
    let bridge_is_gateway = spec.owner.is_some();
    let hosts = match sandbox {
        Some(sandbox) => hosts(&names, &own_addresses(&sandbox.interfaces, bridge_is_gateway), &extra),
        None => hosts_of_host(&read_host_file("/etc/hosts")?, &extra),
    };
    let resolvers = resolv_conf(
        &read_host_file("/etc/resolv.conf")?,
        &spec.dns,
        &defaults.dns,
        sandbox.is_none(),
    );
    let (uid, gid) = host_owner(defaults.id_mappings_of(spec), 0, 0)?;
    let files = [
        ("hosts", hosts),
        ("hostname", format!("{hostname}\n")),
        ("resolv.conf", resolvers),
    ];
    for (file, text) in files {
        let path = directory.join(file);
        // Every user in the container must be able to read the file, whatever the daemon's umask is.
        let written =
            fs::write(&path, text).and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o644)));
        let written = written.and_then(|()| chown(&path, Some(uid), Some(gid)));
        written.map_err(|error| ContainerError::file("write", path, error))?;
    }
    Ok(())
}

/// A missing file reads as empty.
fn read_host_file(path: &str) -> Result<String, ContainerError> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(ContainerError::file("read", path, error)),
    }
}
