//! `shoal node add`: joins hosts to a swarm, and adds the new managers to its context.

use shoal_api::types::NodeRole;
use shoal_client::nodes::list_nodes;
use shoal_client::{Client, Destination};
use shoal_console::error::{Error, Operation};

use crate::locate::Locator;
use crate::plan::SetupRequest;
use crate::setup::{Setup, SetupOptions};
use crate::ssh::Ssh;
use crate::{context, runner};

/// The addition of hosts to the client's swarm.
#[derive(Debug)]
pub struct Addition<'a> {
    pub setup: Setup<'a>,
    client: &'a Client,
    /// Reaches the swarm's existing nodes, whose firewalls must admit the new ones.
    locator: Locator,
}

impl<'a> Addition<'a> {
    /// Examines the hosts and the swarm, and makes the plan. It changes nothing. Without a `role`, the plan chooses.
    ///
    /// # Errors
    /// Fails if there are too many hosts, the swarm cannot be read, or the locator names a node that it lacks.
    pub async fn gather(
        ssh: &'a Ssh,
        client: &'a Client,
        destinations: &[Destination],
        role: Option<NodeRole>,
        options: &SetupOptions,
        locator: Locator,
    ) -> Result<Self, Error> {
        locator.check(&list_nodes(client).await?)?;
        let request = SetupRequest {
            role,
            ..SetupRequest::default()
        };
        let mut setup = Setup::survey(ssh, destinations, options, request).await?;
        setup.read_swarm(client.clone()).await?;
        setup.make_plan().await;
        Ok(Self { setup, client, locator })
    }

    /// Joins the hosts.
    ///
    /// # Errors
    /// Fails at the first step that fails. The same command then continues.
    pub async fn apply(mut self) -> Result<(), Error> {
        runner::apply(Operation::Steps, self.setup.apply(&self.locator)).await?;
        context::change_managers(self.client, |managers| self.setup.add_managers(managers))
    }
}
