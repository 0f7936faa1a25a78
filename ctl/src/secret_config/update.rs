//! `shoal secret update`: replaces a secret's content, and updates the services that mount it.
//!
//! The new content is a new version of the secret, with the same name and a new ID. The command updates every service
//! that refers to any earlier version, so running it again continues after a failure.

use std::path::PathBuf;

use clap::Args;
use shoal_api::types::{Secret, SecretSpec, Service};
use shoal_client::Client;
use shoal_client::services::{UpdateOptions, fetch, send};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{note, print_line};
use shoal_syntax::label::SCHEDULE;

use super::change::content;
use crate::flags::WaitFlags;
use crate::service::watch_without_progress;

#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    wait: WaitFlags,
    /// Name or ID of the secret
    #[arg(value_name = "SECRET")]
    secret: String,
    /// File with the content (use "-" for STDIN)
    #[arg(value_name = "file|-")]
    file: PathBuf,
}

pub(super) async fn update(args: UpdateArgs, client: &Client) -> Result<u8, Error> {
    let new_secret = replace_content(&args, client).await?;
    let mut failures = Vec::new();
    let mut to_watch = Vec::new();
    let services: Vec<Service> = client.get("/services", "list the services").fetch().await?;
    for mut service in services {
        let has_earlier_version = point_to(&mut service, &new_secret);
        if !has_earlier_version {
            continue;
        }
        let name = service.spec.name;
        let is_job = service.spec.mode.replicated_job.is_some() || service.spec.mode.global_job.is_some();
        if is_job && !service.spec.labels.contains_key(SCHEDULE) {
            note(&format!(
                "Job {name} keeps the old content, because an update would run it again."
            ));
            continue;
        }
        note(&format!("Updating service {name}"));
        match update_service(client, &service.id, &new_secret).await {
            Ok(()) if is_job || args.wait.detach => {}
            Ok(()) => to_watch.push(name),
            Err(error) => failures.push(error),
        }
    }
    for name in to_watch {
        match watch_without_progress(client, &name, args.wait.quiet).await {
            Ok(_) => {}
            Err(interrupted @ Error::Interrupted(_)) => return Err(interrupted),
            Err(error) => failures.push(error),
        }
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

/// Stores the new content, which gives the secret a new ID. Prints that ID, and returns the new version.
async fn replace_content(args: &UpdateArgs, client: &Client) -> Result<Secret, Error> {
    let data = content(&args.file)?;
    let old = inspect(client, &args.secret).await?;
    let spec = SecretSpec {
        data: data.into(),
        ..old.spec
    };
    let call = client.post(format!("/secrets/{}/update", old.id), "update the secret");
    call.query("version", old.version.index.to_string())
        .json(&spec)
        .done()
        .await?;
    let new_secret = inspect(client, &spec.name).await?;
    print_line(&new_secret.id)?;
    if let Some(stack) = spec.labels.get("com.docker.stack.namespace") {
        note(&format!(
            "Change the secret in the files of stack {stack} too, or its next deploy restores the old content."
        ));
    }
    Ok(new_secret)
}

async fn inspect(client: &Client, secret: &str) -> Result<Secret, Error> {
    client
        .get(format!("/secrets/{secret}"), "inspect the secret")
        .fetch()
        .await
}

/// Fetches the service again, because its version may have changed since it was listed, and updates it.
async fn update_service(client: &Client, id: &str, secret: &Secret) -> Result<(), Error> {
    let mut service = fetch(client, id).await?;
    point_to(&mut service, secret);
    send(client, &service, &service.spec, UpdateOptions::default()).await
}

/// Makes the service refer to `secret` wherever it refers to another version of it. Returns whether anything changed.
fn point_to(service: &mut Service, secret: &Secret) -> bool {
    let Some(container) = &mut service.spec.task_template.container_spec else {
        return false;
    };
    let mut is_changed = false;
    for reference in &mut container.secrets {
        if reference.secret_name == secret.spec.name && reference.secret_id != secret.id {
            reference.secret_id.clone_from(&secret.id);
            is_changed = true;
        }
    }
    is_changed
}
