//! Creates network namespaces on temporary threads and bind-mounts them on files.
//!
//! A thread that has switched namespaces never runs anything else. The plan decides what goes into a namespace.
//! Invariant: a [`Namespace`] holds everything needed to configure it from any thread.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread::Thread;

use netlink_sys::protocols::NETLINK_NETFILTER;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};

use super::syscalls::detached_procfs;
use super::{Channel, RouteChannel};
use crate::config::NamespaceSource;
use crate::limits::{NAMESPACES_PER_PROCFS, SPARE_REFILL_DELAY};
use crate::plan::Step;

/// A network namespace and netlink sockets inside it.
#[derive(Debug)]
pub(crate) struct Namespace {
    pub(crate) handle: OwnedFd,
    pub(crate) routes: RouteChannel,
    pub(crate) firewall: Channel,
    /// Whether the namespace was empty, in which case interface indexes are predictable because the kernel assigns them
    /// sequentially.
    pub(crate) fresh: bool,
}

impl Namespace {
    /// Creates a namespace with loopback up.
    pub(crate) fn create() -> io::Result<Self> {
        Self::create_from(None, None)
    }

    /// Creates a namespace and sets its sysctls. `source`, if given, supplies the empty namespace instead of `unshare`.
    /// `procfs` is a mount to use instead of `/proc`.
    fn create_from(source: Option<&NamespaceSource>, procfs: Option<&OwnedFd>) -> io::Result<Self> {
        let procfs = match procfs {
            Some(mount) => format!("/proc/self/fd/{}", mount.as_raw_fd()),
            None => "/proc".to_owned(),
        };
        let settings = Path::new(&procfs).join("sys/net");
        let empty = source.map(|NamespaceSource(create)| create()).transpose()?;
        on_temporary_thread(|| {
            match empty {
                Some(namespace) => setns(namespace, CloneFlags::CLONE_NEWNET)?,
                None => unshare(CloneFlags::CLONE_NEWNET)?,
            }
            write_default_sysctls(&settings)?;
            let mut namespace = Self::current()?;
            namespace.fresh = true;
            namespace
                .routes
                .queue(&Step::LinkUp { name: "lo".to_owned() }, 0, None)
                .map_err(|rejection| rejection.error)?;
            namespace.routes.flush().map_err(|rejection| rejection.error)?;
            Ok(namespace)
        })
    }

    /// Opens the namespace mounted at `path`.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        on_temporary_thread(|| {
            setns(File::open(path)?, CloneFlags::CLONE_NEWNET)?;
            Self::current()
        })
    }

    /// Writes a sysctl under the namespace's `/proc/sys/net`.
    pub(crate) fn set(&self, path: &str, value: &str) -> io::Result<()> {
        self.within(|| fs::write(Path::new("/proc/sys/net").join(path), value))
    }

    /// Runs `work` on a temporary thread inside the namespace.
    pub(crate) fn within<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        on_temporary_thread(|| {
            setns(&self.handle, CloneFlags::CLONE_NEWNET)?;
            work()
        })
    }

    /// Opens the calling thread's namespace.
    fn current() -> io::Result<Self> {
        Ok(Self {
            fresh: false,
            handle: File::open("/proc/thread-self/ns/net")?.into(),
            routes: RouteChannel::open_without_retiring()?,
            firewall: Channel::open(NETLINK_NETFILTER)?,
        })
    }
}

/// Sets the sysctls of the calling thread's new namespace. `settings` is the `sys/net` directory of a procfs.
fn write_default_sysctls(settings: &Path) -> io::Result<()> {
    // Defaults for interfaces created later: no automatic IPv6 addresses, no router advertisements, and no reverse path
    // filter, because routing mesh traffic carries client addresses.
    let defaults = [
        ("ipv6/conf/default/disable_ipv6", "0"),
        ("ipv6/conf/default/addr_gen_mode", "1"),
        ("ipv6/conf/default/accept_ra", "0"),
        ("ipv4/conf/all/rp_filter", "0"),
        ("ipv4/conf/default/rp_filter", "0"),
        ("ipv4/ip_unprivileged_port_start", "0"),
    ];
    for (path, value) in defaults {
        match fs::write(settings.join(path), value) {
            // A kernel without IPv6 lacks the IPv6 sysctls.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            outcome => outcome?,
        }
    }
    // As in Docker, let users other than root ping.
    match fs::write(settings.join("ipv4/ping_group_range"), "0 2147483647") {
        // A user namespace rejects groups that it does not map.
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        outcome => outcome,
    }
}

/// Bind-mounts a namespace on `path`, creating the file if necessary.
pub(crate) fn mount_namespace(namespace: &Namespace, path: &Path) -> io::Result<()> {
    fs::OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)?;
    let source = format!("/proc/self/fd/{}", namespace.handle.as_raw_fd());
    Ok(mount(
        Some(source.as_str()),
        path,
        None::<&str>,
        MsFlags::MS_BIND,
        None::<&str>,
    )?)
}

/// Unmounts a namespace and removes its file. The kernel destroys the namespace once no process uses it.
pub(crate) fn unmount_namespace(path: &Path) -> io::Result<()> {
    // Loop, because a crash between mounting and recording it can leave it mounted twice.
    while umount2(path, MntFlags::MNT_DETACH).is_ok() {}
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

/// A pool of namespaces that a background thread creates in advance.
#[derive(Debug)]
pub(crate) struct SparePool {
    /// The namespaces, and the thread that creates them.
    ready: Option<(Receiver<io::Result<Namespace>>, Thread)>,
    source: Option<NamespaceSource>,
}

impl SparePool {
    /// Starts filling the pool. A `size` of zero disables it.
    pub(crate) fn start(size: usize, source: Option<NamespaceSource>) -> io::Result<Self> {
        // The channel holds one namespace fewer than `size`, because the thread holds one while it waits to send.
        let Some(waiting) = size.checked_sub(1) else {
            return Ok(Self { ready: None, source });
        };
        let (sender, ready) = sync_channel(waiting);
        let filler_source = source.clone();
        let filler = std::thread::Builder::new()
            .name("netns-pool".to_owned())
            .spawn(move || fill(&sender, filler_source.as_ref()))?;
        Ok(Self {
            ready: Some((ready, filler.thread().clone())),
            source,
        })
    }

    /// Takes a namespace from the pool, or creates one if the pool is disabled.
    pub(crate) fn take(&self) -> io::Result<Namespace> {
        if let Some((ready, filler)) = &self.ready {
            let received = ready.try_recv().or_else(|_| {
                // The pool is empty, so end the thread's pause and wait for its next namespace.
                filler.unpark();
                ready.recv()
            });
            if let Ok(Ok(namespace)) = received {
                return Ok(namespace);
            }
        }
        // An error from the pool may be long out of date, so try again instead of returning it.
        Namespace::create_from(self.source.as_ref(), None)
    }
}

/// Creates namespaces until the pool is dropped. Once the pool is full, it pauses before each replacement.
fn fill(sender: &SyncSender<io::Result<Namespace>>, source: Option<&NamespaceSource>) {
    let mut procfs = None;
    for number in 1_u64.. {
        if number.is_multiple_of(NAMESPACES_PER_PROCFS) {
            // A new mount only keeps sysctl lookups fast. If it fails, `/proc` gives the same result.
            procfs = detached_procfs().ok();
        }
        let namespace = Namespace::create_from(source, procfs.as_ref());
        let Err(TrySendError::Full(unsent) | TrySendError::Disconnected(unsent)) = sender.try_send(namespace) else {
            continue;
        };
        // The pool is full. Wait until a namespace is taken or the pool is dropped.
        if sender.send(unsent).is_err() {
            return;
        }
        std::thread::park_timeout(SPARE_REFILL_DELAY);
    }
}

/// Runs `work` on a temporary thread, which may switch namespaces.
pub(crate) fn on_temporary_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .name("netns".to_owned())
            .spawn_scoped(scope, work)?;
        thread
            .join()
            .map_err(|_| io::Error::other("the thread in the namespace panicked"))?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spares_get_their_own_settings_through_a_detached_procfs() {
        let read = || fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start");
        let own = read().unwrap();
        let namespace = Namespace::create_from(None, Some(&detached_procfs().unwrap())).unwrap();
        assert_eq!(namespace.within(read).unwrap(), "0\n");
        assert_eq!(read().unwrap(), own);
    }
}
