//! Loads stack files into one stack, and implements `shoal stack config`.

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::Value;
use shoal_compose as compose;
use shoal_compose::{Dialect, Stack, StackContext, StackError};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{note, print};

use super::files::{Reader, Variables, base};
use crate::failure::{CommandError, FlagError};

/// Selects the files and services of a stack.
#[derive(Args, Debug, Default)]
pub(crate) struct FileFlags {
    /// Path to a Compose file, or "-" to read from stdin; later files override earlier ones
    #[arg(short, long, value_name = "strings", value_delimiter = ',')]
    pub(super) compose_file: Vec<PathBuf>,
    /// Read variables for the Compose files from a file; the environment overrides them
    #[arg(long, value_name = "list")]
    pub(super) env_file: Vec<PathBuf>,
    /// Also use the services of this profile, or "*" for all
    #[arg(long, value_name = "list")]
    pub(super) profile: Vec<String>,
    #[arg(skip)]
    pub(super) project_directory: Option<PathBuf>,
    /// The services that the command names, whose profiles are active.
    #[arg(skip)]
    pub(super) services: Vec<String>,
    /// The mounts that the command adds to those services. A relative path starts at the current directory.
    #[arg(skip)]
    pub(super) added_mounts: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct ConfigArgs {
    #[command(flatten)]
    files: FileFlags,
    /// Skip interpolation and output only merged config
    #[arg(long, conflicts_with_all = ["env_file", "profile"])]
    skip_interpolation: bool,
}

/// Prints the merged files.
pub(crate) fn config(args: &ConfigArgs) -> Result<u8, Error> {
    let directory = args.files.directory()?;
    let mut document = if args.skip_interpolation {
        Reader::default().merged(&args.files.compose_file, &directory, None)?
    } else {
        // The stack is converted only to validate the files, so its name does not matter.
        let reads_builds = false;
        let (document, _stack) = args.files.read("stack", Dialect::Stack, reads_builds)?;
        document
    };
    compose::make_absolute(&mut document, base(&directory));
    let text = serde_saphyr::to_string(&document).map_err(|source| CommandError::Yaml {
        source: Box::new(source),
    })?;
    print(&text)?;
    Ok(EXIT_SUCCESS)
}

impl FileFlags {
    pub(crate) fn of_file(file: &Path) -> Self {
        Self {
            compose_file: vec![file.into()],
            ..Self::default()
        }
    }

    /// Loads the files as the stack `name`, and prints any warnings. `builds` selects whether `build` keys are read.
    pub(crate) fn load(&self, name: &str, dialect: Dialect, builds: bool) -> Result<Stack, Error> {
        let (_document, stack) = self.read(name, dialect, builds)?;
        Ok(stack)
    }

    /// Like [`Self::load`], but also returns the merged document that the stack was converted from.
    pub(super) fn read(&self, name: &str, dialect: Dialect, builds: bool) -> Result<(Value, Stack), Error> {
        let directory = self.directory()?;
        let mut reader = Reader::new(dialect);
        let mut variables = reader.variables(&self.env_file, &environment())?;
        if dialect == Dialect::Project {
            variables.insert("COMPOSE_PROJECT_NAME".to_owned(), name.to_owned());
        }
        let mut document = reader.merged(&self.compose_file, &directory, Some(&variables))?;
        let mut profiles = active_profiles(&self.profile, &variables);
        // Naming a service activates its profiles.
        for key in &self.services {
            profiles.extend(compose::texts(&document["services"][key]["profiles"]));
        }
        if dialect == Dialect::Project {
            compose::take(&mut document, "name");
        }
        self.add_mounts(&mut document)?;
        // The binds and the built images are collected before `select_profiles` drops the inactive services, so that
        // they cover all profiles.
        let binds = if dialect == Dialect::Project {
            compose::declared_binds(&document, name, base(&directory))
        } else {
            Vec::new()
        };
        let built_images = compose::built_images(&document, name);
        let inactive = compose::select_profiles(&mut document, &profiles);
        if !inactive.is_empty() {
            note(&format!(
                "Skipping services that need a --profile: {}",
                inactive.join(", ")
            ));
        }
        if dialect == Dialect::Project {
            reader.read_service_files(&mut document, &directory)?;
        }
        let context = StackContext {
            stack: name,
            base: base(&directory),
            dialect,
            builds,
        };
        let stack = compose::read(document.clone(), context).map_err(|source| self.error(source))?;
        print_warnings(&stack);
        // The values that the stack takes from the environment count towards its size.
        for variable in stack.named_variables() {
            let bytes = variables.get(variable).map_or(0, String::len);
            reader
                .expansion
                .count(bytes)
                .map_err(|source| self.error(source.into()))?;
        }
        let inactive_services = inactive.iter().map(|key| compose::service_name(name, key)).collect();
        let stack = Stack {
            file: self.first_file(),
            inactive_services,
            built_images,
            binds,
            variables,
            ..stack
        };
        Ok((document, stack))
    }

    fn add_mounts(&self, document: &mut Value) -> Result<(), Error> {
        for key in &self.services {
            if !self.added_mounts.is_empty() && document["services"].get(key).is_some() {
                let current = std::env::current_dir().map_err(Error::file("open", Path::new(".")))?;
                compose::add_mounts(document, key, &self.added_mounts, base(&current));
            }
        }
        Ok(())
    }

    /// Returns the base for relative paths: `--project-directory`, or else the first file's directory, which is the
    /// current directory for standard input.
    pub(super) fn directory(&self) -> Result<PathBuf, Error> {
        let first_file = self.compose_file.first().ok_or(FlagError::NoComposeFile)?;
        let file_directory = first_file.parent().unwrap_or(Path::new(""));
        let directory = self.project_directory.as_deref().unwrap_or(file_directory);
        // `absolute` refuses an empty path, so "." is appended.
        std::path::absolute(directory.join(".")).map_err(|source| Error::ReadFile {
            path: directory.into(),
            source,
        })
    }

    fn first_file(&self) -> PathBuf {
        let first = self.compose_file.first();
        first
            .and_then(|file| std::path::absolute(file).ok())
            .unwrap_or_default()
    }

    fn error(&self, source: StackError) -> Error {
        let names: Vec<String> = self
            .compose_file
            .iter()
            .map(|file| file.display().to_string())
            .collect();
        Error::from(CommandError::Stack {
            path: names.join(", ").into(),
            source,
        })
    }
}

/// Returns the profiles of `--profile`, or else those of `COMPOSE_PROFILES`.
pub(super) fn active_profiles(from_flags: &[String], variables: &Variables) -> Vec<String> {
    match variables.get("COMPOSE_PROFILES") {
        Some(list) if from_flags.is_empty() => list.split(',').map(|name| name.trim().to_owned()).collect(),
        Some(_) | None => from_flags.to_vec(),
    }
}

fn print_warnings(stack: &Stack) {
    if !stack.ignored.is_empty() {
        let keys: Vec<&str> = stack.ignored.iter().map(String::as_str).collect();
        note(&format!(
            "Ignoring options that swarm services do not support: {}",
            keys.join(", ")
        ));
    }
    for warning in &stack.warnings {
        note(&format!("WARNING: {warning}"));
    }
}

/// Returns the variables of this process, without those that are not UTF-8.
pub(super) fn environment() -> Variables {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .collect()
}
