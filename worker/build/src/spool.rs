//! Reads a context archive in one pass: file data is appended to one unlinked file while it is indexed and hashed.
//!
//! Extracting would cost several system calls for each file, in every build, even if all steps are cached.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;

use sha2::{Digest as _, Sha256};
use shoal_image::archive::{Entry, EntryKind, TarReader, decoder};

use crate::context::{ContentSource, Context, ContextEntry, check_entry_count};
use crate::error::BuildError;
use crate::limits::{BUFFER_BYTES, CONTEXT_BYTES_MAX, DOCKERFILE_BYTES_MAX};

/// Reads a tar archive, which may be compressed, and stores the content of its files in `file`. Any other input becomes
/// the file `Dockerfile`. Blocks.
pub(crate) fn read(input: impl Read + Send, file: File) -> Result<Context, BuildError> {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, decoder(input).map_err(unreadable)?);
    let mut head = Vec::new();
    input
        .by_ref()
        .take(TAR_BLOCK)
        .read_to_end(&mut head)
        .map_err(unreadable)?;
    // Every tar header has NUL bytes, and no text does.
    let is_archive = head.contains(&0);
    let input = head.as_slice().chain(input);
    let mut spool = Spool::new(file);
    if is_archive {
        let mut archive = TarReader::new(input);
        while let Some(entry) = archive.next_entry()? {
            spool.add(entry, &mut archive)?;
        }
        // Read to the end, because a compressed stream is verified only there.
        archive.drain()?;
    } else {
        spool.add(
            Entry::new(EntryKind::File, "Dockerfile"),
            // One byte over the limit is kept, so that reading the Dockerfile later reports that it is too large.
            input.take(DOCKERFILE_BYTES_MAX + 1),
        )?;
    }
    let mut context = spool.finish()?;
    context.is_dockerfile = !is_archive;
    Ok(context)
}

/// Collects the entries of a context. A file's ID is the offset of its data.
pub(crate) struct Spool {
    output: BufWriter<File>,
    length: u64,
    entries: Vec<ContextEntry>,
    buffer: Vec<u8>,
}

impl Spool {
    pub(crate) fn new(file: File) -> Self {
        let output = BufWriter::with_capacity(BUFFER_BYTES, file);
        Self {
            output,
            length: 0,
            entries: Vec::new(),
            buffer: vec![0; BUFFER_BYTES],
        }
    }

    /// Adds an entry, whose size becomes that of `data`.
    pub(crate) fn add(&mut self, entry: Entry, mut data: impl Read) -> Result<(), BuildError> {
        let id = self.length;
        let mut hasher = Sha256::new();
        loop {
            let count = data.read(&mut self.buffer).map_err(unreadable)?;
            if count == 0 {
                break;
            }
            self.length += count as u64;
            if self.length > CONTEXT_BYTES_MAX {
                let limit = CONTEXT_BYTES_MAX >> 30;
                let message = format!("the build context is larger than {limit} GiB: list some files in .dockerignore");
                return Err(BuildError::invalid(message));
            }
            hasher.update(&self.buffer[..count]);
            self.output
                .write_all(&self.buffer[..count])
                .map_err(BuildError::io(STORE))?;
        }
        let entry = Entry {
            size: self.length - id,
            ..entry
        };
        self.entries.push(ContextEntry {
            entry,
            id,
            digest: hasher.finalize().into(),
        });
        check_entry_count(self.entries.len())
    }

    pub(crate) fn finish(self) -> Result<Context, BuildError> {
        let file = self
            .output
            .into_inner()
            .map_err(|error| BuildError::io(STORE)(error.into_error()))?;
        Context::new(self.entries, Box::new(SpoolFile(file)))
    }
}

/// A file whose content is addressed by offset.
pub(crate) struct SpoolFile(pub(crate) File);

impl ContentSource for SpoolFile {
    fn open(&self, id: u64) -> io::Result<Box<dyn Read + Send + '_>> {
        Ok(Box::new(ReadAt {
            file: &self.0,
            offset: id,
        }))
    }
}

/// Reads without moving the file's position, which concurrent steps share.
struct ReadAt<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for ReadAt<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

fn unreadable(error: io::Error) -> BuildError {
    BuildError::invalid(format!("failed to read the build context: {}", shoal_fs::chain(&error)))
}

const STORE: &str = "store the build context";
const TAR_BLOCK: u64 = 512;

#[cfg(test)]
pub(crate) mod tests {
    use shoal_image::archive::TarWriter;

    use super::*;

    /// Makes a context from `path`, `path=content`, `path/` and `path->target` entries.
    pub(crate) fn context(entries: &[&str]) -> Result<Context, BuildError> {
        let mut archive = TarWriter::new(Vec::new());
        for text in entries {
            let (path, content) = text.split_once('=').unwrap_or((text, ""));
            let entry = match path.split_once("->") {
                Some((path, target)) => Entry {
                    link: target.into(),
                    ..Entry::new(EntryKind::Symlink, path)
                },
                None if path.ends_with('/') => Entry::new(EntryKind::Directory, path.trim_end_matches('/')),
                None => Entry {
                    size: content.len() as u64,
                    uid: 7,
                    ..Entry::new(EntryKind::File, path)
                },
            };
            archive.append(&entry, content.as_bytes()).unwrap();
        }
        read(archive.finish().unwrap().as_slice(), tempfile::tempfile().unwrap())
    }

    fn text(context: &Context, path: &str) -> Option<String> {
        context
            .read(path, 100)
            .unwrap()
            .map(|bytes| String::from_utf8(bytes).unwrap())
    }

    #[test]
    fn files_are_read_by_offset_and_symlinks_stay_inside() {
        let entries = [
            "a=old",
            "etc/passwd=mine",
            "a=new",
            "up->../../etc",
            "abs->/etc/passwd",
            "loop->loop",
        ];
        let context = context(&entries).unwrap();
        assert_eq!(text(&context, "a").unwrap(), "new");
        assert_eq!(text(&context, "up/passwd").unwrap(), "mine");
        assert_eq!(text(&context, "abs").unwrap(), "mine");
        assert_eq!(text(&context, "up/hostname"), None);
        assert_eq!(text(&context, "etc"), None);
        assert!(
            context
                .read("loop", 100)
                .unwrap_err()
                .message
                .contains("too many levels of symbolic links")
        );
        assert!(
            context
                .read("a", 2)
                .unwrap_err()
                .message
                .contains("larger than 2 bytes")
        );
    }

    #[test]
    fn entries_outside_the_context_or_below_a_symlink_are_refused() {
        for entries in [&["../a=1"][..], &["link->/etc", "link/passwd=1"], &["dir/a=1", "dir=1"]] {
            let error = context(entries).unwrap_err();
            assert!(
                error.message.starts_with("invalid build context"),
                "{entries:?}: {error}"
            );
        }
    }

    #[test]
    fn an_ignored_dockerfile_is_read_and_then_removed() {
        let mut ignoring = context(&["dockerfile=FROM a", ".dockerignore=*file\n"]).unwrap();
        assert_eq!(ignoring.take_dockerfile("").unwrap(), "FROM a");
        assert_eq!(text(&ignoring, "dockerfile"), None);
        assert!(text(&ignoring, ".dockerignore").is_some());
        assert_eq!(
            ignoring.take_dockerfile("x/y").unwrap_err().message,
            "Cannot locate specified Dockerfile: x/y"
        );

        let mut plain = read(&b"FROM b\n"[..], tempfile::tempfile().unwrap()).unwrap();
        assert_eq!(plain.take_dockerfile("").unwrap(), "FROM b\n");
    }
}
