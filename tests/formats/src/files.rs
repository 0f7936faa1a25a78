//! Finds and reads fixture files. Paths are relative to `tests/formats`, so they start with the version: `v1/...`.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use tempfile::TempDir;

/// Returns the absolute path of a fixture.
pub fn fixture(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Returns the label and the bytes of each recorded message. A line of the file is `LABEL HEX`.
pub fn messages(path: &str) -> Vec<(String, Vec<u8>)> {
    let parse = |line: &str| {
        let (label, hex) = line.rsplit_once(' ').expect("the line has no label");
        (label.to_owned(), from_hex(hex))
    };
    read_compressed(&fixture(path)).lines().map(parse).collect()
}

/// A temporary copy of one host's files: the data root in `data/` and the exec root in `exec/`.
#[derive(Debug)]
pub struct Host(TempDir);

impl Host {
    pub fn unpack(archive: &str) -> Self {
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        tar::Archive::new(open(&fixture(archive)))
            .unpack(&directory)
            .expect("failed to unpack the archive");
        Self(directory)
    }

    pub fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    /// Returns the content of the files that match `pattern`, in path order. `*` at the start of a component matches
    /// any text. Panics if no file matches.
    #[track_caller]
    pub fn files(&self, pattern: &str) -> Vec<Vec<u8>> {
        let mut paths = vec![self.0.path().to_owned()];
        for component in pattern.split('/') {
            paths = paths
                .iter()
                .flat_map(|directory| matching(directory, component))
                .collect();
        }
        paths.sort();
        assert!(!paths.is_empty(), "no file matches {pattern}");
        paths
            .iter()
            .map(|path| fs::read(path).expect("failed to read the file"))
            .collect()
    }

    /// Returns the content of the only file that matches `pattern`.
    #[track_caller]
    pub fn file(&self, pattern: &str) -> Vec<u8> {
        let mut files = self.files(pattern);
        assert_eq!(files.len(), 1, "several files match {pattern}");
        files.remove(0)
    }
}

fn matching(directory: &Path, pattern: &str) -> Vec<PathBuf> {
    let matches = |name: &str| {
        pattern
            .strip_prefix('*')
            .map_or(name == pattern, |suffix| name.ends_with(suffix))
    };
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter(|entry| matches(&entry.file_name().to_string_lossy()))
        .map(|entry| entry.path())
        .collect()
}

fn open(path: &Path) -> GzDecoder<File> {
    GzDecoder::new(File::open(path).unwrap_or_else(|error| panic!("cannot open {}: {error}", path.display())))
}

pub(crate) fn read_compressed(path: &Path) -> String {
    let mut text = String::new();
    open(path)
        .read_to_string(&mut text)
        .expect("the fixture is not gzip-compressed text");
    text
}

pub(crate) fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn from_hex(hex: &str) -> Vec<u8> {
    (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("invalid hex"))
        .collect()
}
