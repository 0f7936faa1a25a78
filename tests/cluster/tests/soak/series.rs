//! Decides whether the samples of one resource level off.
//!
//! The run is divided into six periods, each represented by its median, so that work in progress and log rotation do not
//! count. The first two are the warm-up, in which caches and short histories fill. The last is compared with the third.

const PERIODS: usize = 6;
const WARM_UP_PERIODS: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    /// The median may rise by this much after the warm-up.
    Level { rise_max: u64 },
    /// No sample may exceed this. It is for logs whose fixed bound an hour does not reach.
    Bounded { max: u64 },
}

#[derive(Debug)]
pub(crate) struct Series {
    pub(crate) rule: Rule,
    pub(crate) samples: Vec<u64>,
}

impl Series {
    /// Returns `None` if a period has no sample.
    pub(crate) fn medians(&self) -> Option<Vec<u64>> {
        let count = self.samples.len();
        let median = |period: usize| {
            let mut samples = self.samples[count * period / PERIODS..count * (period + 1) / PERIODS].to_vec();
            samples.sort_unstable();
            samples.get(samples.len() / 2).copied()
        };
        (0..PERIODS).map(median).collect()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let medians = self.medians().ok_or("has too few samples")?;
        let rise = medians[PERIODS - 1].saturating_sub(medians[WARM_UP_PERIODS]);
        let peak = self.samples.iter().copied().max().unwrap_or_default();
        match self.rule {
            Rule::Level { rise_max } if rise > rise_max => Err(format!("rose by {rise}, which exceeds {rise_max}")),
            Rule::Bounded { max } if peak > max => Err(format!("reached {peak}, which exceeds {max}")),
            Rule::Level { .. } | Rule::Bounded { .. } => Ok(()),
        }
    }
}

/// Checks the 240 rounds of an hour.
fn check(rule: Rule, sample: fn(u64) -> u64) -> Result<(), String> {
    Series {
        rule,
        samples: (0..240).map(sample).collect(),
    }
    .check()
}

#[test]
fn warm_up_spikes_and_rotation_level_off() {
    let exact = Rule::Level { rise_max: 0 };
    assert_eq!(check(exact, |round| round.min(80) * 1000), Ok(()));
    assert_eq!(
        check(exact, |round| if round % 4 == 3 { round * 1000 } else { 50 }),
        Ok(())
    );
    assert_eq!(check(exact, |round| round % 8 * 1000), Ok(()));
    assert_eq!(check(exact, |round| 1000 - round), Ok(()));
}

#[test]
fn leaks_do_not_level_off() {
    let rule = Rule::Level { rise_max: 4 };
    assert_eq!(
        check(rule, |round| 50 + round / 8),
        Err("rose by 15, which exceeds 4".to_owned())
    );
    assert!(
        check(rule, |round| round % 8 * 1000 + round).is_err(),
        "a leak under a sawtooth"
    );
    assert!(
        check(rule, |round| round.saturating_sub(200)).is_err(),
        "a leak that begins late"
    );
    assert!(
        check(rule, |round| if round < 20 { 1000 } else { round }).is_err(),
        "a leak below an early peak"
    );
    assert_eq!(check(rule, |round| round / 30), Ok(()));
    assert!(check(rule, |round| round / 24).is_err());
}

#[test]
fn one_sample_breaks_a_bound() {
    assert_eq!(check(Rule::Bounded { max: 239 }, |round| round), Ok(()));
    assert!(check(Rule::Bounded { max: 239 }, |round| if round == 7 { 240 } else { 0 }).is_err());
}

#[test]
fn too_few_samples_do_not_pass() {
    assert!(
        Series {
            rule: Rule::Level { rise_max: 0 },
            samples: vec![1; 5]
        }
        .check()
        .is_err()
    );
}
