//! The round-trip check: decode a fixture into the current type, encode it again, and require that nothing was lost.

use std::any::type_name;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_proto::codec;

use crate::files::{fixture, from_hex, read_compressed, to_hex};
use crate::samples::generate;
use crate::tree::{Tree, first_difference};

/// Names a directory in which [`Encoding::check_samples`] creates the samples of a new format version.
const RECORD_VARIABLE: &str = "SHOAL_RECORD_SAMPLES";

#[derive(Debug, Clone, Copy)]
pub enum Encoding {
    Json,
    MessagePack,
}

impl Encoding {
    /// Decodes `bytes`, and panics unless encoding the result reproduces all of their keys and values.
    #[track_caller]
    pub fn round_trip<T: Serialize + DeserializeOwned>(self, bytes: &[u8]) -> T {
        let decoded = match self {
            Self::Json => serde_json::from_slice(bytes).map_err(|error| error.to_string()),
            Self::MessagePack => codec::decode(bytes).map_err(|error| format!("{error:?}")),
        };
        let value = decoded.unwrap_or_else(|error| panic!("{} cannot read its fixture: {error}", type_name::<T>()));
        if let Some(difference) = first_difference(&self.tree(bytes), &self.tree(&self.encode(&value))) {
            panic!(
                "{} no longer writes its released format: {difference}",
                type_name::<T>()
            );
        }
        value
    }

    /// Runs [`Self::round_trip`] on the samples called `name` in every version. At least one version must have them.
    #[track_caller]
    pub fn check_samples<T: Serialize + DeserializeOwned>(self, name: &str) {
        self.check_samples_from(name, |sample: T| sample);
    }

    /// Like [`Self::check_samples`], for a type with a hand-written encoding. New samples are built from generated `U`s.
    #[track_caller]
    pub fn check_samples_from<T: Serialize + DeserializeOwned, U: DeserializeOwned>(
        self,
        name: &str,
        build: fn(U) -> T,
    ) {
        let file = match self {
            Self::Json => format!("{name}.jsonl.gz"),
            Self::MessagePack => format!("{name}.hex.gz"),
        };
        if let Some(directory) = std::env::var_os(RECORD_VARIABLE) {
            self.record_samples(Path::new(&directory), &file, generate().into_iter().map(build));
        }
        let versions = fs::read_dir(fixture(""))
            .expect("failed to list the fixtures")
            .flatten();
        let paths = versions
            .map(|version| version.path().join("samples").join(&file))
            .filter(|path| path.exists());
        let lines: String = paths.map(|path| read_compressed(&path)).collect();
        assert!(!lines.is_empty(), "no format version has samples/{file}");
        for line in lines.lines() {
            match self {
                Self::Json => self.round_trip::<T>(line.as_bytes()),
                Self::MessagePack => self.round_trip::<T>(&from_hex(line)),
            };
        }
    }

    /// Parses `bytes` without a Rust type.
    pub fn tree(self, bytes: &[u8]) -> Value {
        match self {
            Self::Json => serde_json::from_slice(bytes).expect("invalid JSON"),
            Self::MessagePack => rmp_serde::from_slice::<Tree>(bytes).expect("invalid MessagePack").0,
        }
    }

    fn encode(self, value: &impl Serialize) -> Vec<u8> {
        match self {
            Self::Json => serde_json::to_vec(value).expect("failed to encode the value"),
            Self::MessagePack => codec::encode(value).expect("failed to encode the value"),
        }
    }

    fn record_samples(self, directory: &Path, file: &str, samples: impl Iterator<Item = impl Serialize>) {
        let mut lines = Vec::new();
        for bytes in samples.map(|sample| self.encode(&sample)) {
            lines.extend(match self {
                Self::Json => bytes,
                Self::MessagePack => to_hex(&bytes).into_bytes(),
            });
            lines.push(b'\n');
        }
        fs::create_dir_all(directory).expect("failed to create the samples directory");
        let file = File::create_new(directory.join(file))
            .expect("failed to create the samples file; existing samples are never overwritten");
        let mut encoder = GzEncoder::new(file, Compression::best());
        encoder
            .write_all(&lines)
            .and_then(|()| encoder.try_finish())
            .expect("failed to write the samples");
    }
}
