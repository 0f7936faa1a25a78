//! Reads user input: files named in arguments (`-` is standard input), and keys typed at a prompt.

use std::io::{BufRead, ErrorKind, IsTerminal, Read};
use std::path::Path;

use crate::error::Error;
use crate::output::console::note;
use crate::terminal::{INTERRUPT, TerminalMode};

/// Reads a line from standard input. On a terminal, shows the prompt and disables echo.
pub(crate) fn read_hidden(prompt: &str) -> Result<String, Error> {
    let failed = |source| Error::Input { source };
    let mut input = std::io::stdin().lock();
    if !input.is_terminal() {
        return input.lines().next().unwrap_or(Ok(String::new())).map_err(failed);
    }
    let hidden = TerminalMode::hidden()?;
    note(prompt);
    // A terminal delivers one line per read.
    let line = input.fill_buf().map_err(failed)?;
    drop(hidden);
    if line.last() == Some(&INTERRUPT) {
        return Err(failed(ErrorKind::Interrupted.into()));
    }
    Ok(String::from_utf8_lossy(line).into_owned())
}

/// Reads at most `limit` bytes of a file and ignores the rest.
pub(crate) fn read(path: &Path, limit: u64) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    if path == Path::new("-") {
        let input = std::io::stdin().lock().take(limit).read_to_end(&mut bytes);
        input.map_err(|source| Error::Input { source })?;
    } else {
        let read_error = |source| Error::ReadFile { path: path.to_owned(), source };
        let file = std::fs::File::open(path).map_err(read_error)?;
        file.take(limit).read_to_end(&mut bytes).map_err(read_error)?;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_raw_bytes_up_to_the_limit() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        std::fs::write(&path, b"\xff\0one\n").unwrap();
        assert_eq!(read(&path, 100).unwrap(), b"\xff\0one\n");
        assert_eq!(read(Path::new("/dev/zero"), 100).unwrap().len(), 100);
        assert!(matches!(read(Path::new("/no/such"), 100), Err(Error::ReadFile { .. })));
    }
}
