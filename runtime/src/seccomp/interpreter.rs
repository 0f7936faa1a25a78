//! A classic BPF interpreter that runs a filter as the kernel would, for tests.

use crate::sys::Instruction;

// The opcodes are repeated here, so that a wrong one in the compiler fails the tests.
const LOAD_WORD: u16 = 0x20;
const LOAD_IMMEDIATE: u16 = 0x00;
const AND: u16 = 0x54;
const JUMP: u16 = 0x05;
const JUMP_EQUAL: u16 = 0x15;
const JUMP_GREATER: u16 = 0x25;
const JUMP_GREATER_OR_EQUAL: u16 = 0x35;
const RETURN: u16 = 0x06;

/// The system call that a filter is evaluated on.
pub(super) struct Call {
    pub(super) arch: u32,
    pub(super) number: u32,
    pub(super) arguments: [u64; 6],
}

/// Returns the program's verdict. Panics on instructions that the kernel's verifier would reject.
pub(super) fn evaluate(program: &[Instruction], call: &Call) -> u32 {
    // The kernel's `struct seccomp_data`: the number, the architecture, the instruction pointer and the arguments.
    let mut data = Vec::new();
    data.extend_from_slice(&call.number.to_le_bytes());
    data.extend_from_slice(&call.arch.to_le_bytes());
    data.extend_from_slice(&[0; 8]);
    for argument in call.arguments {
        data.extend_from_slice(&argument.to_le_bytes());
    }
    let mut at = 0;
    let mut value = 0u32;
    loop {
        let Instruction { code, jt, jf, k } = program[at];
        at += 1;
        let branch = |yes: bool| at + usize::from(if yes { jt } else { jf });
        at = match code {
            LOAD_WORD => {
                let offset = k as usize;
                assert_eq!(offset % 4, 0, "unaligned load");
                value = u32::from_le_bytes(data[offset..offset + 4].try_into().unwrap());
                at
            }
            LOAD_IMMEDIATE => {
                value = k;
                at
            }
            AND => {
                value &= k;
                at
            }
            JUMP => at + k as usize,
            JUMP_EQUAL => branch(value == k),
            JUMP_GREATER => branch(value > k),
            JUMP_GREATER_OR_EQUAL => branch(value >= k),
            RETURN => return k,
            other => panic!("unknown instruction {other:#x}"),
        };
    }
}
