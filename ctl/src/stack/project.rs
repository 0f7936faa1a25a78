//! `shoal up` and `shoal down`: find a project's files and name as Compose does.

use std::path::{Path, PathBuf};

use clap::Args;
use shoal_api::types::{MountType, Node};

use super::deploy::DeployFlags;
use super::files::{Reader, Variables};
use super::load::{FileFlags, environment};
use super::remove::{RemoveArgs, remove};
use crate::compose::{self, Dialect, Stack};
use crate::error::{Error, StackError};
use crate::input;
use crate::limits::SPEC_BYTES_MAX;
use crate::output::console::note;
use crate::transport::Client;

const SECRET_LABELS: [&str; 3] = ["shoal.backup.secret", "shoal.route.basic-auth", "shoal.route.certificate"];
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
    let dialect = Dialect { builds: !args.no_build, is_atomic: true, is_project: true };
    let mut stack = FileFlags { profile: args.profile, ..files }.load(&name, dialect)?;
    // A secret of a build or of an inactive profile must not be stored in the swarm, and need not exist.
    let containers = || stack.services.iter().flat_map(|service| &service.spec.task_template.container_spec);
    let in_labels =
        || stack.services.iter().flat_map(|service| SECRET_LABELS.map(|key| service.spec.labels.get(key))).flatten();
    stack.secrets.retain(|secret| {
        let secret = &secret.spec.name;
        containers().flat_map(|it| &it.secrets).any(|used| used.secret_name == *secret)
            || in_labels().any(|used| used == secret || format!("{name}_{used}") == *secret)
    });
    stack
        .configs
        .retain(|config| containers().flat_map(|it| &it.configs).any(|used| used.config_name == config.spec.name));
    check_bind_mounts(client, &stack).await?;
    args.deploy.run(client, &stack, true).await
}

pub(crate) async fn down(args: DownArgs, client: &Client) -> Result<u8, Error> {
    let name = match args.project.project_name {
        Some(name) => name,
        None => args.project.find()?.0,
    };
    remove(RemoveArgs { detach: false, stacks: vec![name] }, client).await
}

impl ProjectFlags {
    fn find(self) -> Result<(String, FileFlags), Error> {
        let env_files = |directory: &Path| {
            if self.env_file.is_empty() {
                Vec::from_iter(Some(directory.join(".env")).filter(|file| file.is_file()))
            } else {
                self.env_file.clone()
            }
        };
        let mut reader = Reader::default();
        let mut files = FileFlags { compose_file: self.file, ..FileFlags::default() };
        if files.compose_file.is_empty() {
            let here = env_files(Path::new(""));
            match reader.variables(&here, &environment())?.get("COMPOSE_FILE").filter(|list| !list.is_empty()) {
                Some(list) => {
                    files.compose_file = list.split(':').map(PathBuf::from).collect();
                    files.env_file = here;
                }
                None => files.compose_file = default_files()?,
            }
        }
        let directory = files.directory()?;
        files.env_file.splice(0..0, env_files(&directory));
        let variables = reader.variables(&files.env_file, &environment())?;
        let given = self
            .project_name
            .or_else(|| variables.get("COMPOSE_PROJECT_NAME").filter(|name| !name.is_empty()).cloned());
        let name = match given {
            Some(name) => name,
            None => default_name(&files.compose_file, &directory, &variables)?,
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
    let found =
        here.ancestors().flat_map(|directory| NAMES.map(|name| directory.join(name))).find(|file| file.is_file());
    let missing = || {
        Error::usage(
            format!("no compose.yaml in {} or its parents", here.display()),
            "change to the project's directory, or name the file with --file",
        )
    };
    let main = found.ok_or_else(missing)?;
    let overlay =
        NAMES.iter().map(|name| main.with_file_name(name.replace('.', ".override."))).find(|file| file.is_file());
    Ok([main].into_iter().chain(overlay).collect())
}

/// Reads only `name`, so that `down` needs none of the other variables.
fn default_name(files: &[PathBuf], directory: &Path, variables: &Variables) -> Result<String, Error> {
    for file in files.iter().rev() {
        if file == Path::new("-") || file.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir()) {
            return Err(Error::usage("a project that is read from a pipe needs a name", "add --project-name"));
        }
        let in_file = |source| Error::Stack { path: file.clone(), source };
        let mut name = compose::take(
            &mut compose::parse(&input::read_commented_text(file, SPEC_BYTES_MAX)?.0).map_err(in_file)?,
            "name",
        );
        compose::expand(&mut name, |name| variables.get(name).cloned(), true)
            .map_err(StackError::from)
            .map_err(in_file)?;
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

/// The project's files are only on this machine. Mounting them is refused unless the task may well run here.
async fn check_bind_mounts(client: &Client, stack: &Stack) -> Result<(), Error> {
    const ADVICE: &str = "copy code into the image, and use configs for files and a named volume for data";
    let mut problems = Vec::new();
    for spec in stack.services.iter().map(|service| &service.spec) {
        let task = &spec.task_template;
        let is_pinned = task
            .placement
            .as_ref()
            .is_some_and(|placement| placement.constraints.iter().any(|it| !it.starts_with("node.platform")));
        for mount in task.container_spec.iter().flat_map(|container| &container.mounts) {
            if mount.kind == Some(MountType::Bind)
                && stack.directory.parent().is_some()
                && Path::new(&mount.source).starts_with(&stack.directory)
            {
                problems.push((
                    is_pinned,
                    format!(
                        "service {} has a bind mount of {} from the project directory, which other hosts do not have",
                        spec.name, mount.source
                    ),
                ));
            }
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    let nodes: Vec<Node> = client.get("/nodes", "list the nodes").fetch().await?;
    let mut failures = Vec::new();
    for (is_pinned, problem) in problems {
        if is_pinned || nodes.len() == 1 {
            note(&format!("WARNING: {problem}: {ADVICE}"));
        } else {
            failures
                .push(Error::usage(problem, format!("{ADVICE}; or add a constraint for the nodes that have the path")));
        }
    }
    Error::all(failures)
}
