//! Adds up the outcomes of all sequences, and decides whether the test has passed.

use std::collections::BTreeMap;
use std::fmt;

use super::advice::Refusal;
use super::allowances::Allowance;
use super::comparison::Kind;
use super::engines::Mode;
use super::replay::Outcome;

/// Refusing everything would avoid every difference.
const REFUSED_PERCENT_MAX: usize = 5;
/// In fewer steps, the share of refusals says too little.
const STEPS_FOR_SHARE: usize = 200;

#[derive(Default)]
pub(super) struct Summary {
    modes: BTreeMap<Mode, Totals>,
    panicked_seeds: Vec<u64>,
}

#[derive(Default)]
struct Totals {
    sequences: usize,
    steps: usize,
    refused_steps: usize,
    refusals: BTreeMap<Refusal, usize>,
    allowances: BTreeMap<Allowance, usize>,
    seeds_by_difference: BTreeMap<Kind, Vec<u64>>,
}

impl Summary {
    pub(super) fn add(&mut self, seed: u64, mode: Mode, outcome: &Outcome) {
        let totals = self.modes.entry(mode).or_default();
        totals.sequences += 1;
        totals.steps += outcome.steps;
        totals.refused_steps += outcome.refused_steps.len();
        for refusal in &outcome.refusals {
            *totals.refusals.entry(*refusal).or_default() += 1;
        }
        for allowance in &outcome.allowances {
            *totals.allowances.entry(*allowance).or_default() += 1;
        }
        for kind in outcome.differences.keys() {
            totals.seeds_by_difference.entry(*kind).or_default().push(seed);
        }
    }

    pub(super) fn add_panic(&mut self, seed: u64) {
        self.panicked_seeds.push(seed);
    }

    pub(super) fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        if !self.panicked_seeds.is_empty() {
            failures.push(format!("the seeds {:?} panicked", self.panicked_seeds));
        }
        for (mode, totals) in &self.modes {
            for (kind, seeds) in &totals.seeds_by_difference {
                failures.push(format!("{mode}, the seeds {seeds:?} differ in {kind:?}"));
            }
            let refuses_too_often = totals.refused_steps * 100 >= totals.steps * REFUSED_PERCENT_MAX;
            if refuses_too_often && totals.steps >= STEPS_FOR_SHARE {
                failures.push(format!(
                    "{mode}, {} of {} steps were refused",
                    totals.refused_steps, totals.steps
                ));
            }
        }
        failures
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (mode, totals) in &self.modes {
            let Totals {
                sequences,
                steps,
                refused_steps,
                refusals,
                allowances,
                seeds_by_difference,
            } = totals;
            writeln!(
                formatter,
                "{mode}: {sequences} sequences, {steps} steps, {refused_steps} refused"
            )?;
            writeln!(formatter, "  refusals: {refusals:?}")?;
            writeln!(formatter, "  allowances: {allowances:?}")?;
            writeln!(formatter, "  seeds with differences: {seeds_by_difference:?}")?;
        }
        Ok(())
    }
}
