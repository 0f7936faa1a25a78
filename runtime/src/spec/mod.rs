//! The container spec that `shoald` sends to the keeper (the container supervisor). It is fully resolved: the image
//! configuration and the service and host defaults are already merged. These are plain data types; `plan` validates a
//! spec before it is used.

mod apparmor;
mod container;
mod device;
mod exec;
mod hooks;
mod log;
mod mount;
mod process;
mod resources;
mod rootfs;
mod user_namespace;

pub use apparmor::AppArmorProfile;
pub use container::{ContainerId, ContainerIdError, ContainerSpec, Namespace, Namespaces, NetworkNamespace};
pub use device::{DeviceAccess, DeviceKind, DeviceNode, DeviceRule, DeviceRuleError};
pub use exec::ExecSpec;
pub use hooks::{Hook, HookStage, Hooks};
pub use log::LogSpec;
pub use mount::{BindFlags, BindMount, Mount, MountKind, OverlayMount, Propagation, TmpfsMount};
pub use process::{ProcessSpec, Rlimit, RlimitKind};
pub use resources::{Blkio, BlockDevice, DeviceValue, Realtime, Resources};
pub use rootfs::{Layers, RootFs};
pub use user_namespace::{IdMappings, IdRange, UserNamespace};
