//! `shoal compose config`: prints the files as `up` reads them.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use serde_json::Value;
use shoal_compose as compose;
use shoal_compose::Dialect;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::print;

use crate::failure::CommandError;
use crate::stack::files::{Reader, base};
use crate::stack::images::image;
use crate::stack::project::ProjectFlags;
use crate::stack::select;

/// Each of these flags selects what is printed.
const RESULTS: [&str; 8] = [
    "environment",
    "format",
    "images",
    "networks",
    "profiles",
    "quiet",
    "services",
    "volumes",
];

#[derive(Args, Debug)]
#[command(group(clap::ArgGroup::new("result").args(RESULTS)))]
pub(super) struct ConfigArgs {
    /// Print the variables that the files can use, one per line
    #[arg(long)]
    environment: bool,
    /// Format output ("yaml", "json")
    #[arg(long, value_name = "string", value_parser = ["yaml", "json"])]
    format: Option<String>,
    /// Print the image names, one per line
    #[arg(long)]
    images: bool,
    /// Print the network names, one per line
    #[arg(long)]
    networks: bool,
    /// Keep the env_file keys; this is the default
    #[arg(long = "no-env-resolution")]
    _no_env_resolution: bool,
    /// Only merge the files: replace no variables, resolve no paths, `include` or `extends`, and keep all profiles
    #[arg(long, conflicts_with_all = ["images", "names", "quiet"])]
    no_interpolate: bool,
    /// Add no defaults; this is the default
    #[arg(long = "no-normalize")]
    _no_normalize: bool,
    /// Leave relative paths as they are
    #[arg(long)]
    no_path_resolution: bool,
    /// Write to this file instead of STDOUT
    #[arg(short, long, value_name = "string", conflicts_with = "quiet")]
    pub(super) output: Option<PathBuf>,
    /// Print the profile names, one per line
    #[arg(long)]
    profiles: bool,
    /// Only validate the files
    #[arg(short, long)]
    quiet: bool,
    /// Print the service names, one per line
    #[arg(long)]
    services: bool,
    /// Print the volume names, one per line
    #[arg(long)]
    volumes: bool,
    /// Only these services and their dependencies
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
}

impl ConfigArgs {
    /// Returns the top-level section whose keys a flag asks for.
    fn listed_section(&self) -> Option<&'static str> {
        if self.services {
            Some("services")
        } else if self.volumes {
            Some("volumes")
        } else if self.networks {
            Some("networks")
        } else {
            None
        }
    }
}

pub(super) fn config(args: &ConfigArgs, project: &ProjectFlags) -> Result<u8, Error> {
    let text = if args.environment {
        let variables = project.variables()?;
        lines(variables.iter().map(|(name, value)| format!("{name}={value}")))
    } else if args.profiles {
        profiles(project)?
    } else if args.no_interpolate {
        let (name, files) = project.find()?;
        let document = Reader::new(Dialect::Project).merged(&files.compose_file, &files.directory()?, None)?;
        render(args, name, document)?
    } else {
        resolved(args, project)?
    };
    match &args.output {
        Some(path) => std::fs::write(path, text).map_err(Error::file("write", path))?,
        None if args.quiet => {}
        None => print(&text)?,
    }
    Ok(EXIT_SUCCESS)
}

/// Returns the names of all profiles, one per line.
fn profiles(project: &ProjectFlags) -> Result<String, Error> {
    // `outline` accepts a project without files, so `find` is called for its error.
    project.find()?;
    let mut document = project
        .outline(&[], &["profiles"])?
        .map(|outline| outline.document)
        .unwrap_or_default();
    let names: BTreeSet<String> = compose::services(&mut document)
        .flat_map(|(_, service)| compose::texts(&service["profiles"]))
        .collect();
    Ok(lines(names.into_iter()))
}

/// Returns the selected services as `up` reads them, with their variables replaced.
fn resolved(args: &ConfigArgs, project: &ProjectFlags) -> Result<String, Error> {
    let (name, mut files) = project.find()?;
    files.services.clone_from(&args.names);
    let reads_builds = true;
    let (mut document, stack) = files.read(&name, Dialect::Project, reads_builds)?;
    let mut names = select::named(&stack, &args.names)?;
    select::add_dependencies(&stack, &mut names);
    if args.images {
        let services = stack
            .services
            .iter()
            .filter(|service| names.contains(&service.spec.name));
        return Ok(lines(services.map(|service| image(&service.spec).to_owned())));
    }
    if let Some(services) = document["services"].as_object_mut() {
        services.retain(|key, _| names.contains(&compose::service_name(&name, key)));
    }
    if !args.no_path_resolution {
        compose::make_absolute(&mut document, base(&stack.directory));
    }
    // The output is itself a Compose file. Each `$` is escaped, so that reading it does not replace variables a second
    // time.
    Ok(render(args, name, document)?.replace('$', "$$"))
}

/// Returns the document as YAML or JSON, or only the keys of the section that a flag asks for.
fn render(args: &ConfigArgs, name: String, mut document: Value) -> Result<String, Error> {
    if let Some(section) = args.listed_section() {
        let entries = document[section].as_object().into_iter().flatten();
        return Ok(lines(entries.map(|(key, _)| key.clone())));
    }
    if let Some(sections) = document.as_object_mut() {
        sections.shift_insert(0, "name".to_owned(), Value::String(name));
    }
    if args.format.as_deref() == Some("json") {
        return Ok(format!("{document:#}\n"));
    }
    serde_saphyr::to_string(&document).map_err(|source| {
        Error::from(CommandError::Yaml {
            source: Box::new(source),
        })
    })
}

fn lines(items: impl Iterator<Item = String>) -> String {
    items.map(|item| item + "\n").collect()
}
