//! Filters for 32-bit programs.

use crate::defaults;
use crate::seccomp::abi::Abi;
use crate::seccomp::interpreter::{Call, evaluate};
use crate::seccomp::{Arch, FilterTarget, KernelVersion, SeccompProfile, compile};

const ALLOW: u32 = 0x7fff_0000;
const EPERM: u32 = 0x0005_0001;

fn target(arch: Arch) -> FilterTarget {
    let capabilities = defaults::CAPABILITIES;
    FilterTarget {
        arch,
        capabilities,
        kernel: KernelVersion(6, 1),
        apparmor_filters_sockets: false,
    }
}

/// Returns the filter's verdict for a call, by its name and first argument.
fn filter(profile: &SeccompProfile, target: FilterTarget, abi: Abi) -> impl Fn(&str, u64) -> u32 + use<> {
    let program = compile(profile, &target).unwrap().unwrap();
    move |name: &str, first: u64| {
        let number = abi.calls.iter().find(|(known, _)| *known == name).unwrap().1;
        evaluate(
            &program,
            &Call {
                arch: abi.audit_arch,
                number,
                arguments: [first, 0, 0, 0, 0, 0],
            },
        )
    }
}

#[test]
fn default_profile_treats_both_abis_alike() {
    for arch in [Arch::X86_64, Arch::Aarch64] {
        let native = filter(&SeccompProfile::Default, target(arch), Abi::native(arch));
        let compat = filter(&SeccompProfile::Default, target(arch), Abi::compat(arch));
        let in_both = |name: &&str| Abi::compat(arch).calls.iter().any(|(other, _)| other == name);
        for name in Abi::native(arch).calls.iter().map(|(name, _)| *name).filter(in_both) {
            for first in [0, 2, 38, 40, 0x1000_0000] {
                assert_eq!(compat(name, first), native(name, first), "{arch:?} {name}({first})");
            }
        }
        for name in ["mmap2", "fstat64", "getuid32", "futex_time64", "_llseek", "ugetrlimit"] {
            assert_eq!(compat(name, 0), ALLOW, "{arch:?} {name}");
        }
        assert_eq!(compat("clock_settime64", 0), EPERM);
    }
    let arm = filter(
        &SeccompProfile::Default,
        target(Arch::Aarch64),
        Abi::compat(Arch::Aarch64),
    );
    assert_eq!(
        (arm("set_tls", 0), arm("cacheflush", 0), arm("usr26", 0)),
        (ALLOW, ALLOW, EPERM)
    );
}

#[test]
fn socketcall_creates_sockets_only_if_apparmor_checks_the_family() {
    let (socket, connect) = (1, 3);
    for (apparmor_filters_sockets, expected) in [(false, EPERM), (true, ALLOW)] {
        let target = FilterTarget {
            apparmor_filters_sockets,
            ..target(Arch::X86_64)
        };
        let i386 = filter(&SeccompProfile::Default, target, Abi::compat(Arch::X86_64));
        assert_eq!(
            (i386("socketcall", socket), i386("socketcall", connect)),
            (expected, ALLOW)
        );
    }
}

#[test]
fn a_deny_list_also_covers_the_32_bit_variants() {
    let json = r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[
        {"names":["chown","umount2","clock_settime","connect","shmget","getdents"],"action":"SCMP_ACT_ERRNO"},
        {"names":["kill","mmap"],"action":"SCMP_ACT_ERRNO","args":[{"index":0,"value":1,"op":"SCMP_CMP_EQ"}]}]}"#;
    let i386 = filter(
        &SeccompProfile::parse(json).unwrap(),
        target(Arch::X86_64),
        Abi::compat(Arch::X86_64),
    );
    let denied = [
        ("chown32", 0),
        ("umount", 0),
        ("clock_settime64", 0),
        ("socketcall", 3),
        ("ipc", 0x1_0017),
        ("kill", 0x1_0000_0001),
        ("mmap2", 1),
        ("mmap", 0),
    ];
    for (name, first) in denied {
        assert_eq!(i386(name, first), EPERM, "{name}({first})");
    }
    for (name, first) in [
        ("read", 0),
        ("socketcall", 1),
        ("kill", 2),
        ("mmap2", 0),
        ("getdents64", 0),
    ] {
        assert_eq!(i386(name, first), ALLOW, "{name}({first})");
    }
}
