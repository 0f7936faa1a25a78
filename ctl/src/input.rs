//! Files that arguments name, where `-` is the standard input; and keys that people type.

use std::io::{BufRead, ErrorKind, IsTerminal, Read};
use std::path::Path;

use crate::error::Error;
use crate::output::console::note;
use crate::terminal::{INTERRUPT, TerminalMode};

/// A line of the standard input. A terminal shows the question, and not what is typed.
pub(crate) fn read_hidden(question: &str) -> Result<String, Error> {
    let failed = |source| Error::Input { source };
    let mut input = std::io::stdin().lock();
    if !input.is_terminal() {
        return input.lines().next().unwrap_or(Ok(String::new())).map_err(failed);
    }
    let hidden = TerminalMode::hidden()?;
    note(question);
    // A terminal gives one line at a time.
    let line = input.fill_buf().map_err(failed)?;
    drop(hidden);
    if line.last() == Some(&INTERRUPT) {
        return Err(failed(ErrorKind::Interrupted.into()));
    }
    Ok(String::from_utf8_lossy(line).into_owned())
}

/// Reads a file of at most `limit` bytes; what is behind them is left out.
pub(crate) fn read(path: &Path, limit: u64) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    if path == Path::new("-") {
        let input = std::io::stdin().lock().take(limit).read_to_end(&mut bytes);
        input.map_err(|source| Error::Input { source })?;
    } else {
        let broken = |source| Error::ReadFile { path: path.to_owned(), source };
        let file = std::fs::File::open(path).map_err(broken)?;
        file.take(limit).read_to_end(&mut bytes).map_err(broken)?;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_as_it_is_and_not_without_end() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key");
        std::fs::write(&path, b"\xff\0one\n").unwrap();
        assert_eq!(read(&path, 100).unwrap(), b"\xff\0one\n");
        assert_eq!(read(Path::new("/dev/zero"), 100).unwrap().len(), 100);
        assert!(matches!(read(Path::new("/no/such"), 100), Err(Error::ReadFile { .. })));
    }
}
