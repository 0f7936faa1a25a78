//! Releases a project to a swarm that has no homes.

use std::path::Path;

use shoal_api::types::{MountType, Node, ServiceSpec};

use crate::compose::{Stack, StackService};
use crate::error::Error;
use crate::output::console::note;
use crate::transport::Client;

/// The project's files are only on this machine. Mounting them is refused unless the task may well run here.
pub(super) async fn check_bind_mounts(client: &Client, stack: &Stack) -> Result<(), Error> {
    const ADVICE: &str = "copy code into the image, and use configs for files and a named volume for data";
    if stack.directory.parent().is_none() {
        // Every path is below a project in the root directory.
        return Ok(());
    }
    let mut problems = Vec::new();
    for StackService { spec, .. } in &stack.services {
        let Some(container) = &spec.task_template.container_spec else { continue };
        for mount in &container.mounts {
            if mount.kind == Some(MountType::Bind) && Path::new(&mount.source).starts_with(&stack.directory) {
                problems.push((spec, &mount.source));
            }
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    let nodes: Vec<Node> = client.get("/nodes", "list the nodes").fetch().await?;
    let mut failures = Vec::new();
    for (spec, source) in problems {
        let problem = format!(
            "service {} has a bind mount of {source} from the project directory, which other hosts do not have",
            spec.name
        );
        if is_pinned(spec) || nodes.len() == 1 {
            note(&format!("WARNING: {problem}: {ADVICE}"));
        } else {
            let hint = format!("{ADVICE}; or add a constraint for the nodes that have the path");
            failures.push(Error::usage(problem, hint));
        }
    }
    Error::all(failures)
}

/// Returns whether a constraint limits the service to certain nodes. One on the platform does not count.
fn is_pinned(spec: &ServiceSpec) -> bool {
    let Some(placement) = &spec.task_template.placement else { return false };
    placement.constraints.iter().any(|constraint| !constraint.starts_with("node.platform"))
}
