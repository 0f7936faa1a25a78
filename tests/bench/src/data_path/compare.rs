//! Compares two measurements by alternating them, so that background load affects both equally.

/// The median of each side and the median of the per-pair ratios.
#[derive(Debug, Clone, Copy)]
pub(super) struct Comparison {
    pub(super) baseline: f64,
    pub(super) shoal: f64,
    pub(super) ratio: f64,
}

/// Measures `pairs` pairs, alternating which side runs first.
pub(super) fn interleaved(
    pairs: usize,
    mut baseline: impl FnMut() -> f64,
    mut shoal: impl FnMut() -> f64,
) -> Comparison {
    let mut figures = Vec::with_capacity(pairs);
    for pair in 0..pairs {
        figures.push(if pair % 2 == 0 {
            let first = baseline();
            (first, shoal())
        } else {
            let first = shoal();
            (baseline(), first)
        });
    }
    summarize_pairs(&figures)
}

/// Summarizes `(baseline, shoal)` pairs.
pub(super) fn summarize_pairs(figures: &[(f64, f64)]) -> Comparison {
    Comparison {
        baseline: median(figures.iter().map(|(baseline, _)| *baseline)),
        shoal: median(figures.iter().map(|(_, shoal)| *shoal)),
        ratio: median(figures.iter().map(|(baseline, shoal)| shoal / baseline)),
    }
}

/// Returns the median of an odd number of values.
pub(super) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
