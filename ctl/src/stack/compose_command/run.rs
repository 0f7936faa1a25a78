//! `shoal compose run`: runs a command with the image, command and variables that the files give a service now, and the
//! mounts, networks and secrets of its last release.
//!
//! It starts the dependencies that are stopped or missing, and updates none. A service that is not deployed is released
//! without tasks, and removed afterwards.

use clap::Args;
use shoal_api::types::{ContainerSpec, OneOffSpec};
use shoal_compose::Stack;
use shoal_syntax::label::STOPPED;

use super::access::ProcessFlags;
use super::lifecycle::start_services;
use crate::container::check_terminal;
use crate::error::Error;
use crate::flags::pair::environment;
use crate::flags::shell_split::ShellWords;
use crate::output::console::note;
use crate::service::{fetch, is_stopped, run_task};
use crate::stack::deploy::DeployFlags;
use crate::stack::images::{self, ImageFlags};
use crate::stack::managers::managers_are_current;
use crate::stack::members::StackObjects;
use crate::stack::project::ProjectFlags;
use crate::stack::request;
use crate::stack::select::{self, Names};
use crate::transport::Client;

#[derive(Args, Debug)]
pub(super) struct RunArgs {
    #[command(flatten)]
    process: ProcessFlags,
    #[command(flatten)]
    images: ImageFlags,
    /// Build the image first; this is the default
    #[arg(long = "build")]
    _build: bool,
    /// Replace the entrypoint, and drop the service's command
    #[arg(long, value_name = "string")]
    entrypoint: Option<ShellWords>,
    /// Do not start the service's dependencies
    #[arg(long)]
    no_deps: bool,
    /// Remove the task when it ends; this is the default
    #[arg(long = "rm")]
    _remove: bool,
    /// A service; then the command that replaces its own
    #[arg(required = true, num_args = 1.., trailing_var_arg = true, value_names = ["SERVICE", "COMMAND"])]
    service_and_command: Vec<String>,
}

pub(super) async fn run(args: RunArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    check_terminal(args.process.has_tty(), args.process.is_interactive())?;
    let keys = &args.service_and_command[..1];
    let mut stack = project.load(keys, true)?;
    stack.has_compose_defaults = true;
    let mut names = select::named(&stack, keys)?;
    let name = shoal_compose::service_name(&stack.name, &keys[0]);
    let known = StackObjects::fetch(client, &stack.name).await?;
    let deployed = known.service(&name).and_then(|service| service.spec.task_template.container_spec.as_ref());
    let mut spec = OneOffSpec::default();
    if let Some(deployed) = deployed {
        spec = differences(deployed, current(client, &select::part(&stack, &names), &known, &args.images).await?);
    }
    args.apply(&mut spec)?;
    if (deployed.is_none() || !spec.command.is_empty()) && !managers_are_current(client).await? {
        return Err(Error::usage(
            "the managers are too old to run a service that is not deployed, or another entrypoint",
            "upgrade them, or run `shoal compose up --detach` and omit --entrypoint",
        ));
    }
    if !args.no_deps {
        select::add_dependencies(&stack, &mut names);
    }
    let mut stopped = known.services.clone();
    stopped
        .retain(|service| service.spec.name != name && names.contains(&service.spec.name) && is_stopped(&service.spec));
    start_services(client, &stack.name, &stopped.into_iter().map(|service| service.spec.name).collect()).await?;
    names.retain(|name| known.service(name).is_none());
    let outcome = match release(client, stack, &name, names, args.images).await {
        Ok(()) => run_task(client, &name, &spec).await,
        Err(error) => Err(error),
    };
    // Someone may have released it meanwhile.
    if deployed.is_none() && fetch(client, &name).await.is_ok_and(|service| is_stopped(&service.spec)) {
        // If it stays, it has no tasks.
        drop(client.delete(format!("/services/{name}"), "remove the service").done().await);
    }
    outcome
}

impl RunArgs {
    fn apply(&self, spec: &mut OneOffSpec) -> Result<(), Error> {
        let words = self.service_and_command[1..].to_vec();
        match &self.entrypoint {
            Some(ShellWords(entrypoint)) => {
                spec.command = [entrypoint.clone(), words].concat();
                spec.args.clear();
                if spec.command.is_empty() {
                    return Err(Error::usage("an empty --entrypoint needs a command", "add one after the service"));
                }
            }
            None if !words.is_empty() => spec.args = words,
            None => {}
        }
        spec.env = environment(&[] as &[&str], &[spec.env.clone(), self.process.env.clone()].concat())?;
        spec.user = self.process.user.clone().unwrap_or(spec.user.clone());
        spec.dir = self.process.workdir.clone().unwrap_or(spec.dir.clone());
        spec.tty = self.process.has_tty();
        spec.open_stdin = self.process.is_interactive();
        Ok(())
    }
}

/// Returns the container that `up` would give the only active service of `part`.
async fn current(
    client: &Client,
    part: &Stack,
    known: &StackObjects,
    flags: &ImageFlags,
) -> Result<ContainerSpec, Error> {
    let mut request = request::prepare(client, part, known).await?;
    request.services.retain(|service| !request.keep.contains(&service.spec.name));
    let mut built = images::build(client, part, false, true).await?;
    flags.pin_present(client, part, known, &mut built).await?;
    flags.pin(client, &mut request, known, built, false).await?;
    Ok(request.services.pop().and_then(|service| service.spec.task_template.container_spec).unwrap_or_default())
}

fn differences(deployed: &ContainerSpec, current: ContainerSpec) -> OneOffSpec {
    let ContainerSpec { image, command, args, user, dir, mut env, .. } = current;
    env.retain(|entry| !deployed.env.contains(entry));
    let mut spec = OneOffSpec { image, command, args, user, dir, env, ..OneOffSpec::default() };
    // Another image also drops the service's entrypoint.
    if spec.image == deployed.image && spec.command == deployed.command {
        spec.image.clear();
        spec.command.clear();
    }
    spec
}

/// Releases the missing services, of which `name` gets no tasks. It prints nothing on standard output.
async fn release(
    client: &Client,
    mut stack: Stack,
    name: &str,
    missing: Names,
    images: ImageFlags,
) -> Result<(), Error> {
    if missing.is_empty() {
        return Ok(());
    }
    for service in stack.services.iter_mut().filter(|service| missing.contains(&service.spec.name)) {
        if service.spec.name == name {
            service.spec.labels.insert(STOPPED.to_owned(), "true".to_owned());
            service.pre_start.clear();
        } else {
            note(&format!("Starting service {}", service.spec.name));
        }
    }
    let mut deploy = DeployFlags { images, ..DeployFlags::default() };
    deploy.intent.selected = Some(missing);
    deploy.release.wait.quiet = true;
    deploy.release.until_ready = true;
    deploy.release.keeps_failed = managers_are_current(client).await?;
    deploy.run(client, &stack, true).await.map(drop)
}
