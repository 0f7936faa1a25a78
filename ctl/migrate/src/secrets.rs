//! Reads the values of Docker's secrets, which its API never returns, and stores them in Shoal.
//!
//! A temporary service mounts them all and only sleeps. Root reads its files through /proc, from memory to the SSH
//! connection, so a value reaches no disk, log or command line.

use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use shoal_api::types::{Base64Bytes, ImageInspect, NodeAvailability, NodeRole, Secret, SecretSpec, Task, TaskState};
use shoal_client::limits::SECRET_OR_CONFIG_BYTES_MAX;
use shoal_client::ssh::DOCKER;
use shoal_client::{Client, Filters};
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_hosts::runner::wait_until;
use shoal_hosts::{Findings, SurveyedHost};

use crate::fleet::Fleet;
use crate::inventory::{Inventory, READER};

/// Removes the service now, and again when its input ends, as it does if this command is killed.
const GUARD: &str = r#"
remove() { $docker service rm "$name" >/dev/null 2>&1 || true; }
remove
trap remove EXIT
trap exit HUP INT PIPE TERM
echo ready
cat >/dev/null
"#;

/// The arguments of `--secret`: a secret's name, and the file that has its value.
pub(crate) type Files = [(String, PathBuf)];

/// Returns Docker's secrets that Shoal's swarm lacks. `shoal` is `None` before there is one.
pub(crate) async fn missing<'a>(shoal: Option<&Client>, inventory: &'a Inventory) -> Result<Vec<&'a Secret>, Error> {
    let mut missing: Vec<&Secret> = inventory.secrets.iter().collect();
    if let Some(shoal) = shoal {
        let copied: Vec<Secret> = shoal.get("/secrets", "list the secrets").fetch().await?;
        missing.retain(|secret| copied.iter().all(|copy| copy.spec.name != secret.spec.name));
    }
    Ok(missing)
}

/// Returns whether the secret's value must be read from Docker. That of a secret with a driver is elsewhere.
pub(crate) fn needs_reading(secret: &Secret, files: &Files) -> bool {
    secret.spec.driver.is_none() && files.iter().all(|(name, _)| *name != secret.spec.name)
}

pub(crate) fn check(inventory: &Inventory, missing: &[&Secret], files: &Files, findings: &mut Findings) {
    for secret in missing
        .iter()
        .filter(|secret| secret.spec.templating.is_some() && needs_reading(secret, files))
    {
        let subject = format!("secret {}", secret.spec.name);
        findings.refuse(
            &subject,
            "Docker reveals only the expanded text",
            "name the template with --secret NAME=FILE",
        );
    }
    for (name, path) in files {
        let subject = format!("secret {name}");
        if !inventory
            .secrets
            .iter()
            .any(|secret| secret.spec.name == *name && secret.spec.driver.is_none())
        {
            findings.refuse(&subject, "Docker stores no value of that name", "correct --secret");
        } else if let Err(error) = std::fs::metadata(path) {
            findings.refuse(
                &subject,
                format!("cannot read {}: {error}", path.display()),
                "correct --secret",
            );
        }
    }
}

/// Creates the secrets that Shoal lacks. The caller has the user's consent.
pub(crate) async fn copy(fleet: &Fleet, inventory: &Inventory, files: &Files) -> Result<(), Error> {
    let mut unread = Vec::new();
    for secret in missing(Some(fleet.shoal()?), inventory).await? {
        if needs_reading(secret, files) {
            unread.push(secret);
            continue;
        }
        let file = files.iter().find(|(name, _)| *name == secret.spec.name);
        let data = file
            .map(|(_, path)| shoal_console::input::read(path, SECRET_OR_CONFIG_BYTES_MAX))
            .transpose()?;
        create(fleet.shoal()?, secret, data.unwrap_or_default()).await?;
    }
    if unread.is_empty() {
        return Ok(());
    }
    // Managers have the values anyway, but are often drained.
    let active = inventory
        .nodes
        .iter()
        .filter(|node| node.spec.availability == NodeAvailability::Active);
    let node = active
        .max_by_key(|node| node.spec.role == NodeRole::Manager)
        .ok_or_else(|| Error::Task {
            message: "no node of Docker's swarm is active, so none can read the secrets".to_owned(),
            hint: "make one active with `docker node update`, or use --secret NAME=FILE".to_owned(),
        })?;
    let host = fleet.host(&node.description.hostname)?;
    note(&format!(
        "{}: reading the secrets with the temporary service {READER}",
        host.name()
    ));
    let manager = &fleet.hosts[0].connection;
    let failed = manager.failure("remove the temporary service");
    let mut guard = manager
        .start(&format!("docker='{DOCKER}' name={READER}{GUARD}"))
        .await
        .map_err(failed)?;
    guard.read_line().await.map_err(failed)?;
    let outcome = read(fleet, host, &node.id, &unread).await;
    guard.finish().await.map_err(failed)?;
    // The image is empty, and its container may still be there.
    let _kept = host
        .docker()?
        .delete(format!("/images/{READER}"), "remove the image")
        .query("force", "1")
        .done()
        .await;
    outcome
}

async fn create(shoal: &Client, secret: &Secret, data: Vec<u8>) -> Result<(), Error> {
    let spec = SecretSpec {
        data: Base64Bytes(data),
        ..secret.spec.clone()
    };
    shoal
        .post("/secrets/create", "create the secret")
        .json(&spec)
        .done()
        .await
}

async fn read(fleet: &Fleet, host: &SurveyedHost, node: &str, secrets: &[&Secret]) -> Result<(), Error> {
    let pid = start_reader(fleet.docker()?, host, node, secrets).await?;
    let failed = host.connection.failure("read the secrets");
    let last = secrets.len() - 1;
    let script = format!("for file in $(seq 0 {last}); do base64 -w0 /proc/{pid}/root/run/secrets/$file; echo; done");
    let mut session = host.connection.start(&script).await.map_err(failed)?;
    for secret in secrets {
        let line = session.read_line().await.map_err(failed)?;
        // The decoder's error would quote a byte.
        let data = STANDARD
            .decode(line.trim_end())
            .map_err(|_| failed(std::io::ErrorKind::InvalidData.into()))?;
        create(fleet.shoal()?, secret, data).await?;
    }
    Ok(())
}

/// Runs the host's own `sleep` with the secrets as the files 0, 1 and so on. Returns its process ID.
async fn start_reader(manager: &Client, host: &SurveyedHost, node: &str, secrets: &[&Secret]) -> Result<i64, Error> {
    let docker = host.docker()?;
    let empty_archive = Full::new(vec![0; 1024].into()).map_err(|never| match never {}).boxed();
    let import = docker
        .post("/images/create", "import an empty image")
        .query("fromSrc", "-")
        .query("repo", READER);
    import.stream(empty_archive).done().await?;
    let image: ImageInspect = docker
        .get(format!("/images/{READER}/json"), "import an empty image")
        .fetch()
        .await?;
    let directories = host
        .connection
        .run("list directories", "ls -d /bin /lib /lib64 /usr 2>/dev/null || true")
        .await?;
    let mount = |path| json!({"Type": "bind", "Source": path, "Target": path, "ReadOnly": true});
    let reference = |(index, secret): (usize, &&Secret)| {
        let file = json!({"Name": index.to_string(), "UID": "0", "GID": "0", "Mode": 0o400});
        json!({"SecretID": secret.id, "SecretName": secret.spec.name, "File": file})
    };
    // Docker asks no registry for an image that is named by its ID.
    let container = json!({
        "Image": image.id, "Command": ["/bin/sleep", "600"], "StopSignal": "SIGKILL",
        "Mounts": directories.lines().map(mount).collect::<Value>(),
        "Secrets": secrets.iter().enumerate().map(reference).collect::<Value>(),
    });
    let spec = json!({"Name": READER, "TaskTemplate": {
        "ContainerSpec": container, "LogDriver": {"Name": "none"}, "RestartPolicy": {"Condition": "none"},
        "Placement": {"Constraints": [format!("node.id=={node}")]},
    }});
    let created: Value = manager
        .post("/services/create", "create the temporary service")
        .json(&spec)
        .fetch()
        .await?;
    let id = created["ID"].as_str().unwrap_or(READER).to_owned();
    let filters = Filters::from([("service".to_owned(), [(id, true)].into())]);
    let pid = std::cell::Cell::new(0);
    let is_running = async || {
        let tasks: Vec<Task> = manager
            .get("/tasks", "list Docker's tasks")
            .filters(&filters)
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
