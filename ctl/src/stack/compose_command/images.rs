//! `shoal compose build`, `pull` and `push`. They work with the manager's images, and change no service.

use std::collections::BTreeSet;

use clap::Args;
use shoal_client::Client;
use shoal_client::images::{pull_image, with_tag};
use shoal_compose::Stack;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::screen::Screen;
use shoal_console::streams::note;
use shoal_plan::Names;

use super::options::Progress;
use crate::flags::pair::variable;
use crate::image::push_image;
use crate::stack::images::image;
use crate::stack::project::ProjectFlags;
use crate::stack::{builds, kept_images, select};

#[derive(Args, Debug)]
pub(super) struct BuildArgs {
    /// Set build-time variables; `up` and `run` then keep the image, unless they get --build
    #[arg(long, value_name = "list", value_parser = variable)]
    build_arg: Vec<String>,
    /// Do not use the cache
    #[arg(long)]
    no_cache: bool,
    /// Build in parallel; this is the default
    #[arg(long = "parallel", hide = true)]
    _parallel: bool,
    /// Leave no containers of steps behind; this is the default
    #[arg(long = "force-rm", hide = true)]
    _force_rm: bool,
    /// How to show progress: "auto" or "tty" in place on a terminal, "plain" line by line, or "quiet"
    #[arg(long, value_name = "string")]
    progress: Option<Progress>,
    /// Always try to pull newer base images
    #[arg(long)]
    pull: bool,
    /// Push the images that the files name
    #[arg(long)]
    push: bool,
    /// Suppress the build output
    #[arg(short, long)]
    quiet: bool,
    /// An SSH agent's socket or keys for the builds (format: "default|ID[=SOCKET|KEY[,KEY]]")
    #[arg(long, value_name = "list")]
    ssh: Vec<String>,
    /// Also build the services' dependencies
    #[arg(long)]
    with_dependencies: bool,
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct PullArgs {
    /// Skip the images that the project builds
    #[arg(long)]
    ignore_buildable: bool,
    /// Report failed pulls, but succeed
    #[arg(long)]
    ignore_pull_failures: bool,
    /// Also pull the images of the services' dependencies
    #[arg(long)]
    include_deps: bool,
    /// Pull "always", the default, or only the images that are "missing" on the manager
    #[arg(long, value_name = "string", value_parser = ["always", "missing"])]
    policy: Option<String>,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct PushArgs {
    /// Report failed pushes, but succeed
    #[arg(long)]
    ignore_push_failures: bool,
    /// Also push the images of the services' dependencies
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
    if let Some(progress) = args.progress {
        progress.apply()?;
    }
    let (stack, names) = load_selection(project, &args.services, args.with_dependencies)?;
    let mut part = select::part(&stack, &names);
    for service in &mut part.services {
        let Some(build) = &mut service.build else { continue };
        if !args.build_arg.is_empty() {
            // The label makes `up` and `run` keep this image, instead of building it again without the arguments.
            build.labels.push(kept_images::arguments_label(&service.spec));
        }
        build.args.extend_from_slice(&args.build_arg);
        build.ssh.extend_from_slice(&args.ssh);
        build.no_cache |= args.no_cache;
        build.pull |= args.pull;
    }
    let is_dry_run = false;
    let built = builds::build(client, &part, is_dry_run, args.quiet).await?;
    if built.is_empty() {
        note("No service has a build key.");
    }
    if args.push {
        Error::all(push_images(client, &stack, &names, args.quiet).await)?;
    }
    Ok(EXIT_SUCCESS)
}

/// Loads the project. Also returns the full names of the services with these `keys`, or of all if there are none.
fn load_selection(project: &ProjectFlags, keys: &[String], with_dependencies: bool) -> Result<(Stack, Names), Error> {
    let reads_builds = true;
    let stack = project.load(keys, reads_builds)?;
    let mut names = select::named(&stack, keys)?;
    if with_dependencies {
        select::add_dependencies(&stack, &mut names);
    }
    Ok((stack, names))
}

pub(super) async fn pull(args: PullArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let (stack, names) = load_selection(project, &args.services, args.include_deps)?;
    let buildable = stack.services.iter().filter(|service| service.build.is_some());
    let built: BTreeSet<String> = buildable.map(|service| with_tag(image(&service.spec))).collect();
    // A built image with the default name, `PROJECT-SERVICE`, is in no registry, so it is never pulled.
    let mut local_only = BTreeSet::new();
    for service in &stack.services {
        if kept_images::has_default_name(&stack, service) {
            local_only.insert(with_tag(image(&service.spec)));
        }
    }
    let mut failures = Vec::new();
    for name in &used_images(&stack, &names) {
        let is_buildable = built.contains(name);
        if is_buildable && (args.ignore_buildable || local_only.contains(name)) {
            note(&format!("Skipping {name}, which the project builds"));
        } else if args.policy.as_deref() == Some("missing") && is_present(client, name).await? {
            Screen::on_stderr(args.quiet).print_line(&format!("Skipping {name}, which the manager has"))?;
        } else if let Err(error) = pull_image(client, name, None, Screen::on_stderr(args.quiet)).await {
            let is_refused = is_refusal(&error);
            if is_refused && is_buildable {
                note(&format!("WARNING: {name} was not pulled, and must be built: {error}"));
            } else if is_refused && args.ignore_pull_failures {
                note(error.report().trim_end());
            } else {
                failures.push(error);
            }
        }
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

/// Returns the images of the named services, and of their `pre_start` steps.
fn used_images(stack: &Stack, names: &Names) -> BTreeSet<String> {
    let mut images = BTreeSet::new();
    for service in &stack.services {
        if !names.contains(&service.spec.name) {
            continue;
        }
        images.insert(with_tag(image(&service.spec)));
        for step in service.pre_start.iter().filter(|step| !step.image.is_empty()) {
            images.insert(with_tag(&step.image));
        }
    }
    images
}

/// Returns whether the daemon or the registry has refused a transfer, as opposed to a lost connection.
fn is_refusal(error: &Error) -> bool {
    matches!(error, Error::Api { .. } | Error::Stream { .. })
}

async fn is_present(client: &Client, name: &str) -> Result<bool, Error> {
    let call = client.get(format!("/images/{name}/json"), "inspect the image");
    match call.done().await {
        Err(Error::Api { status: 404, .. }) => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

pub(super) async fn push(args: PushArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let (stack, names) = load_selection(project, &args.services, args.include_deps)?;
    let mut failures = Vec::new();
    for error in push_images(client, &stack, &names, args.quiet).await {
        if args.ignore_push_failures && is_refusal(&error) {
            note(error.report().trim_end());
        } else {
            failures.push(error);
        }
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

/// Pushes the images of the services that have both a `build` key and an `image` key, and returns the failures.
async fn push_images(client: &Client, stack: &Stack, names: &Names, quiet: bool) -> Vec<Error> {
    let mut wanted = BTreeSet::new();
    for service in &stack.services {
        if !names.contains(&service.spec.name) {
            continue;
        }
        let key = select::key(&stack.name, &service.spec.name);
        let name = image(&service.spec);
        if let Some(build) = &service.build
            && !kept_images::has_default_name(stack, service)
        {
            wanted.insert(with_tag(name));
            wanted.extend(build.tags.iter().map(|tag| with_tag(tag)));
        } else if !quiet {
            note(&format!(
                "Skipping service {key}, which lacks a build key or an image key"
            ));
        }
    }
    let mut failures = Vec::new();
    let all_tags = false;
    for name in &wanted {
        if let Err(error) = push_image(client, name, all_tags, quiet).await {
            failures.push(error);
        }
    }
    failures
}
