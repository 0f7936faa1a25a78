//! Seccomp profiles in Docker's format, and their compiler to classic BPF.

mod abi;
mod calls_aarch64;
mod calls_arm;
mod calls_i386;
mod calls_x86_64;
#[cfg(test)]
mod compat_tests;
mod compile;
mod conditions;
#[cfg(test)]
mod interpreter;
mod leaves;
mod profile;
mod program;

pub(crate) use compile::{compile, compile_oci};
pub(crate) use conditions::{FilterTarget, KernelVersion};
pub use profile::{Action, Arch, ArgumentRule, Comparison, Conditions, Profile, ProfileError, Rule, SeccompProfile};
