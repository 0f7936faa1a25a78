//! The cargo-fuzz target for `shoal_fuzz::template`. An ordinary build links neither the harness nor libFuzzer.

#![allow(unexpected_cfgs, reason = "cargo-fuzz sets `fuzzing`")]
#![cfg_attr(fuzzing, no_main)]

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|input| {
    shoal_fuzz::template::run(input);
});

#[cfg(not(fuzzing))]
fn main() -> Result<(), &'static str> {
    Err("run this target with cargo-fuzz; see tests/fuzz/README.md")
}
