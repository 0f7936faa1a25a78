//! `shoal compose run`: runs a command with the image, mounts and settings that the files give a service now.
//!
//! It first starts the service's dependencies and sends the checkout's edits, as `up` would. The task inherits its
//! settings from a *parent* service. That is the deployed service if it is close enough to the files. Otherwise it is
//! the *template*, a temporary copy of the service without tasks, which this command releases and removes. See
//! [`shoal_plan::one_off`].

use std::hash::{BuildHasher, RandomState};

use clap::Args;
use shoal_api::types::{NetworkResource, OneOffSpec};
use shoal_client::Client;
use shoal_compose::{Dialect, service_name};
use shoal_console::error::Error;
use shoal_plan::one_off::{self, Parent};
use shoal_plan::{Builds, ImageUpdates, Intent, Meaning, SwarmFacts};

use super::access::ProcessFlags;
use super::readiness;
use crate::container::check_terminal;
use crate::flags::pair::environment;
use crate::flags::shell_split::ShellWords;
use crate::managers::managers_are_current;
use crate::service::{run_task, set_command};
use crate::stack::deploy::DeployFlags;
use crate::stack::edits::release_changes;
use crate::stack::images::ImageFlags;
use crate::stack::load::FileFlags;
use crate::stack::project::ProjectFlags;
use crate::stack::select::{self, Names};

#[derive(Args, Debug)]
pub(super) struct RunArgs {
    #[command(flatten)]
    command: CommandFlags,
    #[command(flatten)]
    images: ImageFlags,
    /// Build the images of deployed dependencies too; the service's own is built anyway
    #[arg(long)]
    build: bool,
    /// Refused: the client must stay to clean up after the task
    #[arg(short, long, hide = true)]
    detach: bool,
    /// Do not start the service's dependencies
    #[arg(long)]
    no_deps: bool,
    /// Print no progress; this is the default
    #[arg(short = 'q', long = "quiet", aliases = ["quiet-pull", "quiet-build"])]
    _quiet: bool,
    /// Remove the services that are not in the files
    #[arg(long)]
    remove_orphans: bool,
    /// Remove the task when it ends; this is the default
    #[arg(long = "rm")]
    _remove: bool,
    /// Mount this checkout's paths, although the swarm has data for them in another place
    #[arg(long)]
    use_checkout: bool,
    /// Mount a volume or a path too, or in place of the service's (format: "[SOURCE:]TARGET[:OPTIONS]")
    #[arg(short, long, value_name = "list")]
    volume: Vec<String>,
    /// A service; then the command that replaces its own
    #[arg(required = true, num_args = 1.., trailing_var_arg = true, value_names = ["SERVICE", "COMMAND"])]
    service_and_command: Vec<String>,
}

#[derive(Args, Debug)]
struct CommandFlags {
    #[command(flatten)]
    process: ProcessFlags,
    /// Replace the entrypoint, and drop the service's command
    #[arg(long, value_name = "string")]
    entrypoint: Option<ShellWords>,
}

pub(super) async fn run(args: RunArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    if args.detach {
        return Err(Error::usage(
            "`shoal compose run` does not support --detach",
            "run it in the shell's background, or define a service and start it with `shoal compose up --detach SERVICE`",
        ));
    }
    let (keys, words) = args.service_and_command.split_at(1);
    check_terminal(args.command.process.has_tty(), args.command.process.is_interactive())?;
    // Check the flags before anything is released.
    args.command.apply(words, &mut OneOffSpec::default())?;
    let (name, files) = project.find()?;
    let files = FileFlags {
        services: keys.to_vec(),
        added_mounts: args.volume,
        ..files
    };
    let builds_images = true;
    let mut stack = files.load(&name, Dialect::Project, builds_images)?;
    // This fails if the files have no such service, so `add_template` below finds it.
    select::named(&stack, keys)?;
    project.check_link_target(client, &stack).await?;
    let service = service_name(&stack.name, &keys[0]);
    let random_suffix = format!("{:08x}", RandomState::new().hash_one(0) as u32);
    let template = one_off::add_template(&mut stack, &service, &random_suffix).unwrap_or_default();
    let mut selected = Names::from_iter([template.clone()]);
    if !args.no_deps {
        select::add_dependencies(&stack, &mut selected);
    }
    let intent = Intent {
        meaning: Meaning::Compose,
        selected: Some(selected.clone()),
        one_off: Some(template.clone()),
        builds: if args.build { Builds::All } else { Builds::Usual },
        image_updates: ImageUpdates::None,
        uses_checkout: args.use_checkout,
        ..Intent::default()
    };
    let mut deploy = DeployFlags {
        images: args.images,
        prune: args.remove_orphans,
        intent,
        ..DeployFlags::default()
    };
    // Print no progress, because standard output belongs to the container's command.
    deploy.release.wait.quiet = true;
    let mut prepared = deploy.preparation(client).run(&stack).await?;
    // If the preparation has gathered no facts about the swarm, the deployed services are enough to choose the parent.
    let deployed = SwarmFacts {
        services: prepared.known.services.clone(),
        ..SwarmFacts::default()
    };
    let swarm = prepared.swarm.as_ref().unwrap_or(&deployed);
    let networks: Vec<NetworkResource> = client.get("/networks", "list the networks").fetch().await?;
    let Parent {
        service: parent,
        differences: mut spec,
    } = one_off::choose_parent(&mut prepared.request, &template, &service, swarm, &networks);
    args.command.apply(words, &mut spec)?;
    let uses_template = parent == template;
    let has_own_entrypoint = !spec.command.is_empty();
    let needs_current_managers = uses_template || has_own_entrypoint;
    if needs_current_managers && !managers_are_current(client).await? {
        return Err(Error::usage(
            "the managers are too old to run a service that is not deployed as the files say, or another entrypoint",
            "upgrade them, or run `shoal compose up --detach` and omit --entrypoint",
        ));
    }
    let start = async {
        release_changes(client, &stack, deploy, prepared).await?;
        readiness::await_conditions(client, &stack, &selected).await?;
        run_task(client, &parent, &spec).await
    };
    let outcome = start.await;
    if uses_template {
        // The template has no tasks of its own, so it does no harm if this fails.
        let removal = client.delete(format!("/services/{template}"), "remove the service");
        let _ignored = removal.done().await;
    }
    outcome
}

impl CommandFlags {
    /// Enters the flags in the task's spec. `words` are the arguments after the service's name.
    fn apply(&self, words: &[String], spec: &mut OneOffSpec) -> Result<(), Error> {
        set_command(spec, self.entrypoint.as_ref(), words)?;
        // The variables of `--env` come last, so they override the service's.
        let variables = [spec.env.clone(), self.process.env.clone()].concat();
        let no_files: &[&str] = &[];
        spec.env = environment(no_files, &variables)?;
        if let Some(user) = &self.process.user {
            spec.user.clone_from(user);
        }
        if let Some(directory) = &self.process.workdir {
            spec.dir.clone_from(directory);
        }
        spec.tty = self.process.has_tty();
        spec.open_stdin = self.process.is_interactive();
        Ok(())
    }
}
