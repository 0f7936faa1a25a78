//! Finds the scenarios. Each is a Bash function in a file under `scenarios/`.

use std::path::{Path, PathBuf};

pub(crate) fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scenarios")
}

/// Returns the names of the functions in `scenarios/FILE.sh`, in order.
pub(crate) fn names(file: &str) -> Vec<String> {
    let text = read(file);
    let definitions = text
        .lines()
        .filter_map(|line| line.split_once("() {"))
        .map(|(name, _)| name);
    let names: Vec<String> = definitions
        .filter(|name| !name.contains(' '))
        .map(str::to_owned)
        .collect();
    assert!(!names.is_empty(), "{file}.sh has no scenarios");
    names
}

/// Returns the flags that the file's comment `# Daemon flags:` gives to both daemons.
pub(crate) fn daemon_flags(file: &str) -> String {
    read(file)
        .lines()
        .filter_map(|line| line.strip_prefix("# Daemon flags:"))
        .collect()
}

fn read(file: &str) -> String {
    std::fs::read_to_string(directory().join(format!("{file}.sh"))).expect("failed to read the scenarios")
}
