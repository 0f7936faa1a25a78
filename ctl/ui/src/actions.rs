//! Handles the dashboard's actions. `plan` previews an action and returns a *token*. `apply` takes that token back, and
//! performs the action only if it is still the change that was previewed.
//!
//! Both build the change in the same way, from the object's current spec. The token is a digest of the specs before and
//! after. It leaves out the object's version, which also changes with the progress of an update, and an autoscaled
//! number of replicas.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use shoal_api::types::{
    Node, NodeAvailability, NodeSpec, PlanRequest, ReleaseOptions, Revision, RollbackRequest, Service, ServiceSpec,
};
use shoal_client::Client;
use shoal_client::dry_run::request_plan;
use shoal_client::images::{Lookup, pin_image};
use shoal_client::limits::RELEASE_MONITOR;
use shoal_client::services::{Credentials, UpdateOptions, fetch, promote, set_replicas, submit};
use shoal_client::stacks::request_rollback;
use shoal_client::volume_records::drain_warning;
use shoal_console::error::Error;
use shoal_syntax::label::CANARY;
use shoal_syntax::reason::ErrorCode;
use shoal_syntax::reference::is_reference;

use crate::api::{App, checked_id};
use crate::failure::Failure;

/// A change that the user has asked for on the page.
#[derive(Debug, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub(crate) enum Action {
    Scale {
        service: String,
        replicas: u64,
    },
    Image {
        service: String,
        image: String,
    },
    Restart {
        service: String,
    },
    Rollback {
        service: String,
    },
    Promote {
        service: String,
    },
    #[serde(rename = "stack-rollback")]
    StackRollback {
        stack: String,
        revision: u64,
    },
    Drain {
        node: String,
    },
    Activate {
        node: String,
    },
}

/// An action with the token from its preview.
#[derive(Debug, Deserialize)]
pub(crate) struct Confirmation {
    token: String,
    #[serde(flatten)]
    action: Action,
}

/// An object as it was read, and its new spec.
enum Change {
    Service {
        current: Box<Service>,
        spec: Box<ServiceSpec>,
        rollback: bool,
    },
    Promotion {
        current: Box<Service>,
    },
    Node {
        current: Box<Node>,
        spec: NodeSpec,
    },
    Stack {
        target: u64,
        preview: Box<Revision>,
    },
}

pub(crate) async fn plan(
    State(app): State<Arc<App>>,
    body: Result<Json<Action>, JsonRejection>,
) -> Result<Json<Value>, Failure> {
    let Json(action) = body?;
    let change = Change::new(&app.client, &action).await?;
    if let Change::Stack { preview, .. } = &change {
        return Ok(Json(json!({ "token": change.token(&app), "revision": preview })));
    }
    // The daemon cannot plan the promotion or the rollback of a canary, so their preview has only the token.
    if change.decides_on_canary() {
        return Ok(Json(json!({ "token": change.token(&app) })));
    }
    let plan = request_plan(&app.client, &change.plan_request()).await?;
    let mut warnings = Vec::new();
    // A new image that has no digest could not be looked up in its registry.
    if let (Action::Image { .. }, Change::Service { spec, .. }) = (&action, &change)
        && let Some(container) = &spec.task_template.container_spec
        && !container.image.contains('@')
    {
        warnings.push(format!(
            "image {} could not be accessed on a registry to record its digest: check its name. Each node will pull it \
             independently, so nodes may run different versions.",
            container.image
        ));
    }
    Ok(Json(
        json!({ "token": change.token(&app), "plan": plan, "warnings": warnings }),
    ))
}

pub(crate) async fn apply(
    State(app): State<Arc<App>>,
    body: Result<Json<Confirmation>, JsonRejection>,
) -> Result<Json<Value>, Failure> {
    let Json(Confirmation { token, action }) = body?;
    let message = "the service, node or image has changed since the preview: preview the action again";
    let change = Change::new(&app.client, &action).await?;
    if change.token(&app) != token {
        return Err(Failure::new(StatusCode::CONFLICT, message));
    }
    match change.send(&app.client).await {
        // The daemon refuses the version only if the spec has been written since it was read.
        Err(Error::Api {
            code: Some(ErrorCode::OutOfSequence),
            ..
        }) => Err(Failure::new(StatusCode::CONFLICT, message)),
        result => Ok(Json(json!({ "warnings": result? }))),
    }
}

impl Change {
    /// Reads the object, and applies the action to its spec. Changes nothing in the swarm.
    async fn new(client: &Client, action: &Action) -> Result<Self, Failure> {
        let service = match action {
            Action::StackRollback { stack, revision } => {
                let dry_run = true;
                let preview = Box::new(roll_back_stack(client, checked_id(stack)?, *revision, dry_run).await?);
                return Ok(Self::Stack {
                    target: *revision,
                    preview,
                });
            }
            Action::Drain { node } => return Self::availability(client, node, NodeAvailability::Drain).await,
            Action::Activate { node } => return Self::availability(client, node, NodeAvailability::Active).await,
            Action::Scale { service, .. }
            | Action::Image { service, .. }
            | Action::Restart { service }
            | Action::Promote { service }
            | Action::Rollback { service } => service,
        };
        let current = Box::new(fetch(client, checked_id(service)?).await?);
        let mut spec = Box::new(current.spec.clone());
        match action {
            Action::Promote { .. } if current.canary.is_none() => {
                let message = format!("service {} has no canary to promote", spec.name);
                return Err(Failure::new(StatusCode::CONFLICT, message));
            }
            Action::Promote { .. } => return Ok(Self::Promotion { current }),
            Action::Scale { .. } if current.autoscale.is_some() => {
                let message = format!(
                    "service {} is autoscaled: change its label shoal.autoscale instead",
                    spec.name
                );
                return Err(Failure::new(StatusCode::BAD_REQUEST, message));
            }
            Action::Scale { replicas, .. } => {
                set_replicas(&mut spec.mode, &current.spec.name, *replicas).map_err(Error::from)?;
            }
            Action::Image { image, .. } => {
                let container = spec.task_template.container_spec.get_or_insert_default();
                container.image = checked_image(image)?.to_owned();
                pin_image(client, Lookup::default(), &mut spec).await?;
            }
            Action::Restart { .. } => spec.task_template.force_update += 1,
            Action::Rollback { .. } => {
                let message = format!("service {} does not have a previous spec", current.spec.name);
                spec = current
                    .rollback_spec()
                    .cloned()
                    .map(Box::new)
                    .ok_or(Failure::new(StatusCode::BAD_REQUEST, message))?;
            }
            // These actions have returned above.
            Action::Drain { .. } | Action::StackRollback { .. } | Action::Activate { .. } => {}
        }
        Ok(Self::Service {
            current,
            spec,
            rollback: matches!(action, Action::Rollback { .. }),
        })
    }

    async fn availability(client: &Client, id: &str, availability: NodeAvailability) -> Result<Self, Failure> {
        let current: Node = client
            .get(format!("/nodes/{}", checked_id(id)?), "inspect the node")
            .fetch()
            .await?;
        Ok(Self::Node {
            spec: NodeSpec {
                availability,
                ..current.spec.clone()
            },
            current: Box::new(current),
        })
    }

    fn token(&self, app: &App) -> String {
        let change = match self {
            // `preview.number` is the revision that the rollback would create. Any change of the stack raises it, and
            // so changes the token.
            Self::Stack { target, preview } => json!([preview.stack, preview.number, target]),
            Self::Service {
                current,
                spec,
                rollback,
            } => json!([service_change(current, spec), rollback]),
            Self::Promotion { current } => json!([service_change(current, &current.spec), "promote"]),
            Self::Node { current, spec } => json!([current.id, current.spec, spec]),
        };
        app.credentials.fingerprint(&change.to_string())
    }

    /// Returns whether this promotes a canary or rolls one back.
    fn decides_on_canary(&self) -> bool {
        match self {
            Self::Promotion { current } => current.canary.is_some(),
            Self::Service { current, rollback, .. } => *rollback && current.canary.is_some(),
            Self::Node { .. } | Self::Stack { .. } => false,
        }
    }

    fn plan_request(&self) -> PlanRequest {
        let mut request = PlanRequest::default();
        match self {
            Self::Service { spec, rollback, .. } => {
                let planned = request.spec.insert(ServiceSpec::clone(spec));
                // The daemon plans an update, so give it the pace of the rollback, and no canary.
                if *rollback {
                    planned.update_config.clone_from(&spec.rollback_config);
                    planned.labels.remove(CANARY);
                }
            }
            Self::Node { current, spec } if spec.availability == NodeAvailability::Drain => {
                request.drain.push(current.id.clone());
            }
            Self::Node { current, .. } => request.activate.push(current.id.clone()),
            Self::Promotion { .. } | Self::Stack { .. } => {}
        }
        request
    }

    /// Sends the change at the version that was read. Returns the daemon's warnings.
    async fn send(&self, client: &Client) -> Result<Vec<String>, Error> {
        match self {
            Self::Service {
                current,
                spec,
                rollback,
            } => {
                let options = UpdateOptions {
                    rollback: *rollback,
                    keep_secrets: false,
                    credentials: Credentials::FromSpec,
                };
                // For a rollback, the daemon takes the previous spec by itself, so the current one is sent unchanged.
                let sent_spec: &ServiceSpec = if *rollback { &current.spec } else { spec };
                submit(client, current, sent_spec, options).await
            }
            Self::Promotion { current } => promote(client, current).await.map(|()| Vec::new()),
            Self::Stack { target, preview } => {
                let dry_run = false;
                let revision = roll_back_stack(client, &preview.stack, *target, dry_run).await?;
                Ok(revision.warnings)
            }
            Self::Node { current, spec } => {
                let call = client.post(format!("/nodes/{}/update", current.id), "update the node");
                call.query("version", current.version.index.to_string())
                    .json(spec)
                    .done()
                    .await?;
                if spec.availability != NodeAvailability::Drain {
                    return Ok(Vec::new());
                }
                Ok(Vec::from_iter(drain_warning(client, current, &[]).await))
            }
        }
    }
}

/// Returns the fields that must stay the same between the preview of a service's change and its confirmation.
fn service_change(current: &Service, spec: &ServiceSpec) -> Value {
    let mut specs = [current.spec.clone(), spec.clone()];
    if current.autoscale.is_some() {
        for spec in &mut specs {
            spec.mode.replicated = None;
        }
    }
    json!([current.id, current.canary.is_some(), specs])
}

/// Rolls the stack back to `revision`, or with `dry_run` only asks what that would do. Returns the resulting revision.
async fn roll_back_stack(client: &Client, stack: &str, revision: u64, dry_run: bool) -> Result<Revision, Error> {
    let options = ReleaseOptions {
        dry_run,
        atomic: true,
        monitor: RELEASE_MONITOR.as_nanos().try_into().unwrap_or_default(),
        ..ReleaseOptions::default()
    };
    request_rollback(
        client,
        stack,
        &RollbackRequest {
            options,
            revision: Some(revision),
        },
    )
    .await
}

/// Checks an image reference, which becomes part of a path on the daemon.
fn checked_image(image: &str) -> Result<&str, Failure> {
    if is_reference(image) {
        return Ok(image);
    }
    let message = format!("invalid reference format: {image:?}; expected a lowercase name such as nginx:1.27");
    Err(Failure::new(StatusCode::BAD_REQUEST, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_autoscaled_count_may_change_after_a_preview() {
        let change = |replicas: u64, autoscale: Value| {
            let spec = json!({"Mode": {"Replicated": {"Replicas": replicas}}});
            let service: Service = serde_json::from_value(json!({"Spec": spec, "Autoscale": autoscale})).unwrap();
            service_change(&service, &service.spec)
        };
        assert_eq!(change(1, json!({})), change(2, json!({})));
        assert_ne!(change(1, Value::Null), change(2, Value::Null));
    }
}
