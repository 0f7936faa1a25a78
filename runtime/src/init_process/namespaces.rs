//! Enters a container's namespaces.
//!
//! Whatever needs the host's privileges happens before the user namespace is entered. The new namespaces must be created
//! after that, so that it owns them, and the PID namespace then takes another fork.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;

use rustix::fs::{Gid, Uid, fstat};
use rustix::mount::{MountPropagationFlags, mount_change};
use rustix::process::{DumpableBehavior, set_dumpable_behavior};
use rustix::thread::{set_thread_res_gid, set_thread_res_uid};

use crate::failure::{Stage, StartFailure};
use crate::init_process::channel::{Channel, FromChild};
use crate::init_process::failure::{AtStage, stage_failure};
use crate::init_process::user_namespace;
use crate::plan::{JoinSource, NamespacePlan, namespace_name};
use crate::sys::{self, Cloned, SingleThread};

/// The existing namespaces that a plan refers to.
pub(super) struct Namespaces<'a> {
    single: &'a SingleThread,
    plan: &'a NamespacePlan,
    /// The `CLONE_NEW*` flag of each namespace to join, with its file or the pidfd of the container that has it.
    joins: Vec<(i32, OwnedFd)>,
    pub(super) user: Option<OwnedFd>,
}

impl<'a> Namespaces<'a> {
    /// Opens the namespaces to join, taking one of `pidfds` for each that belongs to another container. Creates the
    /// user namespace if it is new.
    pub(super) fn open(
        single: &'a SingleThread,
        plan: &'a NamespacePlan,
        pidfds: &mut impl Iterator<Item = OwnedFd>,
    ) -> Result<Self, StartFailure> {
        let mut joins = Vec::new();
        for (flag, source) in &plan.joins {
            let descriptor = match source {
                JoinSource::Container(_) => pidfds
                    .next()
                    .ok_or_else(|| stage_failure(Stage::Protocol, "the task is missing a descriptor"))?,
                JoinSource::Path(path) => {
                    let detail = || format!("{} {}", namespace_name(*flag), path.display());
                    let file = File::open(path).at(Stage::Namespace, detail)?.into();
                    let changes_settings = plan.modified & flag != 0;
                    if changes_settings && is_current_namespace(*flag, &file).at(Stage::Namespace, detail)? {
                        let text = format!(
                            "{} is the host's namespace, whose settings cannot be changed",
                            path.display()
                        );
                        return Err(stage_failure(Stage::Namespace, text));
                    }
                    file
                }
            };
            joins.push((*flag, descriptor));
        }
        // The root is always assembled in a new mount namespace. A container that inherits the runtime's must therefore
        // join that one again afterwards.
        let inherits_mount_namespace = plan.entered() & libc::CLONE_NEWNS == 0;
        if inherits_mount_namespace {
            let current = File::open("/proc/self/ns/mnt").at(Stage::Namespace, || "the runtime's mounts".to_owned())?;
            joins.push((libc::CLONE_NEWNS, current.into()));
        }
        let user = plan.user.as_ref().map(|user| match &user.path {
            Some(path) => File::open(path)
                .map(OwnedFd::from)
                .at(Stage::Namespace, || format!("user {}", path.display())),
            None => user_namespace::create(single, &user.mappings)
                .at(Stage::Namespace, || "creating the user namespace".to_owned()),
        });
        Ok(Self {
            single,
            plan,
            joins,
            user: user.transpose()?,
        })
    }

    /// Returns the descriptor of the namespace with this `CLONE_NEW*` flag, if the container joins an existing one.
    pub(super) fn joined(&self, flag: i32) -> Option<&OwnedFd> {
        self.joins
            .iter()
            .find(|(known, _)| *known == flag)
            .map(|(_, descriptor)| descriptor)
    }

    /// Joins the existing namespaces, and creates a mount namespace in which the root can be assembled. A mount
    /// namespace to join is left to `rootfs::change_root`.
    pub(super) fn join_and_unshare_mounts(&self) -> Result<(), StartFailure> {
        for (flag, descriptor) in self.joins.iter().filter(|(flag, _)| *flag != libc::CLONE_NEWNS) {
            sys::join_namespaces(self.single, descriptor, *flag).at(Stage::Namespace, || {
                format!("joining the {} namespace", namespace_name(*flag))
            })?;
        }
        sys::unshare_namespaces(self.single, libc::CLONE_NEWNS).at(Stage::Namespace, || "mount".to_owned())?;
        // Do this before the first mount so that no mount propagates to the host.
        mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)
            .at(Stage::Namespace, || "setting slave mount propagation".to_owned())
    }

    /// Creates the namespaces that the initial clone(2) did not. The cgroup namespace's root is the cgroup that the
    /// process is in now. With both a user and a PID namespace, this returns in a new process, and the caller exits.
    pub(super) fn create(&self, channel: &Channel) -> Result<(), StartFailure> {
        // The mount namespace is already unshared, and only a clone can put a process into a new PID namespace.
        let created_elsewhere = self.plan.clone_flags() | libc::CLONE_NEWNS | libc::CLONE_NEWPID;
        let mut flags = self.plan.new & !created_elsewhere;
        if let Some(user) = &self.user {
            sys::join_namespaces(self.single, user, libc::CLONE_NEWUSER)
                .at(Stage::Namespace, || "joining the user namespace".to_owned())?;
            // Copy the mount namespace once more, so that the user namespace owns it.
            flags |= libc::CLONE_NEWNS;
        }
        if flags != 0 {
            sys::unshare_namespaces(self.single, flags).at(Stage::Namespace, || "unshare".to_owned())?;
        }
        if flags & libc::CLONE_NEWTIME != 0 {
            self.enter_time().at(Stage::Namespace, || {
                format!("time offsets {:?}", self.plan.time_offsets)
            })?;
        }
        if self.plan.new & libc::CLONE_NEWNET != 0 {
            sys::bring_up_loopback().at(Stage::Namespace, || "bringing up the loopback interface".to_owned())?;
        }
        let enters_pid_namespace = self.plan.entered() & libc::CLONE_NEWPID != 0;
        if self.user.is_some() && enters_pid_namespace {
            self.fork(channel)
                .at(Stage::Clone, || "forking into the PID namespace".to_owned())?;
        }
        Ok(())
    }

    /// Sets the offsets of the new time namespace and then enters it. They can be set only while it has no process.
    fn enter_time(&self) -> io::Result<()> {
        fs::write("/proc/self/timens_offsets", &self.plan.time_offsets)?;
        sys::join_namespaces(
            self.single,
            File::open("/proc/self/ns/time_for_children")?,
            libc::CLONE_NEWTIME,
        )
    }

    /// Replaces this process with a sibling in the container's PID namespace. Returns only in the sibling.
    fn fork(&self, channel: &Channel) -> io::Result<()> {
        // The sibling waits on this pipe, so that it sends no message before the parent has been told about it.
        let (mut pipe_reader, mut pipe_writer) = io::pipe()?;
        let flags = libc::CLONE_PARENT | (self.plan.new & libc::CLONE_NEWPID);
        let Cloned::Parent { pid, pidfd } = sys::clone_process(self.single, flags as u64, None)? else {
            drop(pipe_writer);
            return pipe_reader.read_exact(&mut [0]);
        };
        let outcome = channel
            .report(&FromChild::Forked { pid }, Some(pidfd.as_fd()))
            .and_then(|()| pipe_writer.write(&[0]));
        sys::exit_now(i32::from(outcome.is_err()))
    }
}

/// Switches from the host's root, which the user namespace does not map, to the namespace's own.
pub(super) fn become_root() -> Result<(), StartFailure> {
    set_thread_res_gid(Gid::ROOT, Gid::ROOT, Gid::ROOT)
        .and_then(|()| set_thread_res_uid(Uid::ROOT, Uid::ROOT, Uid::ROOT))
        // The change of user has reset this to the host's `fs.suid_dumpable`.
        .and_then(|()| set_dumpable_behavior(DumpableBehavior::NotDumpable))
        .at(Stage::User, || "the root of the user namespace".to_owned())
}

/// Returns whether this process is in `namespace`.
fn is_current_namespace(flag: i32, namespace: &OwnedFd) -> io::Result<bool> {
    let own = fs::metadata(format!("/proc/self/ns/{}", namespace_name(flag)))?;
    Ok(own.ino() == fstat(namespace)?.st_ino)
}
