//! Docker's container defaults, as constants.

mod container;
mod seccomp;

pub use container::{
    CAPABILITIES, CGROUP_PARENT, DOCKER_CGROUP_PARENT, MASKED_PATHS, OPEN_FILES_HARD, OPEN_FILES_SOFT, PATH,
    READONLY_PATHS, SHM_SIZE, STOP_SIGNAL, STOP_TIMEOUT_S,
};
pub(crate) use container::{masked_paths, readonly_paths, shm_size, stop_signal};
pub use seccomp::seccomp_profile;
