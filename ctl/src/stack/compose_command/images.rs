//! `shoal compose build` and `pull`. Both put images on the manager, and change no service.

use clap::Args;
use shoal_collections::SortedSet;

use crate::error::{EXIT_SUCCESS, Error};
use crate::flags::pair::variable;
use crate::image::pull_image;
use crate::output::console::note;
use crate::output::screen::Screen;
use crate::service::with_tag;
use crate::stack::images::{self, image};
use crate::stack::project::ProjectFlags;
use crate::stack::select;
use crate::transport::Client;

#[derive(Args, Debug)]
pub(super) struct BuildArgs {
    /// Set build-time variables; `up` builds again without them
    #[arg(long, value_name = "list", value_parser = variable)]
    build_arg: Vec<String>,
    /// Do not use the cache
    #[arg(long)]
    no_cache: bool,
    /// Always try to pull newer base images
    #[arg(long)]
    pull: bool,
    /// Suppress the build output
    #[arg(short, long)]
    quiet: bool,
    /// Also build the services' dependencies
    #[arg(long)]
    with_dependencies: bool,
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct PullArgs {
    /// Skip the images that the project builds; this is the default
    #[arg(long = "ignore-buildable")]
    _ignore_buildable: bool,
    /// Report failed pulls, but succeed
    #[arg(long)]
    ignore_pull_failures: bool,
    /// Also pull the images of the services' dependencies
    #[arg(long)]
    include_deps: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

pub(super) async fn build(args: BuildArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let stack = project.load(&args.services, true)?;
    let mut names = select::named(&stack, &args.services)?;
    if args.with_dependencies {
        select::add_dependencies(&stack, &mut names);
    }
    let mut part = select::part(&stack, &names);
    for build in part.services.iter_mut().filter_map(|service| service.build.as_mut()) {
        build.args.extend_from_slice(&args.build_arg);
        build.no_cache |= args.no_cache;
        build.pull |= args.pull;
    }
    if images::build(client, &part, false, args.quiet).await?.is_empty() {
        note("No service has a build key.");
    }
    Ok(EXIT_SUCCESS)
}

pub(super) async fn pull(args: PullArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let stack = project.load(&args.services, true)?;
    let mut names = select::named(&stack, &args.services)?;
    if args.include_deps {
        select::add_dependencies(&stack, &mut names);
    }
    let buildable = stack.services.iter().filter(|service| service.build.is_some());
    let built: SortedSet<String> = buildable.map(|service| with_tag(image(&service.spec))).collect();
    let mut wanted = SortedSet::new();
    for service in stack.services.iter().filter(|service| names.contains(&service.spec.name)) {
        wanted.insert(with_tag(image(&service.spec)));
        wanted.extend(service.pre_start.iter().filter(|step| !step.image.is_empty()).map(|step| with_tag(&step.image)));
    }
    let mut failures = Vec::new();
    for name in &wanted {
        if built.contains(name) {
            note(&format!("Skipping {name}, which the project builds"));
        } else if let Err(error) = pull_image(client, name, None, Screen::on_stderr(args.quiet)).await {
            if args.ignore_pull_failures && matches!(error, Error::Api { .. } | Error::Stream { .. }) {
                note(error.report().trim_end());
            } else {
                failures.push(error);
            }
        }
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}
