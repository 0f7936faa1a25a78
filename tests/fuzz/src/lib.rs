//! Fuzz harnesses for the parsers that Shoal implements itself. `README.md` has the commands.
//!
//! A harness passes its input to a parser and panics if the result breaks an invariant. It returns whether the input was
//! valid, so that a test can check that the seeds still reach the parser's end. No harness opens a socket, or a file
//! outside its temporary directory.

#![forbid(unsafe_code)]
#![allow(clippy::expect_used, reason = "a panic is how a harness reports a finding")]

pub mod dns;
pub mod keeper;
pub mod raft_log;
pub mod tar;
pub mod template;
pub mod tunnel;

/// Splits an input into parts, each of which starts with its length as a big-endian `u16`. The last may be shorter.
fn parts(mut input: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = input.split_first_chunk()?;
        let part;
        (part, input) = rest.split_at(rest.len().min(u16::from_be_bytes(*length).into()));
        Some(part)
    })
}
