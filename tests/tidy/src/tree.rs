//! Loads the workspace's Rust source files.

use std::fs;
use std::path::{Path, PathBuf};

/// A Rust source file.
#[derive(Debug)]
pub struct Source {
    /// Relative to the workspace root.
    pub path: PathBuf,
    pub text: String,
}

impl Source {
    /// Returns whether the file opts out of `rule` with a reason.
    #[must_use]
    pub fn is_exempt_from(&self, rule: &str) -> bool {
        let mark = format!("// tidy: allow {rule}: ");
        self.text.lines().any(|line| {
            line.trim_start()
                .strip_prefix(&mark)
                .is_some_and(|reason| reason.len() > 10)
        })
    }

    /// Returns the text before the file's test module.
    #[must_use]
    pub fn without_tests(&self) -> &str {
        self.text.split("\n#[cfg(test)]\nmod ").next().unwrap_or_default()
    }

    /// Returns whether the file is a test, a benchmark or an example.
    #[must_use]
    pub fn is_test(&self) -> bool {
        let in_tests = |part: &std::ffi::OsStr| part == "tests" || part == "benches" || part == "examples";
        self.path.components().any(|part| in_tests(part.as_os_str())) || self.path.ends_with("tests.rs")
    }
}

/// Returns the workspace root, which is two directories above this crate.
#[must_use]
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("tests/tidy has two parents")
}

/// Returns every Rust file in the workspace, excluding `target`, `node_modules` and hidden directories.
///
/// # Panics
/// Panics if a directory or file cannot be read.
#[must_use]
pub fn workspace_sources() -> Vec<Source> {
    let mut directories = vec![root().to_owned()];
    let mut sources = Vec::new();
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).expect("failed to read the directory") {
            let path = entry.expect("failed to read the directory entry").path();
            let name = path
                .file_name()
                .and_then(|name| name.to_str())
                .unwrap_or_default()
                .to_owned();
            if path.is_dir() && name != "target" && name != "node_modules" && !name.starts_with('.') {
                directories.push(path);
            } else if name.ends_with(".rs") {
                let text = fs::read_to_string(&path).expect("failed to read the file");
                let path = path
                    .strip_prefix(root())
                    .expect("the file is under the workspace root")
                    .to_owned();
                sources.push(Source { path, text });
            }
        }
    }
    sources.sort_by(|a, b| a.path.cmp(&b.path));
    sources
}
