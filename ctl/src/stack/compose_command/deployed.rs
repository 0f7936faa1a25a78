//! Finds the services in the swarm that a command is for.
//!
//! As in Compose, a command that changes services takes only those that the files name, because other files may
//! describe other services of the stack. A command that only lists takes the whole stack, and so does any command that
//! has `--project-name` without `--file`.
//!
//! A service's *key* is its name in the files, such as `web`. Its *full name* is its name in the swarm, such as
//! `shop_web`.

use shoal_api::types::Service;
use shoal_client::Client;
use shoal_compose::service_name;
use shoal_console::error::Error;
use shoal_console::streams::note;
use shoal_plan::Names;
use shoal_syntax::label::ONE_OFF_OF;

use crate::stack::members::{check_visible, stack_services};
use crate::stack::outline::{Outline, SELECTING_KEYS};
use crate::stack::project::ProjectFlags;
use crate::stack::select;

/// A stack's services in the swarm, and which of them a command is for.
pub(super) struct Deployed {
    pub(super) stack: String,
    /// All services of the stack, without one-off jobs.
    pub(super) all: Vec<Service>,
    /// The jobs that run one-off commands for the stack's services.
    one_offs: Vec<Service>,
    /// The full names of the services that the command is for. Some may be only in the files.
    pub(super) names: Names,
    /// The merged files, if the services were selected from them.
    pub(super) outline: Option<Outline>,
}

impl Deployed {
    /// Selects the named services, or else those of the files' active profiles.
    pub(super) async fn fetch(client: &Client, project: &ProjectFlags, keys: &[String]) -> Result<Self, Error> {
        let Some(outline) = project.given_outline(&[], &SELECTING_KEYS)? else {
            return Self::fetch_stack(client, project, keys).await;
        };
        let names = if keys.is_empty() {
            outline.active()
        } else {
            select::resolve(&outline.stack, keys, &outline.names())?
        };
        let deployed = Self::unselected(client, outline.stack.clone()).await?;
        Ok(Self {
            names,
            outline: Some(outline),
            ..deployed
        })
    }

    /// Selects the named services, or else all of the stack. It reads the files only for names that are not deployed.
    pub(super) async fn fetch_stack(client: &Client, project: &ProjectFlags, keys: &[String]) -> Result<Self, Error> {
        let deployed = Self::unselected(client, project.name()?).await?;
        let mut known: Names = deployed.all.iter().map(|service| service.spec.name.clone()).collect();
        let are_all_deployed = keys
            .iter()
            .all(|key| known.contains(&service_name(&deployed.stack, key)));
        if !are_all_deployed && let Some(outline) = project.outline(&[], &[])? {
            known.extend(outline.names());
        }
        let names = select::resolve(&deployed.stack, keys, &known)?;
        Ok(Self { names, ..deployed })
    }

    /// Fetches the stack's services, and selects none.
    async fn unselected(client: &Client, stack: String) -> Result<Self, Error> {
        let mut all = stack_services(client, &stack).await?;
        if all.is_empty() {
            check_visible(client, &stack).await?;
        }
        let one_offs = all
            .extract_if(.., |service| service.spec.labels.contains_key(ONE_OFF_OF))
            .collect();
        Ok(Self {
            stack,
            all,
            one_offs,
            names: Names::new(),
            outline: None,
        })
    }

    /// Warns if the stack has no services at all, because the user may mean another stack.
    pub(super) fn warn_if_empty(&self) {
        if self.all.is_empty() && self.one_offs.is_empty() {
            note(&format!(
                "WARNING: stack {} has no services; `shoal stack ls` lists the stacks",
                self.stack
            ));
        }
    }

    pub(super) fn selected(&self) -> Vec<Service> {
        self.all
            .iter()
            .filter(|service| self.names.contains(&service.spec.name))
            .cloned()
            .collect()
    }

    /// Like [`Self::selected`], with the services' one-off jobs.
    pub(super) fn selected_with_one_offs(&self) -> Vec<Service> {
        let is_selected = |job: &&Service| {
            job.spec
                .labels
                .get(ONE_OFF_OF)
                .is_some_and(|name| self.names.contains(name))
        };
        let mut services = self.selected();
        services.extend(self.one_offs.iter().filter(is_selected).cloned());
        services
    }

    /// Returns the selected services that are only in the files.
    pub(super) fn missing(&self) -> impl Iterator<Item = &String> {
        self.names
            .iter()
            .filter(|name| self.all.iter().all(|service| service.spec.name != **name))
    }

    /// Fails unless there are selected services, and all of them are deployed.
    pub(super) fn require(self) -> Result<Self, Error> {
        if let Some(name) = self.missing().next() {
            return Err(not_deployed(&format!("service {}", select::key(&self.stack, name))));
        }
        if self.names.is_empty() {
            return Err(not_deployed(&format!("project {}", self.stack)));
        }
        Ok(self)
    }
}

pub(super) fn not_deployed(subject: &str) -> Error {
    Error::usage(format!("{subject} is not deployed"), "run `shoal compose up --detach`")
}
