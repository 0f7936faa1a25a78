//! Plans `COPY` and `ADD`.

use serde::Serialize;
use shoal_image::Digest;
use shoal_syntax::dockerignore::Matcher;

use super::chmod::Chmod;
use super::draft::{StagePlanner, check_literal_source};
use super::{Action, Origin, parse_bool};
use crate::dockerfile::{Instruction, Scope, Source};
use crate::error::BuildError;
use crate::limits::PATTERN_BYTES_PER_BYTE;
use crate::paths::{absolute, relative};
use crate::remote::{is_git, is_http};
use crate::select::Query;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct CopyFiles {
    /// The cache key has the digest of the selected files instead.
    #[serde(skip)]
    pub(crate) from: Origin,
    pub(crate) sources: Vec<CopySource>,
    /// An absolute path.
    pub(crate) destination: String,
    /// The destination was written as a directory. If not, it still is one if it exists as one.
    pub(crate) into_directory: bool,
    /// `USER[:GROUP]`, as names or numbers.
    pub(crate) chown: Option<String>,
    pub(crate) chmod: Option<Chmod>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) enum CopySource {
    Files { query: Query, unpack: bool },
    Heredoc { name: String, text: String },
    Url { url: String, checksum: Option<Digest>, unpack: bool },
}

impl CopyFiles {
    pub(crate) fn everything(from: Origin) -> Self {
        let sources = vec![CopySource::Files { query: Query::default(), unpack: false }];
        Self { from, sources, destination: "/".to_owned(), into_directory: true, chown: None, chmod: None }
    }
}

impl CopySource {
    /// Returns the path that a client must send. Clients match wildcards within one component only.
    pub(super) fn path_to_transfer(&self) -> Option<String> {
        let Self::Files { query, .. } = self else { return None };
        let path = query.full_path();
        Some(path.split('/').take_while(|component| !component.contains("**")).collect::<Vec<_>>().join("/"))
    }
}

/// The flags that apply to each source.
struct SourceOptions {
    is_add: bool,
    parents: bool,
    unpack: Option<bool>,
    checksum: Option<Digest>,
    excludes: Vec<String>,
}

/// Returns the history's text and the action.
pub(super) fn plan_copy(
    stage: &mut StagePlanner<'_>,
    instruction: &Instruction,
    (is_add, sources, destination): (bool, &[Source], &str),
    scope: &Scope,
) -> Result<(String, Action), BuildError> {
    let text = |name| instruction.flag(name).map(|value| scope.expand(value)).transpose();
    let text = |name| Ok::<_, BuildError>(text(name)?.filter(|value| !value.is_empty()));
    let boolean = |name| text(name)?.map(|value| parse_bool(name, &value)).transpose();
    let options = SourceOptions {
        is_add,
        parents: boolean("parents")?.unwrap_or(false),
        unpack: boolean("unpack")?,
        checksum: text("checksum")?.as_deref().map(parse_checksum).transpose()?,
        excludes: instruction.flag_values("exclude").map(|value| scope.expand(value)).collect::<Result<_, _>>()?,
    };
    // As with Docker's classic image store, `--link` changes nothing. A layer that is made without the stage's files
    // would replace symlinks such as `/bin`, and reset the modes of directories such as `/tmp`.
    boolean("link")?;
    scope.budget.charge(options.excludes.iter().map(String::len).sum::<usize>() * PATTERN_BYTES_PER_BYTE)?;
    Matcher::new(&options.excludes)?;
    let mut history = vec![if is_add { "ADD" } else { "COPY" }.to_owned()];
    for name in ["from", "chown", "chmod"] {
        history.extend(text(name)?.map(|value| format!("--{name}={value}")));
    }
    let mut planned = Vec::new();
    for source in sources {
        match source {
            Source::Word(word) => {
                let word = scope.expand(word)?;
                scope.budget.charge_for(&options.excludes)?;
                planned.push(options.source(&word)?);
                history.push(word);
            }
            Source::Heredoc(heredoc) => {
                let text = if heredoc.expands { scope.expand_heredoc(&heredoc.content())? } else { heredoc.content() };
                planned.push(CopySource::Heredoc { name: heredoc.name.clone(), text });
                history.push(format!("<<{}", heredoc.name));
            }
        }
    }
    if options.checksum.is_some() && !matches!(planned.as_slice(), [CopySource::Url { .. }]) {
        return Err(BuildError::invalid("checksum requires a single HTTP(S) source"));
    }
    if destination.starts_with("<<") {
        return Err(BuildError::invalid(format!("{} cannot accept a heredoc as a destination", history[0])));
    }
    let destination = scope.expand(destination)?;
    instruction.flag("from").map(check_literal_source).transpose()?;
    let copy = CopyFiles {
        from: stage.source(text("from")?.as_deref())?,
        sources: planned,
        destination: absolute(&stage.config().config.working_dir, &destination),
        into_directory: matches!(destination.rsplit('/').next(), Some("" | "." | "..")),
        chown: text("chown")?,
        chmod: text("chmod")?.as_deref().map(Chmod::parse).transpose()?,
    };
    Ok((format!("{} {destination}", history.join(" ")), Action::Copy(copy)))
}

impl SourceOptions {
    fn source(&self, word: &str) -> Result<CopySource, BuildError> {
        if is_git(word) {
            let remedy = "clone the repository in a RUN step, or ADD the URL of an archive of it";
            return Err(BuildError::unsupported(format!("Git sources are not supported ({word}): {remedy}")));
        }
        if is_http(word) {
            if !self.is_add {
                return Err(BuildError::invalid("source can't be a URL for COPY: use ADD"));
            }
            let (checksum, unpack) = (self.checksum.clone(), self.unpack.unwrap_or(false));
            return Ok(CopySource::Url { url: word.to_owned(), checksum, unpack });
        }
        // With --parents, the directories after `/./` are kept, or all of them.
        let (path, include) = match word.split_once("/./").unwrap_or(("", word)) {
            (path, kept) if self.parents => (path, Some(relative(kept)).filter(|kept| !kept.is_empty())),
            _ => (word, None),
        };
        let query = Query { path: relative(path), include, excludes: self.excludes.clone() };
        Ok(CopySource::Files { query, unpack: self.unpack.unwrap_or(self.is_add) })
    }
}

fn parse_checksum(text: &str) -> Result<Digest, BuildError> {
    let digest = text.parse().ok().filter(|_| text.starts_with("sha256:"));
    digest.ok_or_else(|| BuildError::invalid(format!("invalid checksum {text:?}: use sha256: and 64 hex digits")))
}
