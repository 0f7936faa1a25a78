//! Finds a project's files and name as Compose does.

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::Value;
use shoal_api::types::Service;
use shoal_client::Client;
use shoal_client::volume_records::fetch_records;
use shoal_compose as compose;
use shoal_compose::{Dialect, FILE_NAMES, Stack};
use shoal_console::error::Error;
use shoal_console::input;

use super::files::{Reader, Variables};
use super::load::{FileFlags, active_profiles, environment};
use super::members::stack_services;
use super::outline::Outline;
use super::warnings::warn_once;
use crate::failure::CommandError;
use crate::limits::SPEC_BYTES_MAX;

#[derive(Args, Debug, Default)]
pub(super) struct ProjectFlags {
    /// Compose file; later files override earlier ones (default: compose.yaml and compose.override.yaml)
    #[arg(short, long, value_name = "list")]
    file: Vec<PathBuf>,
    /// The stack's name (default: the name in the file, or that of its directory)
    #[arg(short, long, value_name = "string")]
    project_name: Option<String>,
    /// Read variables from this file instead of .env; the environment overrides them
    #[arg(long, value_name = "list")]
    env_file: Vec<PathBuf>,
    /// Also use the services of this profile, or "*" for all
    #[arg(long, value_name = "list")]
    pub(super) profile: Vec<String>,
    /// The base of relative paths, and the place of .env (default: the first file's directory)
    #[arg(long, value_name = "string")]
    project_directory: Option<PathBuf>,
}

impl ProjectFlags {
    /// Returns the name that `up` would give a project with these files, if it has one.
    pub(super) fn name_of(files: &FileFlags) -> Option<String> {
        let given = Self::default().given_name(files).ok()?;
        given.or_else(|| default_name(&files.directory().ok()?).ok())
    }

    /// Returns the project's name. It needs no files if a flag or `COMPOSE_PROJECT_NAME` gives it.
    pub(super) fn name(&self) -> Result<String, Error> {
        if let Some(name) = &self.project_name {
            return Ok(name.clone());
        }
        if let Some(name) = environment().remove("COMPOSE_PROJECT_NAME")
            && !name.is_empty()
            && self.files()?.is_none()
        {
            return Ok(name);
        }
        let (name, _files) = self.find()?;
        Ok(name)
    }

    /// Returns the value of `--remove-orphans`, or else that of `COMPOSE_REMOVE_ORPHANS`.
    pub(super) fn removes_orphans(&self, flag: Option<bool>) -> Result<bool, Error> {
        if let Some(value) = flag {
            return Ok(value);
        }
        let is_true = |word: &String| word == "y" || shoal_syntax::boolean::parse(word) == Some(true);
        Ok(self.variables()?.get("COMPOSE_REMOVE_ORPHANS").is_some_and(is_true))
    }

    /// Returns the variables of the environment, and of `.env` or `--env-file`.
    pub(super) fn variables(&self) -> Result<Variables, Error> {
        let env_files = self.files()?.map(|files| files.env_file).unwrap_or_default();
        Reader::default().variables(&env_files, &environment())
    }

    /// Loads the project. Naming a service activates its profiles. `builds` selects whether `build` keys are read.
    pub(super) fn load(&self, services: &[String], builds: bool) -> Result<Stack, Error> {
        let (name, mut files) = self.find()?;
        files.services = services.to_vec();
        files.load(&name, Dialect::Project, builds)
    }

    /// Refuses to create a stack for a symlink's new target, as in `current -> releases/42`, if the same services have
    /// volumes in the stack of a directory beside that target. Compose names both projects after the link, but the
    /// stacks that exist have their targets' names.
    pub(super) async fn check_link_target(&self, client: &Client, stack: &Stack) -> Result<(), Error> {
        let (name, files) = self.find()?;
        let Some(link) = self.ambiguous_link(&name, &files)? else {
            return Ok(());
        };
        let records = fetch_records(client, "find the volumes").await?;
        let has_volumes = |project: &str| {
            stack.services.iter().any(|service| {
                let user = compose::service_name(project, &service.key);
                records.iter().any(|record| record.service == user)
            })
        };
        if has_volumes(&name) || !stack_services(client, &name).await?.is_empty() {
            return Ok(());
        }
        let mut earlier = names_beside_target(&link);
        earlier.retain(|project| has_volumes(project));
        if earlier.is_empty() {
            return Ok(());
        }
        Err(Error::usage(
            format!(
                "the new stack {name} would start without the volumes of stack {}",
                earlier.join(" or ")
            ),
            format!(
                "to keep the data, set `name:` in the Compose file to the stack that has it; to start a separate \
                 stack, add --project-name {name}"
            ),
        ))
    }

    /// Refuses to stop the empty stack of a symlink's new target, if the stack of a directory beside that target has
    /// the files' services. They would keep running.
    pub(super) async fn check_earlier_target(&self, client: &Client) -> Result<(), Error> {
        if self.project_name.is_some() || self.files()?.is_none() {
            return Ok(());
        }
        let (name, files) = self.find()?;
        let Some(link) = self.ambiguous_link(&name, &files)? else {
            return Ok(());
        };
        if !stack_services(client, &name).await?.is_empty() {
            return Ok(());
        }
        // `shoal down` must work with files that cannot be merged.
        let Ok(Some(outline)) = self.outline(&[], &[]) else {
            return Ok(());
        };
        let deployed: Vec<Service> = client.get("/services", "list the services").fetch().await?;
        for earlier in names_beside_target(&link) {
            let has_services = deployed.iter().any(|service| {
                let key = service.spec.name.strip_prefix(&format!("{earlier}_"));
                key.is_some_and(|key| outline.document["services"].get(key).is_some())
            });
            if has_services {
                return Err(Error::usage(
                    format!("stack {name} has no services, but stack {earlier} has those of this project"),
                    format!("add --project-name {earlier}, or --project-name {name} if you mean the empty stack"),
                ));
            }
        }
        Ok(())
    }

    /// Returns the symlink that gives the project two possible names: the link's if a flag leads through it, and the
    /// target's if the user has entered it.
    fn ambiguous_link(&self, name: &str, files: &FileFlags) -> Result<Option<PathBuf>, Error> {
        // This drops a trailing slash, with which the link would be followed.
        let directory: PathBuf = files.directory()?.components().collect();
        let target_has_other_name = directory
            .canonicalize()
            .is_ok_and(|target| directory_name(&target) != name);
        if directory.is_symlink() && target_has_other_name && self.given_name(files)?.is_none() {
            return Ok(Some(directory));
        }
        self.link_with_other_name(name, files)
    }

    /// Returns the symlink in `$PWD` after which Compose would name the project, if `name` is that of its target instead.
    fn link_with_other_name(&self, name: &str, files: &FileFlags) -> Result<Option<PathBuf>, Error> {
        let Some(current) = std::env::var_os("PWD").map(PathBuf::from) else {
            return Ok(None);
        };
        let Ok(directory) = files.directory()?.canonicalize() else {
            return Ok(None);
        };
        let link = current
            .ancestors()
            .find(|path| path.is_symlink() && path.canonicalize().is_ok_and(|target| target == directory));
        let Some(link) = link else { return Ok(None) };
        let has_name_of_target = name == directory_name(&directory) && name != directory_name(link);
        if !has_name_of_target || self.given_name(files)?.is_some() {
            return Ok(None);
        }
        Ok(Some(link.to_owned()))
    }

    /// Returns the name that a flag, a variable or the files give the project.
    fn given_name(&self, files: &FileFlags) -> Result<Option<String>, Error> {
        let variables = Reader::default().variables(&files.env_file, &environment())?;
        match (&self.project_name, variables.get("COMPOSE_PROJECT_NAME")) {
            (Some(name), _) => Ok(Some(name.clone())),
            (None, Some(name)) if !name.is_empty() => Ok(Some(name.clone())),
            (None, _) => name_in_files(&files.compose_file, &variables),
        }
    }

    /// Like [`Self::outline`], but returns `None` if `--project-name` is given and no file is named. As in Compose, the
    /// command then ignores any files in the current directory.
    pub(super) fn given_outline(&self, sections: &[&str], keys: &[&str]) -> Result<Option<Outline>, Error> {
        let names_files =
            !self.file.is_empty() || environment().get("COMPOSE_FILE").is_some_and(|list| !list.is_empty());
        if self.project_name.is_some() && !names_files {
            return Ok(None);
        }
        match self.outline(sections, keys)? {
            // An empty file is refused, because every deployed service would count as an orphan.
            Some(outline) if outline.document.is_null() => Err(Error::usage(
                "the Compose file is empty",
                "name another with --file, or give only --project-name",
            )),
            outline => Ok(outline),
        }
    }

    /// Returns the merged files, or `None` if there are none.
    ///
    /// Variables are replaced only in the top-level `sections` and in the services' `keys`, so the variables elsewhere
    /// need no values. The exception is a project with `include`, or with `extends` if any `keys` are asked for:
    /// resolving those replaces all variables.
    pub(super) fn outline(&self, sections: &[&str], keys: &[&str]) -> Result<Option<Outline>, Error> {
        let Some(files) = self.files()? else { return Ok(None) };
        let stack = self.name()?;
        let directory = files.directory()?;
        let mut reader = Reader::new(Dialect::Project);
        let mut variables = reader.variables(&files.env_file, &environment())?;
        variables.insert("COMPOSE_PROJECT_NAME".to_owned(), stack.clone());
        // The first reading replaces no variables, and shows whether `include` or `extends` needs a full one.
        let mut document = reader.merged(&files.compose_file, &directory, None)?;
        let inherits_keys =
            !keys.is_empty() && compose::services(&mut document).any(|(_, service)| !service["extends"].is_null());
        if inherits_keys || !document["include"].is_null() {
            document = reader.merged(&files.compose_file, &directory, Some(&variables))?;
        } else {
            let first_file = &files.compose_file[0];
            for section in sections {
                expand_key(&mut document, section, &variables, first_file)?;
            }
            for (_, service) in compose::services(&mut document) {
                for key in keys {
                    expand_key(service, key, &variables, first_file)?;
                }
            }
        }
        let profiles = active_profiles(&self.profile, &variables);
        Ok(Some(Outline {
            stack,
            document,
            profiles,
        }))
    }

    /// Returns the project's name and its files.
    pub(super) fn find(&self) -> Result<(String, FileFlags), Error> {
        let Some(files) = self.files()? else {
            return Err(Error::usage(
                format!("no compose.yaml in {} or its parents", self.search_start()?.display()),
                "change to the project's directory, or name the file with --file",
            ));
        };
        let name = match self.given_name(&files)? {
            Some(name) => name,
            None => default_name(&files.directory()?)?,
        };
        if name.is_empty() || normalized(&name) != name.to_lowercase() {
            return Err(Error::usage(
                format!("invalid project name {name:?}"),
                "give --project-name a name of letters, digits, - and _",
            ));
        }
        if let Some(link) = self.link_with_other_name(&name, &files)? {
            warn_once(&format!(
                "WARNING: the project is named {name} after the target of the symlink {}, so another target means \
                 another stack with empty volumes; set `name:` in the Compose file",
                link.display()
            ));
        }
        Ok((name, files))
    }

    /// Returns the project's files: those of `--file`, of `COMPOSE_FILE`, or with a default name. Returns `None` if
    /// there are none.
    fn files(&self) -> Result<Option<FileFlags>, Error> {
        let mut files = FileFlags {
            compose_file: self.file.clone(),
            profile: self.profile.clone(),
            project_directory: self.project_directory.clone(),
            ..FileFlags::default()
        };
        if files.compose_file.is_empty() {
            let start = self.search_start()?;
            let start_env_files = env_files(&self.env_file, &start, &environment())?;
            let variables = Reader::default().variables(&start_env_files, &environment())?;
            match variables.get("COMPOSE_FILE").filter(|list| !list.is_empty()) {
                Some(list) => {
                    files.compose_file = list.split(path_separator(&variables)).map(PathBuf::from).collect();
                    files.env_file = start_env_files;
                }
                None => files.compose_file = default_files(&start),
            }
        }
        if files.compose_file.is_empty() {
            return Ok(None);
        }
        // The project directory's variables go first, so that those from the file that set `COMPOSE_FILE` override
        // them.
        let project_env_files = env_files(&self.env_file, &files.directory()?, &environment())?;
        files.env_file.splice(0..0, project_env_files);
        Ok(Some(files))
    }

    /// Returns the directory in which the search for the files begins.
    fn search_start(&self) -> Result<PathBuf, Error> {
        let directory = self.project_directory.as_deref().unwrap_or(Path::new("."));
        directory.canonicalize().map_err(Error::file("open", directory))
    }
}

/// Returns the files of `--env-file`, or else those of `COMPOSE_ENV_FILES`, or else the `.env` in `directory` unless
/// `COMPOSE_DISABLE_ENV_FILE` is true.
pub(super) fn env_files(
    from_flags: &[PathBuf],
    directory: &Path,
    variables: &Variables,
) -> Result<Vec<PathBuf>, Error> {
    if !from_flags.is_empty() {
        return Ok(from_flags.to_vec());
    }
    let list = variables.get("COMPOSE_ENV_FILES").map_or("", String::as_str);
    let listed: Vec<PathBuf> = list
        .split(',')
        .filter(|path| !path.is_empty())
        .map(PathBuf::from)
        .collect();
    if !listed.is_empty() {
        return Ok(listed);
    }
    let is_disabled = match variables
        .get("COMPOSE_DISABLE_ENV_FILE")
        .filter(|word| !word.is_empty())
    {
        Some(word) => shoal_syntax::boolean::parse(word).ok_or_else(|| {
            Error::usage(
                format!("invalid COMPOSE_DISABLE_ENV_FILE {word:?}"),
                "set it to true or false",
            )
        })?,
        None => false,
    };
    let default = directory.join(".env");
    if is_disabled || !default.is_file() {
        return Ok(Vec::new());
    }
    Ok(vec![default])
}

/// Returns the separator of the paths in `COMPOSE_FILE`.
pub(super) fn path_separator(variables: &Variables) -> &str {
    let separator = variables.get("COMPOSE_PATH_SEPARATOR").filter(|text| !text.is_empty());
    separator.map_or(":", String::as_str)
}

/// Replaces the variables in `parent[key]`, if that exists. An error names `file`.
fn expand_key(parent: &mut Value, key: &str, variables: &Variables, file: &Path) -> Result<(), Error> {
    let Some(value) = parent.get_mut(key) else {
        return Ok(());
    };
    let is_compose = true;
    match compose::expand(value, |name| variables.get(name).cloned(), is_compose) {
        Ok(_unset) => Ok(()),
        Err(error) => Err(Error::from(CommandError::Stack {
            path: file.to_owned(),
            source: error.into(),
        })),
    }
}

/// Returns the Compose file in a directory or its nearest parent, with its override file if there is one.
fn default_files(start: &Path) -> Vec<PathBuf> {
    let mut candidates = start
        .ancestors()
        .flat_map(|directory| FILE_NAMES.map(|name| directory.join(name)));
    let Some(main) = candidates.find(|file| file.is_file()) else {
        return Vec::new();
    };
    match default_override(&main) {
        Some(overlay) => vec![main, overlay],
        None => vec![main],
    }
}

/// Returns the file that Compose would merge into `main`, if it has a default name.
pub(super) fn default_override(main: &Path) -> Option<PathBuf> {
    if !FILE_NAMES.iter().any(|name| main.ends_with(name)) {
        return None;
    }
    let overrides = FILE_NAMES.map(|name| main.with_file_name(name.replace('.', ".override.")));
    overrides.into_iter().find(|file| file.is_file())
}

/// Returns the `name` in the files. It replaces variables only in `name`, so that `down` needs none of the others.
fn name_in_files(files: &[PathBuf], variables: &Variables) -> Result<Option<String>, Error> {
    for file in files.iter().rev() {
        let is_pipe = file.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir());
        if is_pipe || file == Path::new("-") {
            return Err(Error::usage(
                "a project that is read from a pipe needs a name",
                "add --project-name",
            ));
        }
        let in_file = |source| {
            Error::from(CommandError::Stack {
                path: file.clone(),
                source,
            })
        };
        let text = input::read_commented_text(file, SPEC_BYTES_MAX)?.text;
        let mut document = compose::parse(&text).map_err(in_file)?;
        expand_key(&mut document, "name", variables, file)?;
        let value = compose::take(&mut document, "name");
        if let Some(name) = compose::texts(&value).pop().filter(|name| !name.is_empty()) {
            return Ok(Some(normalized(&name)));
        }
    }
    Ok(None)
}

/// Returns the name of a project that is given none.
fn default_name(directory: &Path) -> Result<String, Error> {
    // A path that ends in `..` has no name until it is resolved.
    let resolved = if directory.file_name().is_some() {
        directory.into()
    } else {
        directory.canonicalize().map_err(Error::file("open", directory))?
    };
    Ok(directory_name(&resolved))
}

/// Returns the sorted project names of a symlink, of its target and of the directories beside that.
fn names_beside_target(link: &Path) -> Vec<String> {
    // The kernel follows the link before `..`, so this is the target's parent.
    let Ok(siblings) = link.join("..").read_dir() else {
        return Vec::new();
    };
    let mut names: Vec<String> = siblings.flatten().map(|entry| directory_name(&entry.path())).collect();
    names.push(directory_name(link));
    names.sort();
    names.dedup();
    names
}

fn directory_name(directory: &Path) -> String {
    normalized(&directory.file_name().unwrap_or_default().to_string_lossy())
}

/// Returns a name as Compose spells a project's: in lower case, and without the characters that it does not allow.
fn normalized(name: &str) -> String {
    let kept: String = name
        .to_lowercase()
        .chars()
        .filter(|character| character.is_ascii_alphanumeric() || matches!(character, '-' | '_'))
        .collect();
    kept.trim_start_matches(['-', '_']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_choose_the_env_files_unless_a_flag_does() {
        let directory = tempfile::TempDir::new().unwrap();
        let default = directory.path().join(".env");
        std::fs::write(&default, "").unwrap();
        let chosen = |flags: &[PathBuf], list: &str, disable: &str| {
            let variables = Variables::from([
                ("COMPOSE_ENV_FILES".to_owned(), list.to_owned()),
                ("COMPOSE_DISABLE_ENV_FILE".to_owned(), disable.to_owned()),
            ]);
            env_files(flags, directory.path(), &variables).ok()
        };
        assert_eq!(chosen(&[], "", "0"), Some(vec![default]));
        assert_eq!(chosen(&[], "", "1"), Some(Vec::new()));
        assert_eq!(chosen(&[], "", "yes"), None);
        assert_eq!(chosen(&[], "a,b,", "1").unwrap(), ["a", "b"].map(PathBuf::from));
        assert_eq!(chosen(&[PathBuf::from("c")], "a", "1").unwrap(), [PathBuf::from("c")]);
    }
}
