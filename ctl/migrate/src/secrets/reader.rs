//! Reads the values of Docker's secrets through a temporary service, and stores them in Shoal.
//!
//! The service mounts them all and only sleeps. Its image is empty, and it runs the host's own `sleep`, so no registry
//! is needed. Root reads its files through /proc, from memory to the SSH connection, so a value reaches no disk, log or
//! command line.

use std::cell::Cell;
use std::io::ErrorKind;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use shoal_api::types::{
    ImageInspect, Node, NodeAvailability, NodeRole, Secret, ServiceCreateResponse, Task, TaskState,
};
use shoal_client::Client;
use shoal_client::ssh::DOCKER;
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_hosts::runner::wait_until;
use shoal_hosts::{SurveyedHost, script};

use super::create;
use crate::fleet::Fleet;
use crate::inventory::{Inventory, SECRET_READER};
use crate::requests::filter;

const GUARD_READER: &str = include_str!("../../scripts/guard-reader.sh");
const LIST_SYSTEM_DIRECTORIES: &str = include_str!("../../scripts/list-system-directories.sh");
const READ_SECRETS: &str = include_str!("../../scripts/read-secrets.sh");

/// A tar archive without files is two blocks of zeros.
const EMPTY_TAR_BYTES: usize = 1024;

/// Copies these secrets, of which there is at least one. The service is removed afterwards, even if the client is
/// killed.
pub(super) async fn copy(fleet: &Fleet, inventory: &Inventory, secrets: &[&Secret]) -> Result<(), Error> {
    let node = choose_node(inventory)?;
    let host = fleet.host(&node.description.hostname)?;
    note(&format!(
        "{}: reading the secrets with the temporary service {SECRET_READER}",
        host.name()
    ));

    // The guard is a script on the manager that removes the service when its input ends: at `finish` below, or when the
    // client is killed. It prints a line once the service may be created.
    let manager = &fleet.first_host().connection;
    let failed = manager.failure("remove the temporary service");
    let inputs = [("DOCKER_CLIENT", DOCKER), ("SERVICE", SECRET_READER)];
    let mut guard = manager
        .start(&script::render(GUARD_READER, &inputs))
        .await
        .map_err(failed)?;
    let _ready = guard.read_line().await.map_err(failed)?;
    let outcome = read_and_store(fleet, host, node, secrets).await;
    guard.finish().await.map_err(failed)?;

    // Removing the image fails if the service's container is still there. The failure is ignored, because an empty
    // image does no harm.
    let removal = host
        .docker()?
        .delete(format!("/images/{SECRET_READER}"), "remove the image");
    let _ignored = removal.query("force", "1").done().await;
    outcome
}

/// Returns an active node. A manager is preferred, because it has the values anyway, but managers are often drained.
fn choose_node(inventory: &Inventory) -> Result<&Node, Error> {
    let active = inventory
        .nodes
        .iter()
        .filter(|node| node.spec.availability == NodeAvailability::Active);
    let best = active.max_by_key(|node| node.spec.role == NodeRole::Manager);
    best.ok_or_else(|| Error::Task {
        message: "no node of Docker's swarm is active, so none can read the secrets".to_owned(),
        hint: "make one active with `docker node update`, or use --secret NAME=FILE".to_owned(),
    })
}

async fn read_and_store(fleet: &Fleet, host: &SurveyedHost, node: &Node, secrets: &[&Secret]) -> Result<(), Error> {
    let pid = start_service(fleet.docker()?, host, node, secrets).await?.to_string();
    // The secrets are mounted as files named 0, 1 and so on. The script prints each in base64 on a line of its own.
    let last_file = (secrets.len() - 1).to_string();
    let read = script::render(READ_SECRETS, &[("READER_PID", &pid), ("LAST_FILE", &last_file)]);
    let failed = host.connection.failure("read the secrets");
    let mut session = host.connection.start(&read).await.map_err(failed)?;
    for secret in secrets {
        let line = session.read_line().await.map_err(failed)?;
        // The decoder's own error would quote a byte of the secret.
        let Ok(data) = STANDARD.decode(line.trim_end()) else {
            return Err(failed(ErrorKind::InvalidData.into()));
        };
        create(fleet.shoal()?, secret, data).await?;
    }
    Ok(())
}

/// Starts the service on the node. Returns the process ID of its task there.
async fn start_service(manager: &Client, host: &SurveyedHost, node: &Node, secrets: &[&Secret]) -> Result<i64, Error> {
    let image = import_empty_image(host.docker()?).await?;
    let list = script::render(LIST_SYSTEM_DIRECTORIES, &[]);
    let directories = host.connection.run("list directories", &list).await?;
    let spec = service_spec(&image, &directories, node, secrets);
    let call = manager.post("/services/create", "create the temporary service");
    let created: ServiceCreateResponse = call.json(&spec).fetch().await?;
    await_task(manager, &created.id).await
}

async fn import_empty_image(docker: &Client) -> Result<ImageInspect, Error> {
    const ACTION: &str = "import an empty image";
    let archive = Full::new(vec![0; EMPTY_TAR_BYTES].into())
        .map_err(|never| match never {})
        .boxed();
    let import = docker
        .post("/images/create", ACTION)
        .query("fromSrc", "-")
        .query("repo", SECRET_READER);
    import.stream(archive).done().await?;
    docker
        .get(format!("/images/{SECRET_READER}/json"), ACTION)
        .fetch()
        .await
}

/// Returns a service that has the secrets as the files 0, 1 and so on. `directories` has a host path on each line.
fn service_spec(image: &ImageInspect, directories: &str, node: &Node, secrets: &[&Secret]) -> Value {
    let mut mounts = Vec::new();
    for path in directories.lines() {
        mounts.push(json!({"Type": "bind", "Source": path, "Target": path, "ReadOnly": true}));
    }
    let mut references = Vec::new();
    for (index, secret) in secrets.iter().enumerate() {
        let file = json!({"Name": index.to_string(), "UID": "0", "GID": "0", "Mode": 0o400});
        references.push(json!({"SecretID": secret.id, "SecretName": secret.spec.name, "File": file}));
    }
    json!({
        "Name": SECRET_READER,
        "TaskTemplate": {
            "ContainerSpec": {
                // Docker asks no registry for an image that is named by its ID.
                "Image": image.id,
                "Command": ["/bin/sleep", "600"],
                "StopSignal": "SIGKILL",
                "Mounts": mounts,
                "Secrets": references,
            },
            "LogDriver": {"Name": "none"},
            "RestartPolicy": {"Condition": "none"},
            "Placement": {"Constraints": [format!("node.id=={}", node.id)]},
        },
    })
}

/// Waits until the service's task runs, and returns its process ID.
async fn await_task(manager: &Client, service_id: &str) -> Result<i64, Error> {
    let of_service = filter("service", [service_id]);
    // `wait_until` returns no value, so the check leaves the task's process ID here.
    let pid = Cell::new(0);
    let is_running = async || {
        let tasks: Vec<Task> = manager
            .get("/tasks", "list Docker's tasks")
            .filters(&of_service)
            .fetch()
            .await?;
        let Some(Task { status, .. }) = tasks.into_iter().next() else {
            return Ok(false);
        };
        if status.state > TaskState::Running {
            let message = format!("the service that reads the secrets did not start: {}", status.err);
            return Err(Error::Task {
                message,
                hint: "name their files with --secret NAME=FILE".to_owned(),
            });
        }
        pid.set(status.container_status.map_or(0, |container| container.pid));
        Ok(status.state == TaskState::Running)
    };
    wait_until("Docker runs the service that reads the secrets", is_running).await?;
    Ok(pid.get())
}
