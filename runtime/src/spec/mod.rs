//! The container spec that `shoald` sends to the keeper (the container supervisor). It is fully resolved: the image
//! configuration and the service and host defaults are already merged. These are plain data types; `plan` validates a
//! spec before it is used.

mod apparmor;
mod container;
mod exec;
mod log;
mod mount;
mod process;
mod resources;
mod rootfs;

pub use apparmor::AppArmorProfile;
pub use container::{ContainerId, ContainerIdError, ContainerSpec, Namespace, Namespaces, NetworkNamespace};
pub use exec::ExecSpec;
pub use log::LogSpec;
pub use mount::{BindMount, Mount, MountKind, Propagation, TmpfsMount};
pub use process::{ProcessSpec, Rlimit, RlimitKind};
pub use resources::{BlockDevice, Resources};
pub use rootfs::{Layers, RootFs};
