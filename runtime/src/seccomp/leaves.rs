//! Decides the verdict for each system call of an ABI. A verdict is the filter's return value. The decision for one
//! call is a leaf, because the compiled program's binary search ends there.
//!
//! A 32-bit call that the profile does not name gets the rules of the native call that does the same, so a profile that
//! was written for 64-bit programs restricts 32-bit programs equally.

use std::collections::BTreeMap;

use crate::seccomp::abi::{Abi, INDIRECT_ARGUMENTS, multiplexed, native_equivalent};
use crate::seccomp::conditions::{FilterTarget, rule_applies};
use crate::seccomp::program::verdict;
use crate::seccomp::{ArgumentRule, Comparison, Profile};

/// The verdict for one system call: that of the first alternative whose conditions all hold, or else `otherwise`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Leaf {
    /// Conditions on the arguments, each set with the verdict that it leads to.
    pub(super) alternatives: Vec<(Vec<ArgumentRule>, u32)>,
    /// `None` stands for the profile's default.
    pub(super) otherwise: Option<u32>,
}

/// A profile's applicable rules, by system call name.
pub(super) struct Leaves<'a> {
    by_name: BTreeMap<&'a str, Leaf>,
    pub(super) default: u32,
    native: Abi,
}

impl<'a> Leaves<'a> {
    pub(super) fn new(profile: &'a Profile, target: &FilterTarget) -> Self {
        let mut by_name: BTreeMap<&str, Leaf> = BTreeMap::new();
        for rule in profile.syscalls.iter().filter(|rule| rule_applies(rule, target)) {
            let verdict = verdict(rule.action, rule.errno_ret.or(profile.default_errno_ret));
            for name in rule.names.iter().chain(&rule.name) {
                let leaf = by_name.entry(name.as_str()).or_default();
                match leaf.otherwise {
                    // An earlier rule without conditions always matches, so this rule is never reached.
                    Some(_) => {}
                    None if rule.args.is_empty() => leaf.otherwise = Some(verdict),
                    None => leaf.alternatives.push((rule.args.clone(), verdict)),
                }
            }
        }
        let default = verdict(profile.default_action, profile.default_errno_ret);
        Self {
            by_name,
            default,
            native: Abi::native(target.arch),
        }
    }

    /// Returns the leaves of an ABI by system call number. Calls without one get the default.
    pub(super) fn of(&self, abi: &Abi) -> BTreeMap<u32, Leaf> {
        let mut by_number = BTreeMap::new();
        for &(name, number) in abi.calls {
            let leaf = if abi.is_32_bit() {
                self.compat_leaf(name)
            } else {
                self.by_name.get(name).cloned()
            };
            if let Some(leaf) = leaf {
                by_number.insert(number, leaf);
            }
        }
        by_number
    }

    /// Returns the leaf of a call of the 32-bit ABI, or `None` if the default applies.
    fn compat_leaf(&self, name: &str) -> Option<Leaf> {
        match self.find(name) {
            // These calls take their arguments in memory, which a filter cannot read.
            Some(leaf) if INDIRECT_ARGUMENTS.contains(&name) => Some(Leaf {
                alternatives: Vec::new(),
                otherwise: Some(self.strictest(leaf)),
            }),
            Some(leaf) => Some(leaf.clone()),
            None => self.multiplexer_leaf(name),
        }
    }

    /// Returns the leaf of socketcall(2) or ipc(2), with an alternative for each call that it stands for and that the
    /// profile has rules for. Returns `None` if there is no such call, or `name` is not a multiplexer.
    fn multiplexer_leaf(&self, name: &str) -> Option<Leaf> {
        let mut alternatives = Vec::new();
        for (call, selector) in multiplexed(name) {
            let Some(leaf) = self.find(call) else { continue };
            // Only the low 16 bits select the call, because ipc(2) takes a version in the upper ones.
            let selects_call = ArgumentRule {
                index: 0,
                value: 0xffff,
                value_two: u64::from(*selector),
                op: Comparison::MaskedEqual,
            };
            // The selected call's own arguments are not where its rules expect them.
            alternatives.push((vec![selects_call], self.strictest(leaf)));
        }
        if alternatives.is_empty() {
            return None;
        }
        Some(Leaf {
            alternatives,
            otherwise: None,
        })
    }

    /// Returns the profile's rules for a 32-bit call: its own if the profile names it, or else its native equivalent's.
    fn find(&self, name: &str) -> Option<&Leaf> {
        if let Some(leaf) = self.by_name.get(name) {
            return Some(leaf);
        }
        let equivalent = self.by_name.get(native_equivalent(name))?;
        // A native name such as getdents64 is not a variant of another call.
        let is_native = self.native.calls.iter().any(|(native, _)| *native == name);
        if is_native { None } else { Some(equivalent) }
    }

    /// Returns the verdict for a call whose arguments cannot be read: it is allowed only if all arguments would be.
    fn strictest(&self, leaf: &Leaf) -> u32 {
        let otherwise = leaf.otherwise.unwrap_or(self.default);
        let verdicts = leaf.alternatives.iter().map(|(_, verdict)| *verdict).chain([otherwise]);
        // The kernel ranks verdicts as signed numbers, with the lowest taking precedence.
        verdicts
            .min_by_key(|verdict| verdict.cast_signed())
            .unwrap_or(otherwise)
    }
}
