//! Classic BPF for seccomp: instructions, verdicts and argument comparisons.

use crate::seccomp::{Action, ArgumentRule, Comparison};
use crate::sys::Instruction;

/// Offset of the system call number in `struct seccomp_data`.
pub(super) const NUMBER: u32 = 0;
/// Offset of the architecture.
pub(super) const ARCH: u32 = 4;
/// Offset of the first argument. Each takes eight bytes, with the low half first on the supported architectures.
const ARGUMENTS: u32 = 16;

pub(super) const RET_KILL_PROCESS: u32 = 0x8000_0000;
pub(super) const RET_ERRNO: u32 = 0x0005_0000;

const LOAD: u16 = 0x20;
const LOAD_IMMEDIATE: u16 = 0x00;
const AND: u16 = 0x54;
const JUMP: u16 = 0x05;
const JUMP_EQUAL: u16 = 0x15;
const JUMP_GREATER: u16 = 0x25;
const JUMP_GREATER_OR_EQUAL: u16 = 0x35;
const RETURN: u16 = 0x06;

pub(super) const fn load(offset: u32) -> Instruction {
    Instruction {
        code: LOAD,
        jt: 0,
        jf: 0,
        k: offset,
    }
}

const fn bitwise_and(mask: u32) -> Instruction {
    Instruction {
        code: AND,
        jt: 0,
        jf: 0,
        k: mask,
    }
}

pub(super) const fn return_verdict(verdict: u32) -> Instruction {
    Instruction {
        code: RETURN,
        jt: 0,
        jf: 0,
        k: verdict,
    }
}

pub(super) const fn jump(over: u32) -> Instruction {
    Instruction {
        code: JUMP,
        jt: 0,
        jf: 0,
        k: over,
    }
}

/// Skips `jt` instructions if the loaded value is at least `k`, otherwise `jf`.
pub(super) const fn jump_if_at_least(k: u32, jt: u8, jf: u8) -> Instruction {
    Instruction {
        code: JUMP_GREATER_OR_EQUAL,
        jt,
        jf,
        k,
    }
}

pub(super) const fn jump_if_equal(k: u32, jt: u8, jf: u8) -> Instruction {
    Instruction {
        code: JUMP_EQUAL,
        jt,
        jf,
        k,
    }
}

/// Returns the filter's return value for an action.
pub(super) fn verdict(action: Action, errno: Option<u32>) -> u32 {
    let errno = errno.unwrap_or(libc::EPERM.unsigned_abs()) & 0xffff;
    match action {
        Action::Allow => 0x7fff_0000,
        Action::Errno => RET_ERRNO | errno,
        Action::KillThread => 0,
        Action::KillProcess => RET_KILL_PROCESS,
        Action::Trap => 0x0003_0000,
        Action::Log => 0x7ffc_0000,
        Action::Notify => 0x7fc0_0000,
        Action::Trace => 0x7ff0_0000 | errno,
    }
}

/// The symbolic target of a conditional jump.
#[derive(Clone, Copy)]
enum JumpTarget {
    /// The next instruction of this comparison.
    Next,
    /// The end of this comparison, because it holds.
    Pass,
    /// Past all comparisons of the rule, because this one does not hold.
    Fail,
}

/// One instruction of a comparison and, for a conditional jump, its true and false targets.
struct Step {
    instruction: Instruction,
    targets: Option<(JumpTarget, JumpTarget)>,
}

/// Generates code that falls through if all conditions hold, and otherwise jumps `on_fail` instructions past its end.
pub(super) fn conditions(rules: &[ArgumentRule], on_fail: usize) -> Vec<Instruction> {
    let blocks: Vec<Vec<Step>> = rules.iter().map(comparison).collect();
    let total: usize = blocks.iter().map(Vec::len).sum();
    let mut code = Vec::with_capacity(total);
    let mut block_end = 0;
    for block in blocks {
        block_end += block.len();
        for step in block {
            // A jump's distance counts from the instruction that follows it.
            let next = code.len() + 1;
            // The compiler limits the conditions of a rule, so every distance fits in eight bits.
            let distance = |target: JumpTarget| match target {
                JumpTarget::Next => 0,
                JumpTarget::Pass => (block_end - next) as u8,
                JumpTarget::Fail => (total + on_fail - next) as u8,
            };
            let (jt, jf) = step.targets.map_or((0, 0), |(yes, no)| (distance(yes), distance(no)));
            code.push(Instruction {
                jt,
                jf,
                ..step.instruction
            });
        }
    }
    code
}

/// Like `conditions`, but takes the upper half of every argument and value as zero. A 32-bit call ignores that half,
/// although a 64-bit process that makes such a call can set it.
pub(super) fn conditions_32_bit(rules: &[ArgumentRule], on_fail: usize) -> Vec<Instruction> {
    let low = |value: u64| value & u64::from(u32::MAX);
    let narrow = |rule: &ArgumentRule| ArgumentRule {
        value: low(rule.value),
        value_two: low(rule.value_two),
        ..*rule
    };
    let mut code = conditions(&rules.iter().map(narrow).collect::<Vec<_>>(), on_fail);
    // Replace each load of an upper half by a load of zero, which keeps all jump distances.
    for instruction in &mut code {
        if rules.iter().any(|rule| *instruction == load_high(rule.index)) {
            *instruction = Instruction {
                code: LOAD_IMMEDIATE,
                jt: 0,
                jf: 0,
                k: 0,
            };
        }
    }
    code
}

/// Compares one 64-bit argument as two 32-bit halves.
fn comparison(rule: &ArgumentRule) -> Vec<Step> {
    let (high, low) = halves(rule.value);
    match rule.op {
        Comparison::Equal => equal(rule.index, high, low, JumpTarget::Pass, JumpTarget::Fail),
        Comparison::NotEqual => equal(rule.index, high, low, JumpTarget::Fail, JumpTarget::Pass),
        Comparison::Greater => ordered(rule, JUMP_GREATER, JumpTarget::Pass, JumpTarget::Fail),
        Comparison::GreaterOrEqual => ordered(rule, JUMP_GREATER_OR_EQUAL, JumpTarget::Pass, JumpTarget::Fail),
        Comparison::Less => ordered(rule, JUMP_GREATER_OR_EQUAL, JumpTarget::Fail, JumpTarget::Pass),
        Comparison::LessOrEqual => ordered(rule, JUMP_GREATER, JumpTarget::Fail, JumpTarget::Pass),
        Comparison::MaskedEqual => masked_equal(rule),
    }
}

/// Generates `argument & value == value_two`.
fn masked_equal(rule: &ArgumentRule) -> Vec<Step> {
    let (mask_high, mask_low) = halves(rule.value);
    let (expected_high, expected_low) = halves(rule.value_two);
    vec![
        plain(load_high(rule.index)),
        plain(bitwise_and(mask_high)),
        test(JUMP_EQUAL, expected_high, JumpTarget::Next, JumpTarget::Fail),
        plain(load_low(rule.index)),
        plain(bitwise_and(mask_low)),
        test(JUMP_EQUAL, expected_low, JumpTarget::Pass, JumpTarget::Fail),
    ]
}

fn equal(index: u32, high: u32, low: u32, same: JumpTarget, different: JumpTarget) -> Vec<Step> {
    vec![
        plain(load_high(index)),
        test(JUMP_EQUAL, high, JumpTarget::Next, different),
        plain(load_low(index)),
        test(JUMP_EQUAL, low, same, different),
    ]
}

/// Generates an ordering comparison. A greater high half jumps to `yes`, and `low_test` decides if the high halves are
/// equal.
fn ordered(rule: &ArgumentRule, low_test: u16, yes: JumpTarget, no: JumpTarget) -> Vec<Step> {
    let (high, low) = halves(rule.value);
    vec![
        plain(load_high(rule.index)),
        test(JUMP_GREATER, high, yes, JumpTarget::Next),
        test(JUMP_EQUAL, high, JumpTarget::Next, no),
        plain(load_low(rule.index)),
        test(low_test, low, yes, no),
    ]
}

fn plain(instruction: Instruction) -> Step {
    Step {
        instruction,
        targets: None,
    }
}

fn test(code: u16, k: u32, yes: JumpTarget, no: JumpTarget) -> Step {
    Step {
        instruction: Instruction { code, jt: 0, jf: 0, k },
        targets: Some((yes, no)),
    }
}

const fn load_low(index: u32) -> Instruction {
    load(ARGUMENTS + 8 * index)
}

const fn load_high(index: u32) -> Instruction {
    load(ARGUMENTS + 8 * index + 4)
}

/// Returns the high and the low half.
const fn halves(value: u64) -> (u32, u32) {
    ((value >> 32) as u32, value as u32)
}
