//! Mounts and unmounts the filesystem that a volume's options specify.

use std::ffi::CString;
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::Path;

use rustix::io::Errno;
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_bind, mount_bind_recursive, mount_change,
    mount_remount,
};

/// Arguments for mount(2).
pub(super) struct FileSystem {
    pub(super) kind: String,
    pub(super) device: String,
    pub(super) flags: MountFlags,
    /// May contain a password.
    pub(super) data: String,
}

impl FileSystem {
    /// Mounts the filesystem. Blocks on a remote server for as long as the kernel does.
    pub(super) fn mount(&self, directory: &Path) -> io::Result<()> {
        if self.flags.contains(MountFlags::BIND) {
            return self.bind(directory);
        }
        let (device, data) = self.resolved()?;
        let data = CString::new(data).map_err(|_| Errno::INVAL)?;
        Ok(mount(&device, directory, &self.kind, self.flags, data.as_c_str())?)
    }

    /// Creates a bind mount. The kernel applies other flags only in a separate remount.
    fn bind(&self, directory: &Path) -> io::Result<()> {
        if self.flags.contains(MountFlags::REC) {
            mount_bind_recursive(&self.device, directory)?;
        } else {
            mount_bind(&self.device, directory)?;
        }
        // Without slave propagation, unmounting the volume would also unmount the source's submounts.
        let mut result = mount_change(
            directory,
            MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC,
        );
        let other_flags = self.flags - MountFlags::BIND - MountFlags::REC;
        if result.is_ok() && !other_flags.is_empty() {
            result = mount_remount(directory, MountFlags::BIND | other_flags, "");
        }
        if result.is_err() {
            unmount(directory)?;
        }
        Ok(result?)
    }

    /// Returns the device and mount data with server names resolved to addresses, because the kernel does no DNS
    /// lookups.
    fn resolved(&self) -> io::Result<(String, String)> {
        // An NFS device is `HOST:/PATH`, and a CIFS device is `//HOST/SHARE`.
        let host_of_device = match self.kind.as_str() {
            "nfs" | "nfs4" => self
                .device
                .split_once(":/")
                .map(|(host, _)| host.trim_matches(['[', ']'])),
            "cifs" | "smb3" => self.device.strip_prefix("//").and_then(|path| path.split('/').next()),
            _ => None,
        };
        let Some(host_of_device) = host_of_device else {
            return Ok((self.device.clone(), self.data.clone()));
        };
        let data = resolve_address_options(&self.data)?;
        // If the options have an address, the kernel uses that and needs none for the device's host.
        let is_address = |word: &str| word.starts_with("addr=") || word.starts_with("ip=");
        if host_of_device.is_empty() || self.data.split(',').any(is_address) {
            return Ok((self.device.clone(), data));
        }
        let address = resolve_host(host_of_device)?;
        // CIFS takes the address in the device, and NFS takes it in the `addr` option.
        if self.device.starts_with("//") {
            return Ok((self.device.replacen(host_of_device, &address.to_string(), 1), data));
        }
        Ok((self.device.clone(), format!("addr={address},{data}")))
    }
}

/// Replaces the host names in the `addr` and `ip` options of comma-separated mount data with addresses.
fn resolve_address_options(data: &str) -> io::Result<String> {
    let mut options = Vec::new();
    for option in data.split(',') {
        match option.split_once('=') {
            Some((name @ ("addr" | "ip"), host)) => options.push(format!("{name}={}", resolve_host(host)?)),
            _ => options.push(option.to_owned()),
        }
    }
    Ok(options.join(","))
}

/// Resolves a host name, preferring IPv4 as dockerd does.
fn resolve_host(host: &str) -> io::Result<IpAddr> {
    if let Ok(address) = host.parse() {
        return Ok(address);
    }
    let mut addresses: Vec<IpAddr> = (host, 0).to_socket_addrs()?.map(|address| address.ip()).collect();
    addresses.sort_by_key(IpAddr::is_ipv6);
    addresses
        .first()
        .copied()
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the server has no address"))
}

/// Lazily unmounts a directory. Containers that use the mount keep it. Succeeds if nothing is mounted.
pub(super) fn unmount(directory: &Path) -> io::Result<()> {
    match rustix::mount::unmount(directory, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        Ok(()) | Err(Errno::INVAL | Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_names_are_resolved_to_addresses() {
        let resolved = |kind: &str, device: &str, data: &str| {
            let (kind, device, data) = (kind.to_owned(), device.to_owned(), data.to_owned());
            let (device, data) = FileSystem {
                kind,
                device,
                flags: MountFlags::empty(),
                data,
            }
            .resolved()
            .unwrap();
            format!("{device} {data}")
        };
        assert_eq!(resolved("nfs", ":/x", "soft,addr=localhost"), ":/x soft,addr=127.0.0.1");
        assert_eq!(resolved("nfs", "ignored:/x", "addr=::1"), "ignored:/x addr=::1");
        assert_eq!(resolved("nfs4", "[::1]:/x", "soft"), "[::1]:/x addr=::1,soft");
        assert_eq!(resolved("nfs", ":/x", "soft"), ":/x soft");
        assert_eq!(
            resolved("cifs", "//localhost/share", "password=a,,b"),
            "//127.0.0.1/share password=a,,b"
        );
        assert_eq!(resolved("cifs", "//host/share", "ip=::1"), "//host/share ip=::1");
        assert_eq!(resolved("tmpfs", "tmpfs", "size=1m"), "tmpfs size=1m");
    }
}
