//! Finds a project's services in the swarm. It reads the files only for names that are not deployed, and for profiles.

use shoal_api::types::Service;
use shoal_compose::{select_profiles, service_name};
use shoal_syntax::label::ONE_OFF_OF;

use crate::error::Error;
use crate::stack::members::stack_services;
use crate::stack::project::ProjectFlags;
use crate::stack::select::{self, Names};
use crate::transport::{Client, Filters};

pub(super) struct Deployed {
    pub(super) stack: String,
    /// All services of the stack, without one-off jobs.
    pub(super) all: Vec<Service>,
    /// Those that the command is for. Some may be only in the files.
    pub(super) names: Names,
}

impl Deployed {
    pub(super) async fn fetch(client: &Client, project: &ProjectFlags, keys: &[String]) -> Result<Self, Error> {
        let stack = project.name()?;
        let mut all = stack_services(client, &stack).await?;
        all.retain(|service| !service.spec.labels.contains_key(ONE_OFF_OF));
        let full_name = |key: &String| service_name(&stack, key);
        let mut known: Names = all.iter().map(|service| service.spec.name.clone()).collect();
        if keys.iter().any(|key| !known.contains(&full_name(key))) {
            let document = project.outline(&[])?.unwrap_or_default();
            known.extend(document["services"].as_object().into_iter().flat_map(|it| it.keys()).map(full_name));
        } else if keys.is_empty() && !project.profile.is_empty() {
            for key in select_profiles(&mut project.outline(&[])?.unwrap_or_default(), &project.profile) {
                known.remove(&full_name(&key));
            }
        }
        let names = select::resolve(&stack, keys, &known)?;
        Ok(Self { stack, all, names })
    }

    pub(super) fn selected(&self) -> Vec<Service> {
        self.all.iter().filter(|service| self.names.contains(&service.spec.name)).cloned().collect()
    }

    /// Fails unless there are selected services, and all of them are deployed.
    pub(super) fn require(self) -> Result<Self, Error> {
        let subject = match self.names.iter().find(|name| self.all.iter().all(|it| it.spec.name != **name)) {
            Some(name) => format!("service {}", select::key(&self.stack, name)),
            None if self.names.is_empty() => format!("project {}", self.stack),
            None => return Ok(self),
        };
        Err(Error::usage(format!("{subject} is not deployed"), "run `shoal compose up --detach`"))
    }
}

/// Returns the filters that select the tasks of these services. There must be at least one.
pub(super) fn task_filters(services: &[Service]) -> Filters {
    Filters::from([("service".to_owned(), services.iter().map(|service| (service.id.clone(), true)).collect())])
}
