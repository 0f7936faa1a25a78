//! `shoal compose config`: prints the files as `up` reads them.

use clap::Args;
use serde_json::Value;
use shoal_compose::{self as compose, Dialect};

use crate::error::{EXIT_SUCCESS, Error};
use crate::output::console::{print, print_line};
use crate::stack::files::base;
use crate::stack::images::image;
use crate::stack::project::ProjectFlags;
use crate::stack::select;

#[derive(Args, Debug)]
#[command(group(clap::ArgGroup::new("output").args(["format", "images", "networks", "quiet", "services", "volumes"])))]
pub(super) struct ConfigArgs {
    /// Format output ("yaml", "json")
    #[arg(long, value_name = "string", value_parser = ["yaml", "json"])]
    format: Option<String>,
    /// Print the image names, one per line
    #[arg(long)]
    images: bool,
    /// Print the network names, one per line
    #[arg(long)]
    networks: bool,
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

pub(super) fn config(args: &ConfigArgs, project: &ProjectFlags) -> Result<u8, Error> {
    let (name, mut files) = project.find()?;
    files.services.clone_from(&args.names);
    let (mut document, stack) = files.read(&name, Dialect::Project, true)?;
    let mut names = select::named(&stack, &args.names)?;
    select::add_dependencies(&stack, &mut names);
    if let Some(services) = document["services"].as_object_mut() {
        services.retain(|key, _| names.contains(&compose::service_name(&name, key)));
    }
    let sections = [(args.services, "services"), (args.volumes, "volumes"), (args.networks, "networks")];
    if let Some((_, section)) = sections.into_iter().find(|(is_wanted, _)| *is_wanted) {
        document[section].as_object().into_iter().flat_map(|it| it.keys()).try_for_each(|key| print_line(key))?;
    } else if args.images {
        let mut services = stack.services.iter().filter(|service| names.contains(&service.spec.name));
        services.try_for_each(|service| print_line(image(&service.spec)))?;
    } else if !args.quiet {
        compose::make_absolute(&mut document, base(&stack.directory));
        if let Some(sections) = document.as_object_mut() {
            sections.shift_insert(0, "name".to_owned(), Value::String(name));
        }
        let text = if args.format.as_deref() == Some("json") {
            format!("{document:#}\n")
        } else {
            serde_saphyr::to_string(&document).map_err(|source| Error::Yaml { source: Box::new(source) })?
        };
        // The output is a Compose file, whose variables will be replaced again.
        print(&text.replace('$', "$$"))?;
    }
    Ok(EXIT_SUCCESS)
}
