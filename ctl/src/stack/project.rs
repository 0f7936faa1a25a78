//! `shoal up` and `shoal down`: find a project's files and name as Compose does.

use std::path::{Path, PathBuf};

use clap::Args;
use shoal_syntax::label::{self, Value};

use super::deploy::DeployFlags;
use super::files::{Reader, Variables};
use super::load::{FileFlags, environment};
use super::remove::{RemoveArgs, remove};
use crate::compose::{self, Dialect, Stack, StackService};
use crate::error::Error;
use crate::input;
use crate::limits::SPEC_BYTES_MAX;
use crate::transport::Client;

const NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

#[derive(Args, Debug)]
struct ProjectFlags {
    /// Compose file; later files override earlier ones (default: compose.yaml and compose.override.yaml)
    #[arg(short, long, value_name = "list")]
    file: Vec<PathBuf>,
    /// The stack's name (default: the name in the file, or that of its directory)
    #[arg(short, long, value_name = "string")]
    project_name: Option<String>,
    /// Read variables from this file instead of .env; the environment overrides them
    #[arg(long, value_name = "list")]
    env_file: Vec<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    project: ProjectFlags,
    /// Also use the services of this profile, or "*" for all
    #[arg(long, value_name = "list")]
    profile: Vec<String>,
    /// Use each service's image key, and build nothing
    #[arg(long)]
    no_build: bool,
    /// Accepted for compatibility; images are always built
    #[arg(long = "build", hide = true)]
    _build: bool,
    #[command(flatten)]
    deploy: DeployFlags,
}

#[derive(Args, Debug)]
pub(crate) struct DownArgs {
    #[command(flatten)]
    project: ProjectFlags,
}

pub(crate) async fn up(args: UpArgs, client: &Client) -> Result<u8, Error> {
    let (name, files) = args.project.find()?;
    let files = FileFlags { profile: args.profile, ..files };
    let mut stack = files.load(&name, Dialect::Project, !args.no_build)?;
    remove_unused_data(&mut stack);
    args.deploy.run(client, &stack, true).await
}

/// Removes the secrets and configs that no service uses. One of a build or of an inactive profile must not be stored in
/// the swarm, and need not exist.
fn remove_unused_data(stack: &mut Stack) {
    let mut secrets = Vec::new();
    let mut configs = Vec::new();
    for StackService { spec, .. } in &stack.services {
        if let Some(container) = &spec.task_template.container_spec {
            secrets.extend(container.secrets.iter().map(|used| used.secret_name.clone()));
            configs.extend(container.configs.iter().map(|used| used.config_name.clone()));
        }
        // A label may omit the stack's prefix.
        let secret_labels = label::all().filter(|row| matches!(row.value, Value::Secret(_)));
        for name in secret_labels.filter_map(|row| spec.labels.get(row.key)) {
            secrets.extend([name.clone(), format!("{}_{name}", stack.name)]);
        }
    }
    stack.secrets.retain(|secret| secrets.contains(&secret.spec.name));
    stack.configs.retain(|config| configs.contains(&config.spec.name));
}

pub(crate) async fn down(args: DownArgs, client: &Client) -> Result<u8, Error> {
    let name = match args.project.project_name {
        Some(name) => name,
        None => args.project.find()?.0,
    };
    remove(RemoveArgs { detach: false, stacks: vec![name] }, client).await
}

impl ProjectFlags {
    /// Returns the files of `--env-file`, or else the `.env` in `directory` if there is one.
    fn env_files(&self, directory: &Path) -> Vec<PathBuf> {
        let default = directory.join(".env");
        if self.env_file.is_empty() && default.is_file() { vec![default] } else { self.env_file.clone() }
    }

    /// Returns the project's name and its files.
    fn find(self) -> Result<(String, FileFlags), Error> {
        let mut reader = Reader::default();
        let mut files = FileFlags { compose_file: self.file.clone(), ..FileFlags::default() };
        if files.compose_file.is_empty() {
            let here = self.env_files(Path::new(""));
            match reader.variables(&here, &environment())?.get("COMPOSE_FILE").filter(|list| !list.is_empty()) {
                Some(list) => {
                    files.compose_file = list.split(':').map(PathBuf::from).collect();
                    files.env_file = here;
                }
                None => files.compose_file = default_files()?,
            }
        }
        let directory = files.directory()?;
        files.env_file.splice(0..0, self.env_files(&directory));
        let variables = reader.variables(&files.env_file, &environment())?;
        let name = match (self.project_name, variables.get("COMPOSE_PROJECT_NAME")) {
            (Some(name), _) => name,
            (None, Some(name)) if !name.is_empty() => name.clone(),
            (None, _) => default_name(&files.compose_file, &directory, &variables)?,
        };
        if name.is_empty() || normalized(&name) != name.to_lowercase() {
            return Err(Error::usage(
                format!("invalid project name {name:?}"),
                "give --project-name a name of letters, digits, - and _",
            ));
        }
        Ok((name, files))
    }
}

/// Searches the current directory and then its parents.
fn default_files() -> Result<Vec<PathBuf>, Error> {
    let here = std::env::current_dir().map_err(Error::file("open", Path::new(".")))?;
    let mut candidates = here.ancestors().flat_map(|directory| NAMES.map(|name| directory.join(name)));
    let Some(main) = candidates.find(|file| file.is_file()) else {
        return Err(Error::usage(
            format!("no compose.yaml in {} or its parents", here.display()),
            "change to the project's directory, or name the file with --file",
        ));
    };
    let overrides = NAMES.map(|name| main.with_file_name(name.replace('.', ".override.")));
    Ok(match overrides.into_iter().find(|file| file.is_file()) {
        Some(overlay) => vec![main, overlay],
        None => vec![main],
    })
}

/// Reads only `name`, so that `down` needs none of the other variables.
fn default_name(files: &[PathBuf], directory: &Path, variables: &Variables) -> Result<String, Error> {
    for file in files.iter().rev() {
        let is_pipe = file.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir());
        if is_pipe || file == Path::new("-") {
            return Err(Error::usage("a project that is read from a pipe needs a name", "add --project-name"));
        }
        let in_file = |source| Error::Stack { path: file.clone(), source };
        let (text, _) = input::read_commented_text(file, SPEC_BYTES_MAX)?;
        let mut document = compose::parse(&text).map_err(in_file)?;
        let mut name = compose::take(&mut document, "name");
        compose::expand(&mut name, |name| variables.get(name).cloned(), true).map_err(|error| in_file(error.into()))?;
        if let Some(name) = compose::texts(&name).pop().filter(|name| !name.is_empty()) {
            return Ok(normalized(&name));
        }
    }
    let resolved = if directory.file_name().is_some() {
        directory.into()
    } else {
        directory.canonicalize().map_err(Error::file("open", directory))?
    };
    Ok(normalized(&resolved.file_name().unwrap_or_default().to_string_lossy()))
}

fn normalized(name: &str) -> String {
    let kept: String =
        name.to_lowercase().chars().filter(|it| it.is_ascii_alphanumeric() || matches!(it, '-' | '_')).collect();
    kept.trim_start_matches(['-', '_']).to_owned()
}
