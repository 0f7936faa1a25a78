//! The device allowlist, as text rules for cgroup v1 and as an eBPF program for v2.

use crate::spec::DeviceKind::{Block, Character};
use crate::spec::{BlockDevice, DeviceAccess, DeviceKind, DeviceRule, Resources};

const fn rule(kind: DeviceKind, major: Option<u32>, minor: Option<u32>, access: DeviceAccess) -> DeviceRule {
    DeviceRule {
        kind: Some(kind),
        major,
        minor,
        access,
    }
}

const MKNOD_ONLY: DeviceAccess = DeviceAccess {
    read: false,
    write: false,
    mknod: true,
};

/// Docker's default rules: any device node may be created, but only a few may be opened (null, zero, full, random,
/// urandom, tty, console, ptmx, pts, tun).
pub(super) const DEVICE_RULES: &[DeviceRule] = &[
    rule(Character, None, None, MKNOD_ONLY),
    rule(Block, None, None, MKNOD_ONLY),
    rule(Character, Some(1), Some(3), DeviceAccess::ALL),
    rule(Character, Some(1), Some(5), DeviceAccess::ALL),
    rule(Character, Some(1), Some(7), DeviceAccess::ALL),
    rule(Character, Some(1), Some(8), DeviceAccess::ALL),
    rule(Character, Some(1), Some(9), DeviceAccess::ALL),
    rule(Character, Some(5), Some(0), DeviceAccess::ALL),
    rule(Character, Some(5), Some(1), DeviceAccess::ALL),
    rule(Character, Some(5), Some(2), DeviceAccess::ALL),
    rule(Character, Some(136), None, DeviceAccess::ALL),
    rule(Character, Some(10), Some(200), DeviceAccess::ALL),
];

/// Returns a container's rules in addition to the default ones, or `None` if it may use every device. Each rule has a
/// kind, because cgroup v1 takes any rule without one as permission for everything.
pub(super) fn extra_rules(resources: &Resources) -> Option<Vec<DeviceRule>> {
    if resources.device_rules.contains(&DeviceRule::ALL) {
        return None;
    }
    let of_block_device = |device: &BlockDevice| {
        let access = DeviceAccess {
            read: true,
            write: device.writable,
            mknod: false,
        };
        rule(Block, Some(device.major), Some(device.minor), access)
    };
    let mut rules: Vec<DeviceRule> = resources.block_devices.iter().map(of_block_device).collect();
    for requested in &resources.device_rules {
        for kind in [Character, Block] {
            if requested.kind.is_none_or(|wanted| wanted == kind) {
                rules.push(DeviceRule {
                    kind: Some(kind),
                    ..*requested
                });
            }
        }
    }
    Some(rules)
}

/// Builds the v2 eBPF program from rules that are paired with whether they allow. For each of reading, writing and
/// mknod, the last rule that covers it decides. Without one, it is denied.
pub(crate) fn program(rules: &[(DeviceRule, bool)]) -> Vec<u64> {
    // r1 points to `struct bpf_cgroup_dev_ctx`, whose words are `access_type`, `major` and `minor`. The low half of
    // `access_type` is the kind of device, and the high half is the requested access.
    let mut code = vec![
        insn(LOAD_WORD, KIND, CONTEXT, 0, 0),
        insn(AND_IMMEDIATE, KIND, 0, 0, 0xffff),
        insn(LOAD_WORD, UNDECIDED_ACCESS, CONTEXT, 0, 0),
        insn(SHIFT_RIGHT_IMMEDIATE, UNDECIDED_ACCESS, 0, 0, 16),
        insn(LOAD_WORD, MAJOR, CONTEXT, 4, 0),
        insn(LOAD_WORD, MINOR, CONTEXT, 8, 0),
    ];
    // The first block that decides returns, so the last rule comes first.
    for (rule, allow) in rules.iter().rev() {
        code.extend(block(rule, *allow));
    }
    code.extend(return_verdict(false));
    code
}

/// Emits instructions that return if the rule decides the access, and fall through otherwise.
fn block(rule: &DeviceRule, allow: bool) -> Vec<u64> {
    // The bits are the kernel's `BPF_DEVCG_ACC_*`.
    let access = i32::from(rule.access.mknod) | i32::from(rule.access.read) << 1 | i32::from(rule.access.write) << 2;
    let mut body = if allow {
        // Clear the bits that this rule allows. If any remain, skip the two instructions that return.
        vec![
            insn(AND_IMMEDIATE, UNDECIDED_ACCESS, 0, 0, ALL_ACCESS & !access),
            insn(JUMP_ANY_BIT, UNDECIDED_ACCESS, 0, 2, ALL_ACCESS),
        ]
    } else {
        // If this rule denies an undecided bit, jump to the two instructions that return. Otherwise skip them.
        vec![
            insn(JUMP_ANY_BIT, UNDECIDED_ACCESS, 0, 1, access),
            insn(JUMP, 0, 0, 2, 0),
        ]
    };
    body.extend(return_verdict(allow));
    let kind = rule.kind.map(|kind| {
        if kind == Block {
            BPF_DEVCG_DEV_BLOCK
        } else {
            BPF_DEVCG_DEV_CHAR
        }
    });
    for (register, number) in [(MINOR, rule.minor), (MAJOR, rule.major), (KIND, kind)] {
        if let Some(number) = number {
            // The block is built backwards, so its current length is the distance to its end.
            let skip_other_devices = insn(JUMP_NOT_EQUAL, register, 0, body.len() as i16, number.cast_signed());
            body.insert(0, skip_other_devices);
        }
    }
    body
}

/// Emits the two instructions that end the program, and allow or deny the access.
fn return_verdict(allow: bool) -> [u64; 2] {
    [
        insn(MOVE_IMMEDIATE, VERDICT, 0, 0, allow.into()),
        insn(EXIT, 0, 0, 0, 0),
    ]
}

/// One eBPF instruction (struct bpf_insn) as a little-endian word.
fn insn(code: u8, destination: u8, source: u8, offset: i16, immediate: i32) -> u64 {
    u64::from(code)
        | u64::from(destination | source << 4) << 8
        | u64::from(offset.cast_unsigned()) << 16
        | u64::from(immediate.cast_unsigned()) << 32
}

// The program's registers.
const VERDICT: u8 = 0;
const CONTEXT: u8 = 1;
const KIND: u8 = 2;
/// The bits of the requested access that no rule has allowed yet.
const UNDECIDED_ACCESS: u8 = 3;
const MAJOR: u8 = 4;
const MINOR: u8 = 5;

/// The bits of mknod, reading and writing.
const ALL_ACCESS: i32 = 0b111;
const BPF_DEVCG_DEV_BLOCK: u32 = 1;
const BPF_DEVCG_DEV_CHAR: u32 = 2;

// Operation codes.
const LOAD_WORD: u8 = 0x61;
const AND_IMMEDIATE: u8 = 0x54;
const SHIFT_RIGHT_IMMEDIATE: u8 = 0x74;
const MOVE_IMMEDIATE: u8 = 0xb7;
const JUMP: u8 = 0x05;
const JUMP_NOT_EQUAL: u8 = 0x55;
const JUMP_ANY_BIT: u8 = 0x45;
const EXIT: u8 = 0x95;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Interprets the few instructions that `program` emits.
    fn allowed(code: &[u64], kind: u64, access: u64, major: u64, minor: u64) -> bool {
        let mut registers = [0u64; 11];
        let context = [kind | access << 16, major, minor];
        let mut at = 0;
        loop {
            let word = code[at];
            let (destination, offset) = ((word >> 8 & 0xf) as usize, (word >> 16) as u16 as i16);
            let immediate = u64::from((word >> 32) as u32);
            at += 1;
            let jump = |taken: bool| {
                if taken {
                    (at as i64 + i64::from(offset)) as usize
                } else {
                    at
                }
            };
            match word as u8 {
                LOAD_WORD => registers[destination] = context[offset as usize / 4],
                AND_IMMEDIATE => registers[destination] &= immediate,
                SHIFT_RIGHT_IMMEDIATE => registers[destination] >>= immediate,
                MOVE_IMMEDIATE => registers[destination] = immediate,
                JUMP => at = jump(true),
                JUMP_NOT_EQUAL => at = jump(registers[destination] != immediate),
                JUMP_ANY_BIT => at = jump(registers[destination] & immediate != 0),
                EXIT => return registers[0] == 1,
                other => panic!("instruction {other:#x}"),
            }
        }
    }

    fn allowlist(rules: &[DeviceRule]) -> Vec<u64> {
        program(&rules.iter().map(|rule| (*rule, true)).collect::<Vec<_>>())
    }

    #[test]
    fn the_last_rule_for_an_access_decides() {
        let rules = [("a *:* rwm", true), ("b 7:* rw", false), ("b 7:1 r", true)];
        let code = program(&rules.map(|(rule, allow)| (rule.parse().unwrap(), allow)));
        assert!(allowed(&code, 1, 6, 8, 0) && allowed(&code, 1, 1, 7, 0) && allowed(&code, 1, 2, 7, 1));
        assert!(!allowed(&code, 1, 2, 7, 0) && !allowed(&code, 1, 6, 7, 1));
    }

    proptest! {
        #[test]
        fn an_access_is_allowed_only_if_each_of_its_parts_is(
            rules in prop::collection::vec(("[abc] [01*]:[01*] (r|w|m|rw|rm|wm|rwm)", any::<bool>()), 0..8),
            (kind, access, major, minor) in (1..3u64, 1..8u64, 0..2u32, 0..2u32),
        ) {
            let rules: Vec<(DeviceRule, bool)> = rules.iter().map(|(rule, allow)| (rule.parse().unwrap(), *allow)).collect();
            let covers = |rule: &DeviceRule, bit: usize| {
                rule.kind.is_none_or(|rule_kind| (rule_kind == Block) == (kind == 1))
                    && rule.major.is_none_or(|rule_major| rule_major == major)
                    && rule.minor.is_none_or(|rule_minor| rule_minor == minor)
                    && [rule.access.mknod, rule.access.read, rule.access.write][bit]
            };
            let allows = |bit| rules.iter().rfind(|(rule, _)| covers(rule, bit)).is_some_and(|(_, allow)| *allow);
            let expected = (0..3).filter(|bit| access >> bit & 1 == 1).all(allows);
            prop_assert_eq!(allowed(&program(&rules), kind, access, major.into(), minor.into()), expected);
        }
    }

    #[test]
    fn program_matches_the_rules() {
        let code = allowlist(DEVICE_RULES);
        const BLOCK: u64 = 1;
        const CHAR: u64 = 2;
        const MKNOD: u64 = 1;
        const READ: u64 = 2;
        const WRITE: u64 = 4;
        assert!(allowed(&code, BLOCK, MKNOD, 8, 0), "mknod of a disk");
        assert!(!allowed(&code, BLOCK, READ, 8, 0), "reading a disk");
        assert!(!allowed(&code, BLOCK, MKNOD | READ, 8, 0));
        assert!(allowed(&code, CHAR, READ | WRITE, 1, 3), "/dev/null");
        assert!(!allowed(&code, CHAR, READ, 1, 1), "/dev/mem");
        assert!(allowed(&code, CHAR, READ | WRITE, 136, 77), "a terminal");
        assert!(!allowed(&code, CHAR, WRITE, 5, 3));
    }

    #[test]
    fn a_rule_for_any_kind_keeps_its_numbers_and_access() {
        let rules = |text: &str| {
            extra_rules(&Resources {
                device_rules: vec![text.parse().unwrap()],
                ..Default::default()
            })
        };
        let both = rules("a 7:* r").unwrap();
        assert_eq!(
            both.iter().map(ToString::to_string).collect::<Vec<_>>(),
            ["c 7:* r", "b 7:* r"]
        );
        let code = allowlist(&both);
        assert!(allowed(&code, 1, 2, 7, 3) && !allowed(&code, 1, 4, 7, 3) && !allowed(&code, 1, 2, 8, 3));
        assert_eq!(rules("a *:* rwm"), None);
    }

    #[test]
    fn rules_display_in_v1_format() {
        let text: Vec<String> = DEVICE_RULES.iter().map(ToString::to_string).collect();
        assert_eq!(text[0], "c *:* m");
        assert_eq!(text[2], "c 1:3 rwm");
        assert_eq!(text[10], "c 136:* rwm");
    }
}
