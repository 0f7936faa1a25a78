//! Decides from paired rounds whether one figure is worse in this build.
//!
//! The interval is for the median of the rounds' ratios. It inverts the sign test, so it assumes no distribution, and an
//! outlier counts no more than any other round. It is Robbins's confidence sequence for a binomial proportion: its error
//! rate holds for all numbers of rounds at once, so sampling may stop as soon as the figure is decided.

use std::fmt;

/// The ratio above which a figure is worse.
const WORSE: f64 = 1.1;

/// In order of precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Pass,
    Undecided,
    Worse,
}

impl Verdict {
    pub(super) fn exit_status(self) -> i32 {
        match self {
            Self::Pass => 0,
            Self::Worse => 1,
            Self::Undecided => 3,
        }
    }
}

/// The rounds of one figure, in which less is better. Each list is sorted.
#[derive(Debug)]
pub(super) struct Ratios {
    error_rate: f64,
    other: Vec<f64>,
    this: Vec<f64>,
    ratios: Vec<f64>,
}

impl Ratios {
    pub(super) fn new(error_rate: f64) -> Self {
        Self {
            error_rate,
            other: Vec::new(),
            this: Vec::new(),
            ratios: Vec::new(),
        }
    }

    /// Adds two values of each build. A figure that is decided takes no more, so its verdict stays.
    pub(super) fn add_round(&mut self, other: [f64; 2], this: [f64; 2]) {
        assert!(
            other.iter().chain(&this).all(|value| *value > 0.0),
            "failed to measure: {other:?}, {this:?}"
        );
        if self.verdict() != Verdict::Undecided {
            return;
        }
        let other = (other[0] * other[1]).sqrt();
        let this = (this[0] * this[1]).sqrt();
        for (list, value) in [
            (&mut self.other, other),
            (&mut self.this, this),
            (&mut self.ratios, this / other),
        ] {
            list.insert(list.partition_point(|known| *known < value), value);
        }
    }

    /// Returns `None` while there are too few rounds for any interval.
    fn interval(&self) -> Option<(f64, f64)> {
        // A value with k of the n ratios below it is not the median if (n + 1) * C(n, k) / 2^n <= the error rate.
        let n = self.ratios.len();
        let mut logarithm = (n as f64 + 1.0).ln() - n as f64 * 2_f64.ln();
        let mut interval = None;
        for k in 0..n / 2 {
            if logarithm > self.error_rate.ln() {
                break;
            }
            interval = Some((self.ratios[k], self.ratios[n - 1 - k]));
            logarithm += ((n - k) as f64 / (k + 1) as f64).ln();
        }
        interval
    }

    pub(super) fn verdict(&self) -> Verdict {
        match self.interval() {
            Some((_, high)) if high <= WORSE => Verdict::Pass,
            Some((low, _)) if low > WORSE => Verdict::Worse,
            _ => Verdict::Undecided,
        }
    }
}

/// Writes the cells of a table row.
impl fmt::Display for Ratios {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rounds = self.ratios.len();
        let median = |list: &[f64]| list.get(rounds / 2).copied().unwrap_or(f64::NAN);
        let (low, high) = self.interval().unwrap_or((0.0, f64::INFINITY));
        let verdict = match self.verdict() {
            Verdict::Pass => "pass",
            Verdict::Undecided => "UNDECIDED",
            Verdict::Worse => "WORSE",
        };
        write!(
            out,
            "{:.2} | {:.2} | {:.3} | ",
            median(&self.other),
            median(&self.this),
            median(&self.ratios)
        )?;
        write!(out, "{low:.3} to {high:.3} | {rounds} | {verdict}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples a machine whose speed changes fourfold between rounds, and on which one run in ten stalls. Returns how
    /// many of 100 comparisons pass, are undecided and are worse.
    fn verdicts(ratio: f64, noise: f64, error_rate: f64) -> [usize; 3] {
        let mut state = 1_u64;
        let mut random = || {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 11) as f64 / (1_u64 << 53) as f64
        };
        let mut counts = [0; 3];
        for _ in 0..100 {
            let mut ratios = Ratios::new(error_rate);
            for _ in 0..400 {
                let load = 1.0 + 3.0 * random();
                let mut time = |cost: f64| {
                    let stall = if random() < 0.1 { 10.0 } else { 1.0 };
                    cost * load * stall * (noise * random()).exp()
                };
                ratios.add_round([1.0; 2].map(&mut time), [ratio; 2].map(&mut time));
            }
            counts[ratios.verdict() as usize] += 1;
        }
        counts
    }

    #[test]
    fn equal_and_faster_builds_pass() {
        assert_eq!(verdicts(1.0, 0.4, 0.004), [100, 0, 0]);
        assert_eq!(verdicts(0.5, 0.4, 0.004), [100, 0, 0]);
    }

    #[test]
    fn a_fifth_slower_is_worse() {
        assert_eq!(verdicts(1.2, 0.4, 0.004), [0, 0, 100]);
    }

    #[test]
    fn too_much_noise_is_undecided_and_never_hides_a_slowdown() {
        let [pass, undecided, _] = verdicts(1.2, 5.0, 0.004);
        assert!(
            pass == 0 && undecided > 90,
            "{pass} passed, and {undecided} are undecided"
        );
    }

    #[test]
    fn looking_after_every_round_keeps_the_error_rate() {
        // At the threshold, either decision means that the interval has missed the true ratio.
        let [pass, _, worse] = verdicts(WORSE, 0.4, 0.05);
        assert!(pass + worse <= 5, "{pass} passed, and {worse} are worse");
    }

    #[test]
    fn the_interval_has_the_ranks_of_the_formula() {
        let interval = |n: u32| {
            Ratios {
                ratios: (1..=n).map(f64::from).collect(),
                ..Ratios::new(0.004)
            }
            .interval()
        };
        // 12 / 2^11 is 0.0059, and 13 / 2^12 is 0.0032.
        assert_eq!(interval(11), None);
        assert_eq!(interval(12), Some((1.0, 12.0)));
        // 101 * C(100, k) / 2^100 is 0.0023 for k = 30, and 0.0053 for k = 31.
        assert_eq!(interval(100), Some((31.0, 70.0)));
    }

    #[test]
    fn only_a_comparison_in_which_every_figure_passes_succeeds() {
        assert_eq!(Ratios::new(0.05).verdict(), Verdict::Undecided);
        assert_eq!(Verdict::Pass.max(Verdict::Undecided).exit_status(), 3);
        assert_eq!(Verdict::Worse.max(Verdict::Undecided).exit_status(), 1);
    }
}
