//! `shoal compose wait`: waits until the containers that run now have exited.

use clap::Args;
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error, Operation};
use shoal_console::follow::Follow;
use shoal_console::screen::Screen;
use shoal_console::streams::print_line;
use shoal_plan::Names;
use shoal_plan::down::{Deletes, Down, Target};

use super::deployed::Deployed;
use crate::stack::containers::{Snapshot, State, container_id, exit_status, has_ended};
use crate::stack::down::Removal;
use crate::stack::project::ProjectFlags;

#[derive(Args, Debug)]
pub(super) struct WaitArgs {
    /// Then remove all services and networks of the stack
    #[arg(long)]
    pub(super) down_project: bool,
    /// The services to wait for
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

pub(super) async fn wait(args: WaitArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let deployed = Deployed::fetch_stack(client, project, &args.services).await?;
    let stack = &deployed.stack;
    let services = deployed.selected_with_one_offs();
    let mut awaited = Snapshot::fetch(client, stack).await?.containers(&services);
    awaited.retain(|container| !matches!(container.state, State::Created | State::Exited));
    if awaited.is_empty() {
        return Err(Error::Task {
            message: format!(
                "no containers for project {stack:?}: none of {} is running",
                args.services.join(", ")
            ),
            hint: "`shoal compose ps --all` shows the exit codes of those that have ended".to_owned(),
        });
    }
    let mut follow = Follow::new(Operation::Project, Screen::Quiet)?;
    let mut code = EXIT_SUCCESS;
    while !awaited.is_empty() {
        follow.pause().await?;
        let snapshot = follow.fetch(|| Snapshot::fetch(client, stack)).await?;
        for container in std::mem::take(&mut awaited) {
            let Some(task) = snapshot.tasks.iter().find(|task| task.id == container.task.id) else {
                return Err(Error::Task {
                    message: format!("container {} was removed, so its exit code is unknown", container.name),
                    hint: format!(
                        "`shoal service logs --since 1h {}` shows its output",
                        container.service.spec.name
                    ),
                });
            };
            if has_ended(task) {
                code = exit_status(task);
                print_line(&format!(
                    "container {:?} exited with status code {code}",
                    container_id(task)
                ))?;
            } else {
                awaited.push(container);
            }
        }
    }
    if args.down_project {
        remove_project(client, stack).await?;
    }
    Ok(code)
}

/// Removes all services of the stack, and keeps its data.
async fn remove_project(client: &Client, stack: &str) -> Result<(), Error> {
    let target = Target::Project {
        named: Names::new(),
        removes_orphans: true,
    };
    let down = Down {
        stack: stack.to_owned(),
        target,
        files: None,
        deletes: Deletes::default(),
    };
    Removal::plan(client, down).await?.apply(client, None).await
}
