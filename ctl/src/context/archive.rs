//! Reads and writes the tar archive of a context, which has `meta.json` and the TLS files in `tls/docker`.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use shoal_client::context_store::{StoredContext, TLS_FILES};
use shoal_client::limits::CLIENT_FILE_BYTES_MAX;
use shoal_console::error::Error;
use shoal_console::streams::{is_terminal, note};

const META: &str = "meta.json";
const TLS_DIRECTORY: &str = "tls/docker/";

/// Writes the archive. It may have a private key, so a file is new, and only its owner can read it.
pub(super) fn export(context: &StoredContext, file: Option<PathBuf>) -> Result<(), Error> {
    let path = file.unwrap_or_else(|| format!("{}.dockercontext", context.name).into());
    let failed = Error::file("write", &path);
    let archive = pack(context).map_err(failed)?;
    if path == Path::new("-") {
        if is_terminal() {
            return Err(Error::usage(
                "an archive is not written to a terminal",
                "name a file, or redirect the output",
            ));
        }
        return io::stdout()
            .write_all(&archive)
            .and_then(|()| io::stdout().flush())
            .map_err(failed);
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)
        .map_err(failed)?;
    file.write_all(&archive)
        .and_then(|()| file.sync_all())
        .map_err(failed)?;
    note(&format!("Written file {:?}", path.display().to_string()));
    Ok(())
}

fn pack(context: &StoredContext) -> io::Result<Vec<u8>> {
    let mut files = vec![(META.to_owned(), context.meta.to_string())];
    for (name, text) in &context.tls {
        files.push((format!("{TLS_DIRECTORY}{name}"), text.clone()));
    }
    let mut archive = tar::Builder::new(Vec::new());
    for (name, text) in files {
        let mut header = tar::Header::new_ustar();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        archive.append_data(&mut header, name, text.as_bytes())?;
    }
    archive.into_inner()
}

/// Reads an archive as the context `name`.
pub(super) fn import(name: String, path: &Path) -> Result<StoredContext, Error> {
    let failed = Error::file("read a context from", path);
    let source: Box<dyn Read> = if path == Path::new("-") {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path).map_err(failed)?)
    };
    let context = unpack(source.take(CLIENT_FILE_BYTES_MAX)).map_err(failed)?;
    Ok(StoredContext { name, ..context })
}

fn unpack(source: impl Read) -> io::Result<StoredContext> {
    let mut context = StoredContext::default();
    for entry in tar::Archive::new(source).entries()? {
        let mut entry = entry?;
        if entry.header().entry_type().is_dir() {
            continue;
        }
        let path = entry.path()?.display().to_string();
        let text = io::read_to_string(&mut entry)?;
        match path.strip_prefix(TLS_DIRECTORY) {
            Some(name) if TLS_FILES.contains(&name) => {
                context.tls.insert(name.to_owned(), text);
            }
            None if path == META => context.meta = serde_json::from_str(&text)?,
            Some(_) | None => return Err(io::Error::other(format!("it has the unexpected file {path:?}"))),
        }
    }
    if !context.meta["Endpoints"]["docker"]["Host"].is_string() {
        return Err(io::Error::other("it has no meta.json with a daemon's address"));
    }
    Ok(context)
}
