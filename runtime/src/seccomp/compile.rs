//! Compiles a seccomp profile to a classic BPF program.
//!
//! The program does a binary search over runs of system call numbers that have the same verdict, so a call costs about
//! eight comparisons regardless of the profile's length. There is one search for native calls and one for those of
//! 32-bit programs. For every profile, a call from another architecture kills the process and x32 calls fail with
//! ENOSYS. Numbers newer than this build's tables also fail with ENOSYS, unless the default action allows them.

use crate::capability::CapabilitySet;
use crate::defaults;
use crate::limits::SECCOMP_INSTRUCTIONS_MAX;
use crate::seccomp::abi::Abi;
use crate::seccomp::conditions::{FilterTarget, rule_applies};
use crate::seccomp::leaves::{Leaf, Leaves};
use crate::seccomp::program::{
    ARCH, NUMBER, RET_ERRNO, RET_KILL_PROCESS, conditions, conditions_32_bit, jump, jump_if_at_least, jump_if_equal,
    load, return_verdict, verdict,
};
use crate::seccomp::{Action, Arch, KernelVersion, Profile, SeccompProfile};
use crate::sys::Instruction;

/// A condition takes at most six instructions, and a conditional jump can skip at most 255.
const CONDITIONS_MAX: usize = 42;

/// Why a profile cannot be compiled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CompileError {
    #[error("an argument rule for {call} has index {index}; valid indexes are 0 to 5")]
    Argument { call: String, index: u32 },
    #[error("a rule for {call} has {count} argument conditions: use at most {CONDITIONS_MAX}")]
    Conditions { call: String, count: usize },
    #[error(
        "the program has {0} instructions, but the kernel's limit is {SECCOMP_INSTRUCTIONS_MAX}; shorten the profile"
    )]
    TooLong(usize),
}

/// Compiles a profile for one container. Returns `None` if the container is unconfined.
///
/// # Errors
/// Fails if an argument index is out of range or the program exceeds the kernel's size limit.
pub(crate) fn compile(
    profile: &SeccompProfile,
    target: &FilterTarget,
) -> Result<Option<Vec<Instruction>>, CompileError> {
    match profile {
        SeccompProfile::Unconfined => Ok(None),
        SeccompProfile::Default => {
            compile_profile(&defaults::seccomp_profile(target.apparmor_filters_sockets), target).map(Some)
        }
        SeccompProfile::Custom(profile) => compile_profile(profile, target).map(Some),
    }
}

/// Compiles a profile whose rules do not depend on the container. 32-bit programs are killed unless `has_compat` is set.
///
/// # Errors
/// Fails as `compile` does.
pub(crate) fn compile_oci(profile: &Profile, arch: Arch, has_compat: bool) -> Result<Vec<Instruction>, CompileError> {
    // These two are placeholders: only a rule's `includes` and `excludes` read them, and OCI rules have neither.
    let capabilities = CapabilitySet::EMPTY;
    let kernel = KernelVersion(0, 0);
    assemble(
        profile,
        &FilterTarget {
            arch,
            capabilities,
            kernel,
            apparmor_filters_sockets: false,
        },
        has_compat,
    )
}

fn compile_profile(profile: &Profile, target: &FilterTarget) -> Result<Vec<Instruction>, CompileError> {
    assemble(profile, target, true)
}

/// Returns the whole program: a section for native calls, with `has_compat` one for 32-bit calls, and a last
/// instruction that kills the process for a call of any other architecture.
fn assemble(profile: &Profile, target: &FilterTarget, has_compat: bool) -> Result<Vec<Instruction>, CompileError> {
    check_arguments(profile, target)?;
    let leaves = Leaves::new(profile, target);
    let mut program = vec![load(ARCH)];
    program.extend(section(&leaves, &Abi::native(target.arch)));
    let compat = if has_compat {
        section(&leaves, &Abi::compat(target.arch))
    } else {
        Vec::new()
    };
    // If both sections together exceed the kernel's limit, the 32-bit one is left out. The profile then still confines
    // native programs, and 32-bit programs are killed.
    if program.len() + compat.len() < SECCOMP_INSTRUCTIONS_MAX {
        program.extend(compat);
    }
    program.push(return_verdict(RET_KILL_PROCESS));
    if program.len() > SECCOMP_INSTRUCTIONS_MAX {
        return Err(CompileError::TooLong(program.len()));
    }
    Ok(program)
}

fn check_arguments(profile: &Profile, target: &FilterTarget) -> Result<(), CompileError> {
    for rule in profile.syscalls.iter().filter(|rule| rule_applies(rule, target)) {
        let Some(name) = rule.names.first().or(rule.name.as_ref()) else {
            continue;
        };
        if let Some(argument) = rule.args.iter().find(|argument| argument.index > 5) {
            return Err(CompileError::Argument {
                call: name.clone(),
                index: argument.index,
            });
        }
        if rule.args.len() > CONDITIONS_MAX {
            return Err(CompileError::Conditions {
                call: name.clone(),
                count: rule.args.len(),
            });
        }
    }
    Ok(())
}

/// Returns code that decides a call if the loaded architecture is that of `abi`, and falls through otherwise.
fn section(leaves: &Leaves<'_>, abi: &Abi) -> Vec<Instruction> {
    let mut code = vec![jump_if_equal(abi.audit_arch, 1, 0), jump(0), load(NUMBER)];
    search(&runs(leaves, abi), &mut code);
    // Now that its length is known, make the second instruction skip the rest of the section.
    code[1] = jump(code.len() as u32 - 2);
    code
}

/// The code for all system call numbers from `first` up to the next run's `first`.
struct Run {
    first: u32,
    code: Vec<Instruction>,
}

/// Covers all system call numbers with as few runs as possible.
fn runs(leaves: &Leaves<'_>, abi: &Abi) -> Vec<Run> {
    let by_number = leaves.of(abi);
    let default = leaves.default;
    let enosys = RET_ERRNO | libc::ENOSYS.unsigned_abs();
    let allows_by_default = [Action::Allow, Action::Log]
        .iter()
        .any(|action| verdict(*action, None) == default);
    let unknown_call_verdict = if allows_by_default { default } else { enosys };
    let mut runs: Vec<Run> = Vec::new();
    // ARM's private calls are far above the ordinary ones, so each of the two ranges has its own newest call.
    for range in [0..ARM_PRIVATE_FIRST, ARM_PRIVATE_FIRST..X32_FIRST] {
        let numbers = abi.calls.iter().map(|(_, number)| *number);
        let Some(newest) = numbers.filter(|number| range.contains(number)).max() else {
            continue;
        };
        for number in range.start..=newest {
            let code = leaf_code(by_number.get(&number).unwrap_or(&Leaf::default()), default, abi);
            extend_runs(&mut runs, number, code);
        }
        extend_runs(&mut runs, newest + 1, vec![return_verdict(unknown_call_verdict)]);
    }
    // Reject all x32 calls, because their numbers would bypass a deny list. No other ABI has numbers this high.
    extend_runs(&mut runs, X32_FIRST, vec![return_verdict(enosys)]);
    runs
}

/// Starts a new run at the number `first`, unless the last run has the same code and can cover that number too.
fn extend_runs(runs: &mut Vec<Run>, first: u32, code: Vec<Instruction>) {
    if runs.last().is_none_or(|last| last.code != code) {
        runs.push(Run { first, code });
    }
}

/// Returns the code that decides one system call. An alternative whose conditions fail skips one instruction, its
/// verdict, and so reaches the next alternative.
fn leaf_code(leaf: &Leaf, default: u32, abi: &Abi) -> Vec<Instruction> {
    let mut code = Vec::new();
    for (rules, verdict) in &leaf.alternatives {
        code.extend(if abi.is_32_bit() {
            conditions_32_bit(rules, 1)
        } else {
            conditions(rules, 1)
        });
        code.push(return_verdict(*verdict));
    }
    code.push(return_verdict(leaf.otherwise.unwrap_or(default)));
    code
}

/// Appends a binary search for the run that contains the loaded number. The code for the lower half comes first, then
/// that for the upper half.
fn search(runs: &[Run], program: &mut Vec<Instruction>) {
    match runs {
        [] => {}
        [run] => program.extend_from_slice(&run.code),
        _ => {
            let (lower, upper) = runs.split_at(runs.len() / 2);
            let at = program.len();
            // Reserve room for a long jump, which is removed if the distance fits in a conditional jump.
            program.push(jump_if_at_least(upper[0].first, 0, 1));
            program.push(jump(0));
            search(lower, program);
            let distance = program.len() - at - 2;
            if let Ok(short) = u8::try_from(distance) {
                program.remove(at + 1);
                program[at] = jump_if_at_least(upper[0].first, short, 0);
            } else {
                program[at + 1] = jump(distance as u32);
            }
            search(upper, program);
        }
    }
}

/// ARM's own calls, such as `set_tls`, are numbered from here.
const ARM_PRIVATE_FIRST: u32 = 0xf_0000;
const X32_FIRST: u32 = 0x4000_0000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seccomp::interpreter::{Call, evaluate};
    use crate::seccomp::{ArgumentRule, Comparison};
    use proptest::prelude::*;

    const ALLOW: u32 = 0x7fff_0000;
    const EPERM: u32 = RET_ERRNO | 1;
    const ENOSYS: u32 = RET_ERRNO | 38;

    fn filter_target(arch: Arch, capabilities: CapabilitySet) -> FilterTarget {
        FilterTarget {
            arch,
            capabilities,
            kernel: KernelVersion(6, 1),
            apparmor_filters_sockets: false,
        }
    }

    fn calls(arch: Arch) -> &'static [(&'static str, u32)] {
        Abi::native(arch).calls
    }

    fn audit_arch(arch: Arch) -> u32 {
        Abi::native(arch).audit_arch
    }

    fn number(arch: Arch, name: &str) -> u32 {
        calls(arch).iter().find(|(known, _)| *known == name).unwrap().1
    }

    fn default_verdict(capabilities: CapabilitySet, name: &str, arguments: [u64; 6]) -> u32 {
        let program = compile(&SeccompProfile::Default, &filter_target(Arch::X86_64, capabilities))
            .unwrap()
            .unwrap();
        let call = Call {
            arch: audit_arch(Arch::X86_64),
            number: number(Arch::X86_64, name),
            arguments,
        };
        evaluate(&program, &call)
    }

    fn with(name: &str) -> CapabilitySet {
        defaults::CAPABILITIES.union(CapabilitySet::parse(name).unwrap())
    }

    #[test]
    fn default_profile_matches_dockers() {
        let docker = defaults::CAPABILITIES;
        let admin = with("SYS_ADMIN");
        let verdict = |caps, name, first| default_verdict(caps, name, [first, 0, 0, 0, 0, 0]);
        for name in [
            "read",
            "execve",
            "ptrace",
            "io_setup",
            "chroot",
            "mknod",
            "openat2",
            "seccomp",
            "setxattrat",
        ] {
            assert_eq!(verdict(docker, name, 0), ALLOW, "{name}");
        }
        for name in [
            "mount",
            "unshare",
            "setns",
            "bpf",
            "keyctl",
            "add_key",
            "io_uring_setup",
            "reboot",
            "swapon",
            "userfaultfd",
            "kexec_load",
            "open_tree",
        ] {
            assert_eq!(verdict(docker, name, 0), EPERM, "{name}");
        }
        assert_eq!(verdict(admin, "mount", 0), ALLOW);
        assert_eq!(verdict(admin, "keyctl", 0), EPERM);
        assert_eq!(verdict(with("SYS_TIME"), "settimeofday", 0), ALLOW);
        assert_eq!(verdict(with("SYSLOG"), "syslog", 0), ALLOW);
        assert_eq!(verdict(CapabilitySet::EMPTY, "chroot", 0), EPERM);
        assert_eq!(verdict(docker, "clone3", 0), ENOSYS);
        assert_eq!(verdict(admin, "clone3", 0), ALLOW);
        assert_eq!(verdict(docker, "clone", 0x3d0f00), ALLOW);
        assert_eq!(verdict(docker, "clone", 0x1000_0000), EPERM);
        assert_eq!(verdict(admin, "clone", 0x1000_0000), ALLOW);
        for (persona, expected) in [
            (0, ALLOW),
            (8, ALLOW),
            (0x2_0008, ALLOW),
            (0xffff_ffff, ALLOW),
            (4, EPERM),
            (0x40000, EPERM),
        ] {
            assert_eq!(
                verdict(docker, "personality", persona),
                expected,
                "personality {persona:#x}"
            );
        }
        for (family, expected) in [
            (1, ALLOW),
            (2, ALLOW),
            (10, ALLOW),
            (16, ALLOW),
            (17, ALLOW),
            (38, EPERM),
            (40, EPERM),
            (12, EPERM),
            (46, EPERM),
        ] {
            assert_eq!(verdict(docker, "socket", family), expected, "socket family {family}");
        }
    }

    #[test]
    fn other_architectures_and_newer_calls_are_rejected() {
        for arch in [Arch::X86_64, Arch::Aarch64] {
            let program = compile(&SeccompProfile::Default, &filter_target(arch, defaults::CAPABILITIES))
                .unwrap()
                .unwrap();
            let result = |arch, number| {
                evaluate(
                    &program,
                    &Call {
                        arch,
                        number,
                        arguments: [0; 6],
                    },
                )
            };
            assert_eq!(result(0xc000_00f3, 0), RET_KILL_PROCESS, "riscv64");
            assert_eq!(result(audit_arch(arch), number(arch, "read")), ALLOW);
            assert_eq!(result(audit_arch(arch), 470), ENOSYS);
            assert_eq!(result(audit_arch(arch), X32_FIRST), ENOSYS);
            assert_eq!(result(audit_arch(arch), u32::MAX), ENOSYS);
            assert!(program.len() < 1024, "{} instructions", program.len());
        }
    }

    #[test]
    fn a_deny_list_allows_the_rest_but_not_x32() {
        let json = r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[
            {"names":["mkdir","no_such_call"],"action":"SCMP_ACT_ERRNO","errnoRet":13,"args":null},
            {"name":"kill","action":"SCMP_ACT_KILL_PROCESS","args":[{"index":1,"value":9,"op":"SCMP_CMP_EQ"}]}]}"#;
        let profile = SeccompProfile::parse(json).unwrap();
        let program = compile(&profile, &filter_target(Arch::X86_64, CapabilitySet::EMPTY))
            .unwrap()
            .unwrap();
        let result = |number, arguments| {
            evaluate(
                &program,
                &Call {
                    arch: audit_arch(Arch::X86_64),
                    number,
                    arguments,
                },
            )
        };
        assert_eq!(result(number(Arch::X86_64, "mkdir"), [0; 6]), RET_ERRNO | 13);
        assert_eq!(
            result(number(Arch::X86_64, "kill"), [0, 9, 0, 0, 0, 0]),
            RET_KILL_PROCESS
        );
        assert_eq!(result(number(Arch::X86_64, "kill"), [0, 15, 0, 0, 0, 0]), ALLOW);
        assert_eq!(result(1000, [0; 6]), ALLOW);
        assert_eq!(result(X32_FIRST + 83, [0; 6]), ENOSYS);
    }

    #[test]
    fn invalid_profiles_are_rejected() {
        assert!(SeccompProfile::parse("{}").is_err());
        assert!(SeccompProfile::parse(r#"{"defaultAction":"SCMP_ACT_MAYBE"}"#).is_err());
        let json = r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[
            {"names":["kill"],"action":"SCMP_ACT_ERRNO","args":[{"index":6,"value":9,"op":"SCMP_CMP_EQ"}]}]}"#;
        let error = compile(
            &SeccompProfile::parse(json).unwrap(),
            &filter_target(Arch::X86_64, CapabilitySet::EMPTY),
        );
        assert_eq!(
            error,
            Err(CompileError::Argument {
                call: "kill".into(),
                index: 6
            })
        );
    }

    #[test]
    fn a_rule_whose_jumps_would_overflow_is_rejected() {
        let args = [r#"{"index":1,"value":9,"op":"SCMP_CMP_MASKED_EQ"}"#; CONDITIONS_MAX + 1].join(",");
        let rule = format!(r#"{{"names":["kill"],"action":"SCMP_ACT_ERRNO","args":[{args}]}}"#);
        let json = format!(r#"{{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{rule}]}}"#);
        let error = compile(
            &SeccompProfile::parse(&json).unwrap(),
            &filter_target(Arch::X86_64, CapabilitySet::EMPTY),
        );
        assert_eq!(
            error,
            Err(CompileError::Conditions {
                call: "kill".into(),
                count: CONDITIONS_MAX + 1
            })
        );
    }

    #[test]
    fn long_profile_has_correct_jumps() {
        // Give every call its own rule, so that no runs merge and jump distances exceed eight bits.
        let rules = (0..300).map(|n| {
            let argument = ArgumentRule {
                index: 0,
                value: u64::from(n),
                value_two: 0,
                op: Comparison::Equal,
            };
            let name = calls(Arch::X86_64).iter().find(|(_, number)| *number == n).unwrap().0;
            crate::seccomp::Rule {
                names: vec![name.to_owned()],
                name: None,
                action: Action::Allow,
                errno_ret: None,
                args: vec![argument],
                includes: Default::default(),
                excludes: Default::default(),
            }
        });
        let profile = Profile {
            default_action: Action::Errno,
            default_errno_ret: None,
            syscalls: rules.collect(),
        };
        let program = compile_profile(&profile, &filter_target(Arch::X86_64, CapabilitySet::EMPTY)).unwrap();
        for n in 0..300u32 {
            let result = |first: u64| {
                evaluate(
                    &program,
                    &Call {
                        arch: audit_arch(Arch::X86_64),
                        number: n,
                        arguments: [first, 0, 0, 0, 0, 0],
                    },
                )
            };
            assert_eq!(result(u64::from(n)), ALLOW, "call {n}");
            assert_eq!(result(u64::from(n) + 1), EPERM, "call {n}");
        }
    }

    fn holds(op: Comparison, argument: u64, value: u64, two: u64) -> bool {
        match op {
            Comparison::NotEqual => argument != value,
            Comparison::Less => argument < value,
            Comparison::LessOrEqual => argument <= value,
            Comparison::Equal => argument == value,
            Comparison::GreaterOrEqual => argument >= value,
            Comparison::Greater => argument > value,
            Comparison::MaskedEqual => argument & value == two,
        }
    }

    /// Generates numbers whose 32-bit halves are often equal.
    fn number_strategy() -> impl Strategy<Value = u64> {
        (0u64..3, 0u64..3).prop_map(|(high, low)| high << 32 | low)
    }

    proptest! {
        #[test]
        fn comparisons_are_those_of_64_bit_numbers(
            op in prop::sample::select(vec![Comparison::NotEqual, Comparison::Less, Comparison::LessOrEqual, Comparison::Equal, Comparison::GreaterOrEqual, Comparison::Greater, Comparison::MaskedEqual]),
            value in number_strategy(), two in number_strategy(), argument in number_strategy(), second in 0u64..2,
        ) {
            let rules = [
                ArgumentRule { index: 2, value, value_two: two, op },
                ArgumentRule { index: 5, value: 1, value_two: 0, op: Comparison::Equal },
            ];
            let mut program = conditions(&rules, 1);
            program.push(return_verdict(ALLOW));
            program.push(return_verdict(EPERM));
            let result = evaluate(&program, &Call { arch: 0, number: 0, arguments: [0, 0, argument, 0, 0, second] });
            let expected = holds(op, argument, value, two) && second == 1;
            prop_assert_eq!(result == ALLOW, expected);
        }
    }
}
