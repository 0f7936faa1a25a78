//! Docker's default seccomp profile: an allow-list, in which some calls depend on a capability or on their arguments.

use crate::seccomp::{Action, ArgumentRule, Comparison, Conditions, Profile, Rule};

/// Returns the default profile. System calls that it does not allow fail with EPERM.
///
/// A filter cannot read the address family that an i386 program passes to socketcall(2), so sockets can be created that
/// way only if AppArmor checks the family instead.
pub fn seccomp_profile(apparmor_filters_sockets: bool) -> Profile {
    let mut syscalls = vec![allow(ALWAYS)];
    if apparmor_filters_sockets {
        syscalls.push(allow(&["socketcall"]));
    }
    for family in SOCKET_FAMILIES {
        syscalls.push(allow_if(&["socket"], equal(0, *family)));
    }
    let family_below_decnet = ArgumentRule {
        index: 0,
        value: AF_DECNET,
        value_two: 0,
        op: Comparison::Less,
    };
    syscalls.push(allow_if(&["socket"], family_below_decnet));
    for persona in PERSONALITIES {
        syscalls.push(allow_if(&["personality"], equal(0, *persona)));
    }
    for (capability, names) in WITH_CAPABILITY {
        let mut rule = allow(names);
        rule.includes.caps = vec![(*capability).to_owned()];
        syscalls.push(rule);
    }
    for (arch, names) in ON_ARCH {
        let mut rule = allow(names);
        rule.includes.arches = vec![(*arch).to_owned()];
        syscalls.push(rule);
    }

    let has_sys_admin = || Conditions {
        caps: vec!["CAP_SYS_ADMIN".to_owned()],
        ..Conditions::default()
    };
    // Deny new namespaces without CAP_SYS_ADMIN. A filter cannot inspect clone3's flags, which are behind a pointer, so
    // return ENOSYS to make libraries fall back to clone.
    let creates_no_namespace = ArgumentRule {
        index: 0,
        value: CLONE_NEW,
        value_two: 0,
        op: Comparison::MaskedEqual,
    };
    syscalls.push(Rule {
        excludes: has_sys_admin(),
        ..allow_if(&["clone"], creates_no_namespace)
    });
    syscalls.push(Rule {
        action: Action::Errno,
        errno_ret: Some(libc::ENOSYS.unsigned_abs()),
        excludes: has_sys_admin(),
        ..allow(&["clone3"])
    });
    Profile {
        default_action: Action::Errno,
        default_errno_ret: Some(libc::EPERM.unsigned_abs()),
        syscalls,
    }
}

fn allow(names: &[&str]) -> Rule {
    Rule {
        names: names.iter().map(|name| (*name).to_owned()).collect(),
        name: None,
        action: Action::Allow,
        errno_ret: None,
        args: Vec::new(),
        includes: Conditions::default(),
        excludes: Conditions::default(),
    }
}

fn allow_if(names: &[&str], argument: ArgumentRule) -> Rule {
    Rule {
        args: vec![argument],
        ..allow(names)
    }
}

fn equal(index: u32, value: u64) -> ArgumentRule {
    ArgumentRule {
        index,
        value,
        value_two: 0,
        op: Comparison::Equal,
    }
}

/// The lowest address family that is denied. One comparison allows all families below it.
const AF_DECNET: u64 = 12;

/// The address families above [`AF_DECNET`] that a container may open. The gaps deny Econet, ATM, IrDA, WANPIPE, ISDN,
/// CAIF, the kernel's crypto (AF_ALG) and AF_VSOCK.
const SOCKET_FAMILIES: &[u64] = &[
    13, 14, 15, 16, 17, 18, 21, 22, 24, 26, 27, 28, 29, 30, 31, 32, 33, 35, 36, 39, 41, 42, 43, 44, 45,
];

/// The allowed arguments of personality(2): PER_LINUX and PER_LINUX32, each without and with UNAME26, and the value
/// that only queries the personality.
const PERSONALITIES: &[u64] = &[0, 0x8, 0x2_0000, 0x2_0008, 0xffff_ffff];

/// CLONE_NEWNS, NEWCGROUP, NEWUTS, NEWIPC, NEWUSER, NEWPID, NEWNET.
const CLONE_NEW: u64 = 0x7e02_0000;

/// The system calls that are allowed on one architecture.
const ON_ARCH: &[(&str, &[&str])] = &[
    ("amd64", &["arch_prctl", "modify_ldt"]),
    (
        "arm64",
        &[
            "arm_fadvise64_64",
            "arm_sync_file_range",
            "breakpoint",
            "cacheflush",
            "get_tls",
            "set_tls",
            "sync_file_range2",
        ],
    ),
];

/// The system calls that are allowed if the container has a capability.
#[rustfmt::skip]
const WITH_CAPABILITY: &[(&str, &[&str])] = &[
    ("CAP_DAC_READ_SEARCH", &["open_by_handle_at"]),
    (
        "CAP_SYS_ADMIN",
        &[
            "bpf", "clone", "clone3", "fanotify_init", "fsconfig", "fsmount", "fsopen", "fspick", "lookup_dcookie",
            "lsm_get_self_attr", "lsm_list_modules", "lsm_set_self_attr", "mount", "mount_setattr", "move_mount",
            "open_tree", "perf_event_open", "quotactl", "quotactl_fd", "setdomainname", "sethostname", "setns",
            "syslog", "umount", "umount2", "unshare",
        ],
    ),
    ("CAP_SYS_BOOT", &["reboot"]),
    ("CAP_SYS_CHROOT", &["chroot"]),
    ("CAP_SYS_MODULE", &["delete_module", "finit_module", "init_module"]),
    ("CAP_SYS_PACCT", &["acct"]),
    ("CAP_SYS_PTRACE", &["kcmp", "pidfd_getfd", "process_madvise"]),
    ("CAP_SYS_RAWIO", &["ioperm", "iopl"]),
    ("CAP_SYS_TIME", &["clock_settime", "clock_settime64", "settimeofday", "stime"]),
    ("CAP_SYS_TTY_CONFIG", &["vhangup"]),
    ("CAP_SYS_NICE", &["get_mempolicy", "mbind", "set_mempolicy", "set_mempolicy_home_node"]),
    ("CAP_SYSLOG", &["syslog"]),
    ("CAP_BPF", &["bpf"]),
    ("CAP_PERFMON", &["perf_event_open"]),
];

/// The system calls that are always allowed, grouped by subject. The list includes names from other architectures and
/// older kernels; the filter's compiler skips unknown ones.
#[rustfmt::skip]
const ALWAYS: &[&str] = &[
    // files
    "access", "chdir", "chmod", "chown", "chown32", "close", "close_range", "copy_file_range", "creat", "dup", "dup2",
    "dup3", "faccessat", "faccessat2", "fadvise64", "fadvise64_64", "fallocate", "fchdir", "fchmod", "fchmodat",
    "fchmodat2", "fchown", "fchown32", "fchownat", "fcntl", "fcntl64", "fdatasync", "flock", "fstat", "fstat64",
    "fstatat64", "fstatfs", "fstatfs64", "fsync", "ftruncate", "ftruncate64", "futimesat", "getcwd", "getdents",
    "getdents64", "ioctl", "lchown", "lchown32", "link", "linkat", "listmount", "_llseek", "lseek", "lstat", "lstat64",
    "mkdir", "mkdirat", "mknod", "mknodat", "name_to_handle_at", "newfstatat", "open", "openat", "openat2", "pread64",
    "preadv", "preadv2", "pwrite64", "pwritev", "pwritev2", "read", "readahead", "readlink", "readlinkat", "readv",
    "rename", "renameat", "renameat2", "rmdir", "sendfile", "sendfile64", "splice", "stat", "stat64", "statfs",
    "statfs64", "statmount", "statx", "symlink", "symlinkat", "sync", "sync_file_range", "syncfs", "tee", "truncate",
    "truncate64", "umask", "unlink", "unlinkat", "utime", "utimensat", "utimensat_time64", "utimes", "vmsplice",
    "write", "writev", "cachestat",
    // extended attributes
    "fgetxattr", "flistxattr", "fremovexattr", "fsetxattr", "getxattr", "getxattrat", "lgetxattr", "listxattr",
    "listxattrat", "llistxattr", "lremovexattr", "lsetxattr", "removexattr", "removexattrat", "setxattr", "setxattrat",
    // waiting on files
    "epoll_create", "epoll_create1", "epoll_ctl", "epoll_ctl_old", "epoll_pwait", "epoll_pwait2", "epoll_wait",
    "epoll_wait_old", "eventfd", "eventfd2", "fanotify_mark", "inotify_add_watch", "inotify_init", "inotify_init1",
    "inotify_rm_watch", "_newselect", "pipe", "pipe2", "poll", "ppoll", "ppoll_time64", "pselect6", "pselect6_time64",
    "select", "io_cancel", "io_destroy", "io_getevents", "io_pgetevents", "io_pgetevents_time64", "io_setup",
    "io_submit", "ioprio_get", "ioprio_set",
    // memory
    "brk", "madvise", "map_shadow_stack", "membarrier", "memfd_create", "memfd_secret", "mincore", "mlock", "mlock2",
    "mlockall", "mmap", "mmap2", "mprotect", "mremap", "mseal", "msync", "munlock", "munlockall", "munmap",
    "pkey_alloc", "pkey_free", "pkey_mprotect", "process_mrelease", "remap_file_pages",
    // processes, threads and their scheduling
    "capget", "capset", "execve", "execveat", "exit", "exit_group", "fork", "futex", "futex_requeue", "futex_time64",
    "futex_wait", "futex_waitv", "futex_wake", "getcpu", "getpgid", "getpgrp", "getpid", "getppid", "getpriority",
    "get_robust_list", "getrlimit", "getrusage", "getsid", "get_thread_area", "gettid", "kill", "pidfd_open",
    "pidfd_send_signal", "prctl", "prlimit64", "process_vm_readv", "process_vm_writev", "ptrace", "riscv_hwprobe",
    "rseq", "sched_getaffinity", "sched_getattr", "sched_getparam", "sched_get_priority_max",
    "sched_get_priority_min", "sched_getscheduler", "sched_rr_get_interval", "sched_rr_get_interval_time64",
    "sched_setaffinity", "sched_setattr", "sched_setparam", "sched_setscheduler", "sched_yield", "setpgid",
    "setpriority", "setrlimit", "set_robust_list", "setsid", "set_thread_area", "set_tid_address", "tgkill", "times",
    "tkill", "ugetrlimit", "uretprobe", "vfork", "wait4", "waitid", "waitpid",
    // users and groups
    "getegid", "getegid32", "geteuid", "geteuid32", "getgid", "getgid32", "getgroups", "getgroups32", "getresgid",
    "getresgid32", "getresuid", "getresuid32", "getuid", "getuid32", "setfsgid", "setfsgid32", "setfsuid",
    "setfsuid32", "setgid", "setgid32", "setgroups", "setgroups32", "setregid", "setregid32", "setresgid",
    "setresgid32", "setresuid", "setresuid32", "setreuid", "setreuid32", "setuid", "setuid32",
    // signals
    "alarm", "pause", "restart_syscall", "rt_sigaction", "rt_sigpending", "rt_sigprocmask", "rt_sigqueueinfo",
    "rt_sigreturn", "rt_sigsuspend", "rt_sigtimedwait", "rt_sigtimedwait_time64", "rt_tgsigqueueinfo", "sigaltstack",
    "signalfd", "signalfd4", "sigprocmask", "sigreturn",
    // time
    "adjtimex", "clock_adjtime", "clock_adjtime64", "clock_getres", "clock_getres_time64", "clock_gettime",
    "clock_gettime64", "clock_nanosleep", "clock_nanosleep_time64", "getitimer", "gettimeofday", "nanosleep",
    "setitimer", "time", "timer_create", "timer_delete", "timer_getoverrun", "timer_gettime", "timer_gettime64",
    "timer_settime", "timer_settime64", "timerfd_create", "timerfd_gettime", "timerfd_gettime64", "timerfd_settime",
    "timerfd_settime64",
    // sockets
    "accept", "accept4", "bind", "connect", "getpeername", "getsockname", "getsockopt", "listen", "recv", "recvfrom",
    "recvmmsg", "recvmmsg_time64", "recvmsg", "send", "sendmmsg", "sendmsg", "sendto", "setsockopt", "shutdown",
    "socketpair",
    // System V and POSIX inter-process communication
    "ipc", "mq_getsetattr", "mq_notify", "mq_open", "mq_timedreceive", "mq_timedreceive_time64", "mq_timedsend",
    "mq_timedsend_time64", "mq_unlink", "msgctl", "msgget", "msgrcv", "msgsnd", "semctl", "semget", "semop",
    "semtimedop", "semtimedop_time64", "shmat", "shmctl", "shmdt", "shmget",
    // miscellaneous
    "getrandom", "landlock_add_rule", "landlock_create_ruleset", "landlock_restrict_self", "seccomp", "sysinfo",
    "uname",
];
