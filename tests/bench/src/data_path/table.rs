//! The data path report: one row per figure, with its baseline.

use std::fmt;

/// One row of the report.
#[derive(Debug)]
pub(crate) struct Figure {
    pub(crate) name: String,
    pub(crate) unit: &'static str,
    /// The result without Shoal in the path, or `None` if the figure has no baseline.
    pub(crate) baseline: Option<f64>,
    pub(crate) shoal: f64,
    /// The median of the per-pair ratios, if the figure was measured in pairs.
    pub(crate) ratio: Option<f64>,
    pub(crate) target: &'static str,
}

/// Figures in the order in which they were measured.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    rows: Vec<Figure>,
}

impl Figures {
    pub(crate) fn add(&mut self, figure: Figure) {
        eprintln!("  {figure}");
        self.rows.push(figure);
    }

    /// Adds a figure that has no baseline.
    pub(crate) fn add_without_baseline(
        &mut self,
        name: impl Into<String>,
        unit: &'static str,
        shoal: f64,
        target: &'static str,
    ) {
        self.add(Figure {
            name: name.into(),
            unit,
            baseline: None,
            shoal,
            ratio: None,
            target,
        });
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "| figure | unit | baseline | Shoal | Shoal / baseline | target |")?;
        writeln!(out, "|---|---|---|---|---|---|")?;
        self.rows.iter().try_for_each(|row| writeln!(out, "{row}"))
    }
}

impl fmt::Display for Figure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.2}"));
        let (baseline, ratio) = (text(self.baseline), text(self.ratio));
        write!(
            out,
            "| {} | {} | {baseline} | {:.2} | {ratio} | {} |",
            self.name, self.unit, self.shoal, self.target
        )
    }
}
