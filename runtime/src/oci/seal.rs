//! Protects this program's file from containers (CVE-2019-5736). A process that enters a container is a fork of this
//! program until it executes its command, so the container can reach the file through `/proc/PID/exe`.

use std::ffi::{CString, OsString};
use std::io;
use std::os::unix::ffi::OsStringExt;

use rustix::fs::{CWD, StatVfsMountFlags, statvfs};
use rustix::mount::{OpenTreeFlags, open_tree};

use crate::sys::{self, SingleThread};

/// Makes this program run from a detached read-only mount of its file. It switches to the mount in place, which saves a
/// tenth of a container's start. If the kernel cannot do that, it executes itself again from the mount.
pub(super) fn run_read_only(single: &SingleThread) -> io::Result<()> {
    if statvfs(PROGRAM)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Ok(());
    }
    let mount = open_tree(
        CWD,
        PROGRAM,
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC,
    )?;
    sys::make_read_only(&mount)?;
    if sys::switch_program_file(single, &mount).is_ok() {
        return Ok(());
    }
    let mut arguments = Vec::new();
    for argument in std::env::args_os() {
        arguments.push(CString::new(argument.into_vec())?);
    }
    let mut environment = Vec::new();
    for (name, value) in std::env::vars_os() {
        let pair = OsString::from_iter([name, OsString::from("="), value]);
        environment.push(CString::new(pair.into_vec())?);
    }
    // This returns only if it fails. After a success, the new program finds its file read-only and returns above.
    Err(sys::execute_file(&mount, &arguments, &environment))
}

const PROGRAM: &str = "/proc/self/exe";
