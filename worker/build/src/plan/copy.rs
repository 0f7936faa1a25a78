//! Plans `COPY` and `ADD`: expands their flags, sources and destination, and classifies each source.
//!
//! What the plan stores is charged to a memory budget, because variables can expand a small Dockerfile without bound.

use serde::Serialize;
use shoal_image::Digest;
use shoal_syntax::dockerignore::Matcher;

use super::chmod::Chmod;
use super::draft::{StagePlanner, check_literal_source};
use super::{Action, Origin, parse_bool};
use crate::dockerfile::{Instruction, Scope, Source};
use crate::error::BuildError;
use crate::git::GitSource;
use crate::limits::PATTERN_BYTES_PER_BYTE;
use crate::paths::{absolute, relative};
use crate::remote::{is_git, is_http, redact};
use crate::select::Query;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct CopyFiles {
    /// Where the files come from. It is left out of the cache key, which has the digest of the selected files instead.
    #[serde(skip)]
    pub(crate) from: Origin,
    pub(crate) sources: Vec<CopySource>,
    /// An absolute path.
    pub(crate) destination: String,
    /// Whether the destination was written as a directory, such as `dir/` or `.`. Otherwise it counts as a directory
    /// only if one exists at that path.
    pub(crate) into_directory: bool,
    /// `USER[:GROUP]`, as names or numbers.
    pub(crate) chown: Option<String>,
    pub(crate) chmod: Option<Chmod>,
    /// A file may replace a directory, and the reverse.
    pub(crate) replaces: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) enum CopySource {
    Files {
        query: Query,
        unpack: bool,
    },
    Heredoc {
        name: String,
        text: String,
    },
    Url {
        url: String,
        checksum: Option<Digest>,
        unpack: bool,
    },
    Git {
        source: GitSource,
        excludes: Vec<String>,
    },
}

impl CopyFiles {
    /// Returns the equivalent of `COPY --from=ORIGIN . /`.
    pub(crate) fn everything(from: Origin) -> Self {
        let sources = vec![CopySource::Files {
            query: Query::default(),
            unpack: false,
        }];
        Self {
            from,
            sources,
            destination: "/".to_owned(),
            into_directory: true,
            chown: None,
            chmod: None,
            replaces: false,
        }
    }
}

impl CopySource {
    /// Returns the path that a client must send for this source, if it reads files. Clients match wildcards within one
    /// component only, so the path ends before the first component with `**`.
    pub(super) fn path_to_transfer(&self) -> Option<String> {
        let Self::Files { query, .. } = self else { return None };
        let path = query.full_path();
        Some(
            path.split('/')
                .take_while(|component| !component.contains("**"))
                .collect::<Vec<_>>()
                .join("/"),
        )
    }
}

/// The flags that apply to each source.
struct SourceOptions {
    is_add: bool,
    parents: bool,
    unpack: Option<bool>,
    keep_git_dir: Option<bool>,
    checksum: Option<String>,
    excludes: Vec<String>,
}

/// Returns the history's text and the action.
pub(super) fn plan_copy(
    stage: &mut StagePlanner<'_>,
    instruction: &Instruction,
    is_add: bool,
    sources: &[Source],
    destination: &str,
    scope: &Scope,
) -> Result<(String, Action), BuildError> {
    let text_flag = |name| expanded_flag(instruction, name, scope);
    let boolean_flag = |name| text_flag(name)?.map(|value| parse_bool(name, &value)).transpose();
    let options = SourceOptions {
        is_add,
        parents: boolean_flag("parents")?.unwrap_or(false),
        unpack: boolean_flag("unpack")?,
        keep_git_dir: boolean_flag("keep-git-dir")?,
        checksum: text_flag("checksum")?,
        excludes: instruction
            .flag_values("exclude")
            .map(|value| scope.expand(value))
            .collect::<Result<_, _>>()?,
    };
    // `--link` only sets `replaces`. As with Docker's classic image store, the files are still written into the stage.
    // An independent layer would replace symlinks such as `/bin`, and reset the modes of directories such as `/tmp`.
    let is_linked = boolean_flag("link")?.unwrap_or(false);
    check_excludes(&options.excludes, scope)?;
    let keyword = if is_add { "ADD" } else { "COPY" };
    let mut history = vec![keyword.to_owned()];
    for name in ["from", "chown", "chmod"] {
        if let Some(value) = text_flag(name)? {
            history.push(format!("--{name}={value}"));
        }
    }
    let mut planned = Vec::new();
    for source in sources {
        let (source, history_text) = options.plan_source(source, scope)?;
        planned.push(source);
        history.push(history_text);
    }
    if options.checksum.is_some() && !matches!(planned.as_slice(), [CopySource::Url { .. } | CopySource::Git { .. }]) {
        return Err(BuildError::invalid("checksum requires a single HTTP(S) or Git source"));
    }
    if destination.starts_with("<<") {
        return Err(BuildError::invalid(format!(
            "{keyword} cannot accept a heredoc as a destination"
        )));
    }
    let destination = scope.expand(destination)?;
    if let Some(from) = instruction.flag("from") {
        check_literal_source(from)?;
    }
    let from = text_flag("from")?;
    let copy = CopyFiles {
        from: stage.source(from.as_deref())?,
        sources: planned,
        destination: absolute(&stage.config().config.working_dir, &destination),
        into_directory: matches!(destination.rsplit('/').next(), Some("" | "." | "..")),
        chown: text_flag("chown")?,
        chmod: text_flag("chmod")?.as_deref().map(Chmod::parse).transpose()?,
        replaces: is_linked || stage.request().is_classic,
    };
    Ok((format!("{} {destination}", history.join(" ")), Action::Copy(copy)))
}

/// Compiles the patterns of `--exclude`, only to report a malformed one before the build starts.
fn check_excludes(excludes: &[String], scope: &Scope) -> Result<(), BuildError> {
    let pattern_bytes: usize = excludes.iter().map(String::len).sum();
    scope.budget.charge(pattern_bytes * PATTERN_BYTES_PER_BYTE)?;
    Matcher::new(excludes)?;
    Ok(())
}

/// Returns a flag's value with its variables expanded. An empty value counts as none.
fn expanded_flag(instruction: &Instruction, name: &str, scope: &Scope) -> Result<Option<String>, BuildError> {
    let Some(value) = instruction.flag(name) else {
        return Ok(None);
    };
    let expanded = scope.expand(value)?;
    Ok(if expanded.is_empty() { None } else { Some(expanded) })
}

impl SourceOptions {
    /// Expands and plans one source. Also returns its text for the image's history.
    fn plan_source(&self, source: &Source, scope: &Scope) -> Result<(CopySource, String), BuildError> {
        match source {
            Source::Word(word) => {
                let word = scope.expand(word)?;
                // A planned source may have its own copy of the patterns.
                scope.budget.charge_for(&self.excludes)?;
                Ok((self.plan_word(&word)?, redact(&word)))
            }
            Source::Heredoc(heredoc) => {
                let text = if heredoc.expands {
                    scope.expand_heredoc(&heredoc.content())?
                } else {
                    heredoc.content()
                };
                let name = heredoc.name.clone();
                Ok((CopySource::Heredoc { name, text }, format!("<<{}", heredoc.name)))
            }
        }
    }

    /// Plans an expanded word, which is a Git repository, a URL or a path.
    fn plan_word(&self, word: &str) -> Result<CopySource, BuildError> {
        if self.is_add && is_git(word) {
            let mut source = GitSource::parse(word)?;
            source.keep_git_dir = self.keep_git_dir.unwrap_or(source.keep_git_dir);
            if let Some(checksum) = &self.checksum {
                source.set_checksum(checksum)?;
            }
            return Ok(CopySource::Git {
                source,
                excludes: self.excludes.clone(),
            });
        }
        if is_http(word) {
            if !self.is_add {
                return Err(BuildError::invalid("source can't be a URL for COPY: use ADD"));
            }
            let checksum = self.checksum.as_deref().map(parse_checksum).transpose()?;
            let unpack = self.unpack.unwrap_or(false);
            return Ok(CopySource::Url {
                url: word.to_owned(),
                checksum,
                unpack,
            });
        }
        // With `--parents`, the destination gets the directories that follow `/./` in the source. Without that marker,
        // it gets all of them.
        let (path, include) = if self.parents {
            let (path, kept) = word.split_once("/./").unwrap_or(("", word));
            (path, Some(relative(kept)).filter(|kept| !kept.is_empty()))
        } else {
            (word, None)
        };
        let query = Query {
            path: relative(path),
            include,
            excludes: self.excludes.clone(),
        };
        Ok(CopySource::Files {
            query,
            unpack: self.unpack.unwrap_or(self.is_add),
        })
    }
}

fn parse_checksum(text: &str) -> Result<Digest, BuildError> {
    match text.parse() {
        Ok(digest) if text.starts_with("sha256:") => Ok(digest),
        Ok(_) | Err(_) => Err(BuildError::invalid(format!(
            "invalid checksum {text:?}: use sha256: and 64 hex digits"
        ))),
    }
}
