//! Finds the context and the Dockerfile of `shoal build`, and writes them as the archive that the daemon reads.
//!
//! A Dockerfile that is ignored, or lies outside the context, needs two extra steps:
//!
//! 1. It is appended to the archive, because the daemon reads it from there.
//! 2. It is hidden from `COPY`. The daemon removes the Dockerfile from the context if the archive's `.dockerignore`
//!    lists it. If the user's file does not, a second `.dockerignore` that does is appended. `COPY` still sees the
//!    first.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use shoal_console::error::Error;
use shoal_console::input::{self, read_bounded};
use shoal_syntax::dockerignore::{self, Matcher};

use crate::archive::Packer;
use crate::limits::SPEC_BYTES_MAX;
use crate::staging::STAGING_PREFIX;

/// The input of a build: a local directory, an archive on standard input, a URL, or only a Dockerfile.
#[derive(Debug, Default)]
pub(super) struct Context {
    /// The Dockerfile's path in the context. Empty selects the default.
    pub(super) dockerfile: String,
    /// The original name of a Dockerfile that was added to the archive.
    pub(super) dockerfile_name: Option<String>,
    /// The URL from which the daemon downloads the context.
    pub(super) remote: Option<String>,
    /// The first bytes of an archive whose rest is still on standard input.
    piped: Option<Vec<u8>>,
    /// The local directory, and the patterns of the files to leave out.
    directory: Option<(PathBuf, Matcher)>,
    /// Files that are added after the directory's, and replace them.
    extra: Vec<(String, Vec<u8>)>,
}

impl Context {
    /// `location` is a directory, a URL or `-`. `file` is the value of `--file`.
    pub(super) fn find(location: &str, file: Option<&str>) -> Result<Self, Error> {
        let is_url = is_url(location);
        let dockerfile = file.unwrap_or_default().to_owned();
        let is_stdin = location == "-";
        if file == Some("-") && (is_url || is_stdin) {
            return Err(Error::usage(
                "--file - needs a directory as the build context",
                "name a Dockerfile in the context",
            ));
        }
        if is_url {
            return Ok(Self {
                dockerfile,
                remote: Some(location.to_owned()),
                ..Self::default()
            });
        }
        if is_stdin {
            return Self::from_stdin(dockerfile);
        }
        let dockerfile_path = file.filter(|file| !file.is_empty()).map(Path::new);
        Self::from_directory(Path::new(location), dockerfile_path, None)
    }

    /// Returns the directory of a `--build-context NAME=PATH`, which has no Dockerfile.
    pub(super) fn named(location: &Path) -> Result<Self, Error> {
        let root = fs::canonicalize(location.join(".")).map_err(Error::file("open the build context", location))?;
        let ignored = matcher(read_rules(&root.join(IGNORE_FILE))?.as_deref())?;
        Ok(Self {
            directory: Some((root, ignored)),
            ..Self::default()
        })
    }

    /// Writes the context as an archive. Writes nothing for a URL, which the daemon downloads itself.
    pub(super) fn write(self, out: &mut dyn Write) -> Result<(), Error> {
        if self.remote.is_some() {
            return Ok(());
        }
        if let Some(start) = self.piped {
            return io::copy(&mut start.as_slice().chain(io::stdin()), out)
                .map(drop)
                .map_err(|source| Error::Input { source });
        }
        let mut packer = Packer::new(out);
        if let Some((root, ignored)) = &self.directory {
            packer.add_tree(root, Path::new("."), ignored)?;
        }
        for (name, content) in &self.extra {
            packer.add_bytes(name, content)?;
        }
        packer.finish()
    }

    /// Standard input is an archive of the context, or else a Dockerfile without a context.
    fn from_stdin(dockerfile: String) -> Result<Self, Error> {
        let failed = |source| Error::Input { source };
        let mut start = Vec::new();
        io::stdin()
            .take(TAR_HEADER_BYTES)
            .read_to_end(&mut start)
            .map_err(failed)?;
        if is_archive(&start) {
            return Ok(Self {
                dockerfile,
                piped: Some(start),
                ..Self::default()
            });
        }
        if !dockerfile.is_empty() {
            return Err(Error::usage(
                "ambiguous Dockerfile source: both stdin and flag correspond to Dockerfiles",
                "omit --file",
            ));
        }
        let content = read_bounded(start.as_slice().chain(io::stdin()), SPEC_BYTES_MAX).map_err(failed)?;
        Ok(Self {
            extra: vec![("Dockerfile".to_owned(), content)],
            ..Self::default()
        })
    }

    /// Returns the context in the directory `location`. `file` is the Dockerfile's path, or `-` for standard input.
    /// `inline` is the Dockerfile's text, from Compose's `dockerfile_inline`.
    pub(super) fn from_directory(location: &Path, file: Option<&Path>, inline: Option<&str>) -> Result<Self, Error> {
        let root = fs::canonicalize(location.join(".")).map_err(Error::file("open the build context", location))?;
        let default_name = ["Dockerfile", "dockerfile"]
            .into_iter()
            .find(|name| root.join(name).exists())
            .unwrap_or("Dockerfile");
        let path = match file {
            Some(file) => file.to_owned(),
            None => location.join(default_name),
        };
        let content = match inline {
            Some(text) => text.into(),
            None => input::read(&path, SPEC_BYTES_MAX)?,
        };
        let is_file = path != Path::new("-") && inline.is_none();
        let resolved = if is_file { fs::canonicalize(&path).ok() } else { None };
        // The Dockerfile's path relative to the context, if it is inside.
        let path_in_context = resolved
            .as_ref()
            .and_then(|absolute| absolute.strip_prefix(&root).ok())
            .and_then(Path::to_str);

        // As in BuildKit, an ignore file next to the Dockerfile takes precedence.
        let dockerfile_rules = read_rules(&path.with_added_extension("dockerignore"))?;
        let root_rules = read_rules(&root.join(IGNORE_FILE))?;
        let ignored = matcher(dockerfile_rules.as_deref().or(root_rules.as_deref()))?;

        let dockerfile = path_in_context.unwrap_or(OUTSIDE_DOCKERFILE).to_owned();
        let mut extra = Vec::new();
        let mut dockerfile_name = None;
        let must_be_added = path_in_context.is_none() || ignored.excludes(&dockerfile);
        if must_be_added {
            dockerfile_name = Some(match path_in_context {
                Some(relative) => relative.to_owned(),
                None => path.display().to_string(),
            });
            extra.push((dockerfile.clone(), content));
            // The context's `.dockerignore` is in the archive unless it is itself ignored.
            let sent_rules = if ignored.excludes(IGNORE_FILE) {
                None
            } else {
                root_rules
            };
            // If the rules in the archive are those that excluded the Dockerfile, they list it already.
            let is_listed = sent_rules.is_some() && dockerfile_rules.is_none() && path_in_context.is_some();
            if !is_listed {
                // If the context has no `.dockerignore` to send, the new one lists itself, so that it is removed too.
                let first_rules = sent_rules.as_deref().unwrap_or(IGNORE_FILE);
                let rules = format!("{first_rules}\n{dockerfile}\n");
                extra.push((IGNORE_FILE.to_owned(), rules.into_bytes()));
            }
        }

        Ok(Self {
            dockerfile,
            dockerfile_name,
            directory: Some((root, ignored)),
            extra,
            ..Self::default()
        })
    }
}

/// Recognizes a URL, unless a local directory has that name.
pub(super) fn is_url(location: &str) -> bool {
    shoal_compose::is_url(location) && !Path::new(location).exists()
}

fn matcher(rules: Option<&str>) -> Result<Matcher, Error> {
    let invalid = |error| Error::usage(format!("invalid {IGNORE_FILE}: {error}"), "correct the pattern");
    // Always leave out the staging directories of `compose fetch`. They hold copies of project files that the rules may
    // exclude only under their original paths.
    let mut patterns = vec![format!("{STAGING_PREFIX}*")];
    patterns.extend(dockerignore::parse(rules.unwrap_or_default()));
    Matcher::new(&patterns).map_err(invalid)
}

/// Reads an ignore file, and returns `None` if it does not exist. Any other error fails the build, because building
/// without the rules could put secrets in an image.
fn read_rules(path: &Path) -> Result<Option<String>, Error> {
    match input::read_commented_text(path, SPEC_BYTES_MAX) {
        Err(Error::ReadFile { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(|rules| Some(rules.text)),
    }
}

/// Recognizes tar, gzip, bzip2, xz and zstd by their magic numbers.
fn is_archive(start: &[u8]) -> bool {
    let compressed: [&[u8]; 4] = [b"\x1f\x8b", b"BZh", b"\xfd7zXZ\0", b"\x28\xb5\x2f\xfd"];
    compressed.iter().any(|magic| start.starts_with(magic)) || start.get(257..262) == Some(b"ustar")
}

const TAR_HEADER_BYTES: u64 = 512;
const IGNORE_FILE: &str = ".dockerignore";
/// The name in the archive of a Dockerfile from outside the context.
const OUTSIDE_DOCKERFILE: &str = ".external.Dockerfile";

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates files, and returns the Dockerfile's name and the archive's entries for the context `app`.
    fn packed(files: &[(&str, &str)], file: Option<&str>) -> (String, Vec<String>) {
        let directory = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        let file = file.map(|file| directory.path().join(file));
        let context = Context::from_directory(&directory.path().join("app"), file.as_deref(), None).unwrap();
        let (dockerfile, mut bytes) = (context.dockerfile.clone(), Vec::new());
        context.write(&mut bytes).unwrap();
        let mut archive = tar::Archive::new(&bytes[..]);
        let entries = archive
            .entries()
            .unwrap()
            .map(|entry| entry.unwrap().path().unwrap().display().to_string());
        (dockerfile, entries.collect())
    }

    #[test]
    fn ignored_files_are_not_sent_except_for_the_dockerfile() {
        let rules = ("app/.dockerignore", "Dockerfile\nlogs\n!logs/keep\n");
        let files = [
            rules,
            ("app/Dockerfile", ""),
            ("app/logs/drop", ""),
            ("app/logs/keep", ""),
            ("app/src/main", ""),
        ];
        let (dockerfile, entries) = packed(&files, None);
        assert_eq!(dockerfile, "Dockerfile");
        assert_eq!(entries, [".dockerignore", "logs/keep", "src", "src/main", "Dockerfile"]);
    }

    #[test]
    fn files_that_a_fetch_has_set_aside_are_not_sent() {
        let (_, entries) = packed(
            &[("app/Dockerfile", ""), ("app/.shoal-fetch-set-aside-1/data/rows", "")],
            None,
        );
        assert_eq!(entries, ["Dockerfile"]);
    }

    #[test]
    fn a_dockerfile_outside_the_context_is_added_and_has_its_own_rules() {
        let files = [
            ("Other", ""),
            ("Other.dockerignore", "secret"),
            ("app/secret", ""),
            ("app/main", ""),
        ];
        let (dockerfile, entries) = packed(&files, Some("Other"));
        assert_eq!(entries, ["main", &dockerfile, ".dockerignore"]);
    }
}
