//! Loads stack files into one stack, and implements `shoal stack config`.

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::Value;

use crate::compose::{self, Stack, StackContext, StackError};
use crate::error::{EXIT_SUCCESS, Error};
use crate::flags::FlagError;
use crate::input;
use crate::limits::SPEC_BYTES_MAX;
use crate::output::console::{note, print};

#[derive(Args, Debug)]
pub(crate) struct ConfigArgs {
    /// Path to a Compose file, or "-" to read from stdin; later files override earlier ones
    #[arg(short, long, value_name = "strings", value_delimiter = ',')]
    compose_file: Vec<PathBuf>,
    /// Skip interpolation and output only merged config
    #[arg(long)]
    skip_interpolation: bool,
}

/// Prints the merged files.
pub(crate) fn config(args: &ConfigArgs) -> Result<u8, Error> {
    let mut document = merged(&args.compose_file, !args.skip_interpolation)?;
    if !args.skip_interpolation {
        stack(&args.compose_file, document.clone(), "stack")?;
    }
    compose::make_absolute(&mut document, &directory(&args.compose_file)?);
    let text = serde_saphyr::to_string(&document).map_err(|source| Error::Yaml { source: Box::new(source) })?;
    print(&text)?;
    Ok(EXIT_SUCCESS)
}

/// Loads the files as the stack `name`, and prints any warnings.
pub(crate) fn load(files: &[PathBuf], name: &str) -> Result<Stack, Error> {
    stack(files, merged(files, true)?, name)
}

fn stack(files: &[PathBuf], document: Value, name: &str) -> Result<Stack, Error> {
    let directory = directory(files)?;
    let stack = compose::read(document, StackContext { stack: name, directory: &directory })
        .map_err(|source| stack_error(files, source))?;
    if !stack.ignored.is_empty() {
        let keys: Vec<&str> = stack.ignored.iter().map(String::as_str).collect();
        note(&format!("Ignoring options that swarm services do not support: {}", keys.join(", ")));
    }
    Ok(stack)
}

/// Returns the base for relative paths: the first file's directory, or the current directory for standard input.
fn directory(files: &[PathBuf]) -> Result<PathBuf, Error> {
    let directory = files.first().and_then(|file| file.parent()).unwrap_or(Path::new(""));
    std::path::absolute(directory.join(".")).map_err(|source| Error::ReadFile { path: directory.into(), source })
}

fn merged(files: &[PathBuf], interpolate: bool) -> Result<Value, Error> {
    if files.is_empty() {
        return Err(FlagError::NoComposeFile.into());
    }
    let mut unset = Vec::new();
    let mut documents = Vec::new();
    let mut texts = Vec::new();
    for file in files {
        let file_error = |source| stack_error(std::slice::from_ref(file), source);
        let (text, encoding_error) = input::read_commented_text(file, SPEC_BYTES_MAX)?;
        let mut document = compose::parse(&text).map_err(file_error)?;
        if let Some(error) = encoding_error.filter(|_| document.to_string().contains(char::REPLACEMENT_CHARACTER)) {
            return Err(error);
        }
        if let Some(warning) = compose::ignored_tag(&text) {
            note(&format!("WARNING: {}: {warning}", file.display()));
        }
        if interpolate {
            let found = compose::expand(&mut document, |name| std::env::var(name).ok());
            unset.extend(found.map_err(StackError::from).map_err(file_error)?);
        }
        documents.push(document);
        texts.push(text);
    }
    unset.sort_unstable();
    unset.dedup();
    for name in &unset {
        note(&format!("The variable {name} is not set; using an empty string."));
    }
    if interpolate {
        for ((file, text), document) in files.iter().zip(&texts).zip(&documents) {
            compose::check(document)
                .map_err(|source| stack_error(std::slice::from_ref(file), source.with_line(text)))?;
        }
    }
    let replaced = compose::replaced_keys(&documents);
    if !replaced.is_empty() {
        note(&format!("Ignoring options of declarations that a later file replaces: {}", replaced.join(", ")));
    }
    Ok(compose::merged(documents))
}

fn stack_error(files: &[PathBuf], source: StackError) -> Error {
    let names: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
    Error::Stack { path: names.join(", ").into(), source }
}
