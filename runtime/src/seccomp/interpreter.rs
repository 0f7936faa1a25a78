//! A classic BPF interpreter that runs a filter as the kernel would, for tests.

use crate::sys::Instruction;

/// The system call that a filter is evaluated on.
pub(super) struct Call {
    pub(super) arch: u32,
    pub(super) number: u32,
    pub(super) arguments: [u64; 6],
}

/// Returns the program's verdict. Panics on instructions that the kernel's verifier would reject.
pub(super) fn evaluate(program: &[Instruction], call: &Call) -> u32 {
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
            0x20 => {
                let offset = k as usize;
                assert_eq!(offset % 4, 0, "unaligned load");
                value = u32::from_le_bytes(data[offset..offset + 4].try_into().unwrap());
                at
            }
            0x00 => {
                value = k;
                at
            }
            0x54 => {
                value &= k;
                at
            }
            0x05 => at + k as usize,
            0x15 => branch(value == k),
            0x25 => branch(value > k),
            0x35 => branch(value >= k),
            0x06 => return k,
            other => panic!("unknown instruction {other:#x}"),
        };
    }
}
