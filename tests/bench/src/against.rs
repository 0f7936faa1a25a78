//! Compares this build with another, to find what a change has made slower or larger.
//!
//! Each benchmark runs in a process of its own, in which `SHOAL_BIN_DIR` selects the build. The builds take turns, so
//! that a change in the machine's speed affects both.

#![expect(clippy::expect_used, reason = "a benchmark panics if its setup fails")]

use std::path::Path;
use std::process::{Command, Stdio};

use shoal_cluster_tests::binary;

/// The benchmarks that take less than a minute with `--short`. In each of their figures, less is better.
const SHORT: &[&str] = &["scale", "first-answer", "idle", "engine", "oci-runtime"];
const ROUNDS: usize = 3;
/// The ratio from which a figure counts as worse.
const WORSE: f64 = 1.1;

/// A figure's label with its unit, and its values in the other build and in this one.
type Figure = (String, [Vec<f64>; 2]);

/// Runs the selected benchmarks, or all short ones, and prints the comparison. Returns whether no figure is worse.
pub(crate) fn compare(other: &Path, selected: &[String]) -> Result<bool, String> {
    if let Some(name) = selected.iter().find(|name| !SHORT.contains(&name.as_str())) {
        return Err(format!("--against cannot run {name}; it runs {}", SHORT.join(", ")));
    }
    let this = binary("shoald").with_file_name("");
    let mut figures = Vec::new();
    for name in SHORT.iter().filter(|name| selected.is_empty() || selected.iter().any(|chosen| chosen == *name)) {
        for _ in 0..ROUNDS {
            for (build, programs) in [other, this.as_path()].into_iter().enumerate() {
                add_figures(&mut figures, build, &run(name, programs)?);
            }
        }
    }
    let (report, worse) = report(figures);
    println!("{report}\n{worse} worse by more than 10%");
    Ok(worse == 0)
}

fn run(name: &str, programs: &Path) -> Result<String, String> {
    let mut command = Command::new(std::env::current_exe().expect("failed to get the program's path"));
    command.args(["--shoal-alone", "--short", name]).env("SHOAL_BIN_DIR", programs).stderr(Stdio::inherit());
    let output = command.output().expect("failed to start the benchmark");
    if !output.status.success() {
        return Err(format!("{name} failed with the programs in {}", programs.display()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Adds Shoal's column of each table in a benchmark's output.
fn add_figures(figures: &mut Vec<Figure>, build: usize, output: &str) {
    for line in output.lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let ["", name, unit, _peer, shoal, _ratio, _target, ""] = cells[..] else { continue };
        let Ok(value) = shoal.parse() else { continue };
        let label = format!("{name} | {unit}");
        let index = figures.iter().position(|(known, _)| *known == label).unwrap_or_else(|| {
            figures.push((label, Default::default()));
            figures.len() - 1
        });
        figures[index].1[build].push(value);
    }
}

/// Returns the table of medians and the number of figures that are worse.
fn report(figures: Vec<Figure>) -> (String, usize) {
    let mut text = "| figure | unit | other build | this build | ratio | |\n|---|---|---|---|---|---|\n".to_owned();
    let mut worse = 0;
    for (label, values) in figures {
        let [other, this] = values.map(|mut values| {
            values.sort_by(f64::total_cmp);
            values[values.len() / 2]
        });
        let is_worse = this > other * WORSE;
        worse += usize::from(is_worse);
        let flag = if is_worse { "WORSE" } else { "" };
        text += &format!("| {label} | {other:.3} | {this:.3} | {:.2} | {flag} |\n", this / other);
    }
    (text, worse)
}

#[cfg(test)]
mod tests {
    use shoal_cluster_tests::Engine;

    use super::*;
    use crate::table::{Row, Table};

    #[test]
    fn flags_a_median_that_is_more_than_a_tenth_worse() {
        let mut figures = Vec::new();
        for (build, steady, slower) in [(0, 1.0, 2.0), (1, 9.0, 2.3), (1, 1.09, 2.3), (1, 1.0, 1.0)] {
            let mut table = Table::new();
            table.add(Row { name: "steady", unit: "s", target: "" }, Engine::Shoal, steady);
            table.add(Row { name: "slower", unit: "ms", target: "1" }, Engine::Shoal, slower);
            add_figures(&mut figures, build, &table.to_string());
        }
        let (text, worse) = report(figures);
        assert_eq!(worse, 1);
        assert!(
            text.ends_with(
                "| steady | s | 1.000 | 1.090 | 1.09 |  |\n| slower | ms | 2.000 | 2.300 | 1.15 | WORSE |\n"
            )
        );
    }
}
