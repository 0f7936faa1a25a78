//! Stack files as one stack; `shoal stack config`.

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::Value;

use crate::compose::{self, Origin, Stack, StackError};
use crate::error::{EXIT_DONE, Error};
use crate::flags::FlagError;
use crate::input;
use crate::limits::SPEC_BYTES_MAX;
use crate::output::console::{note, print};

#[derive(Args, Debug)]
pub(crate) struct ConfigArgs {
    /// Path to a Compose file, or "-" to read from stdin; each is laid over those before it
    #[arg(short, long, value_name = "strings", value_delimiter = ',')]
    compose_file: Vec<PathBuf>,
    /// Skip interpolation and output only merged config
    #[arg(long)]
    skip_interpolation: bool,
}

/// Prints the files as one.
pub(crate) fn config(args: &ConfigArgs) -> Result<u8, Error> {
    let mut document = merged(&args.compose_file, !args.skip_interpolation)?;
    if !args.skip_interpolation {
        stack(&args.compose_file, document.clone(), "stack")?;
    }
    compose::make_absolute(&mut document, &folder(&args.compose_file)?);
    let text = serde_saphyr::to_string(&document).map_err(|source| Error::Yaml { source: Box::new(source) })?;
    print(&text)?;
    Ok(EXIT_DONE)
}

/// Reads files as the stack `name`, and notes what is worth knowing of them.
pub(crate) fn load(files: &[PathBuf], name: &str) -> Result<Stack, Error> {
    stack(files, merged(files, true)?, name)
}

fn stack(files: &[PathBuf], document: Value, name: &str) -> Result<Stack, Error> {
    let folder = folder(files)?;
    let stack =
        compose::read(document, Origin { stack: name, folder: &folder }).map_err(|source| wrong(files, source))?;
    if !stack.ignored.is_empty() {
        let keys: Vec<&str> = stack.ignored.iter().map(String::as_str).collect();
        note(&format!("Services of a swarm have no use for these options, which are ignored: {}", keys.join(", ")));
    }
    Ok(stack)
}

/// Where paths begin: in the folder of the first file, for the standard input in this one.
fn folder(files: &[PathBuf]) -> Result<PathBuf, Error> {
    let folder = files.first().and_then(|file| file.parent()).unwrap_or(Path::new(""));
    std::path::absolute(folder.join(".")).map_err(|source| Error::ReadFile { path: folder.into(), source })
}

fn merged(files: &[PathBuf], with_values: bool) -> Result<Value, Error> {
    if files.is_empty() {
        return Err(FlagError::NoComposeFile.into());
    }
    let mut unset = Vec::new();
    let mut documents = Vec::new();
    for file in files {
        let bytes = input::read(file, SPEC_BYTES_MAX)?;
        let of_file = |source| wrong(std::slice::from_ref(file), source);
        if bytes.len() as u64 >= SPEC_BYTES_MAX {
            // Half a file may well read, as a smaller stack.
            return Err(of_file(StackError::TooLong));
        }
        // What is no text is no key and no value of a stack file either.
        let mut document = compose::parse(&String::from_utf8_lossy(&bytes)).map_err(of_file)?;
        if with_values {
            let found = compose::expand(&mut document, |name| std::env::var(name).ok());
            unset.extend(found.map_err(StackError::from).map_err(of_file)?);
        }
        documents.push(document);
    }
    unset.sort_unstable();
    unset.dedup();
    for name in &unset {
        note(&format!("The variable {name} is not set, and stands for nothing."));
    }
    Ok(compose::merged(documents))
}

fn wrong(files: &[PathBuf], source: StackError) -> Error {
    let names: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
    Error::Stack { path: names.join(", ").into(), source }
}
