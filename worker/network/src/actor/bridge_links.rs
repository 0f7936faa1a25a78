//! Legacy links on the default bridge, as exceptions to `--icc=false`.
//!
//! Links are recorded whatever the setting is, because a restart of the daemon can change it for running containers.

use super::{Actor, DataPath};
use crate::firewall::LinkException;
use crate::plan::Interface;
use crate::state::EndpointRecord;
use crate::{AttachmentNetwork, BridgeLink, NetworkError};

impl Actor {
    pub(super) fn set_bridge_links(&mut self, container: &str, links: Vec<BridgeLink>) -> Result<(), NetworkError> {
        let Some(record) = self.endpoints.get_mut(container) else {
            return Ok(());
        };
        record.bridge_links = links;
        let scope = record.scope;
        self.save_endpoint(&self.endpoints[container])?;
        if self.config.bridges.inter_container {
            Ok(())
        } else {
            self.data_path(scope)?.update_rules()
        }
    }

    /// Whether the firewall depends on this endpoint because it is one end of a link.
    pub(super) fn has_link_rules(&self, container: &str) -> bool {
        let is_end = |(id, record): (&String, &EndpointRecord)| {
            record
                .bridge_links
                .iter()
                .any(|link| id == container || link.container == container)
        };
        !self.config.bridges.inter_container && self.endpoints.iter().any(is_end)
    }
}

impl DataPath<'_> {
    /// One exception for each link of which both ends are on the default bridge.
    pub(super) fn link_exceptions(&self) -> Vec<LinkException> {
        if self.config.bridges.inter_container {
            return Vec::new();
        }
        let end = |record: &EndpointRecord| {
            let is_member = |interface: &&Interface| {
                interface.network == AttachmentNetwork::Bridge && !record.request.uses_bridge_as_gateway()
            };
            let interface = record.layout.interfaces.iter().find(is_member)?;
            Some((interface.link.clone(), interface.address.address))
        };
        let links = self
            .endpoints()
            .flat_map(|record| record.bridge_links.iter().map(move |link| (record, link)));
        let exceptions = links.filter_map(|(client, link)| {
            let (client, server) = (end(client)?, end(self.all_endpoints.get(&link.container)?)?);
            Some(LinkException {
                bridge: self.bridge.name.clone(),
                client,
                server,
                ports: link.ports.clone(),
            })
        });
        exceptions.collect()
    }
}
