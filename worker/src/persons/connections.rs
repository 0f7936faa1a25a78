//! Persons' containers and the networks that they are on: connected, disconnected, and their endpoints opened.
//!
//! Places on networks of the swarm are asked for before the turn that needs them: managers may take their time, and nobody
//! else's container should wait for that.

use shoal_network::{AttachmentNetwork, ContainerEndpoint, ContainerRef, EndpointConfig, HostPort};
use shoal_worker_core::EndpointInfo;

use super::spec::Kept;
use super::{Persons, PersonsError};
use crate::executor::StandingEndpoint;

impl Persons {
    /// Puts a container on a network: at once when it runs, else when it is started.
    ///
    /// # Errors
    /// When it is there already, or the wish can't be met.
    pub async fn connect(&self, reference: &str, wish: EndpointConfig) -> Result<(), PersonsError> {
        let (id, _) = self.find(reference)?;
        let kept = self.check_connection(&id, &wish)?;
        if self.stands(&id)? {
            let asker = ContainerRef { id: &id, name: &kept.spec.name };
            self.inner.networks.allocate_addresses(asker, std::slice::from_ref(&wish)).await?;
        }
        let _turn = self.turn().await;
        // Another may have put it there meanwhile.
        let mut kept = self.check_connection(&id, &wish)?;
        if self.stands(&id)? {
            let asker = ContainerRef { id: &id, name: &kept.spec.name };
            match self.inner.networks.connect(asker, &kept.spec.networks, &wish).await {
                Ok(interfaces) => self.inner.containers.set_interfaces(&id, interfaces).await?,
                Err(error) => {
                    self.inner.networks.release_addresses(&id, Some(wish.network));
                    return Err(error.into());
                }
            }
        }
        kept.spec.networks.push(wish);
        self.keep(&id, kept)
    }

    /// Takes it off a network.
    ///
    /// # Errors
    /// When it is not there.
    pub async fn disconnect(&self, reference: &str, network: AttachmentNetwork) -> Result<(), PersonsError> {
        let (id, _) = self.find(reference)?;
        let _turn = self.turn().await;
        let mut kept = self.kept(&id)?;
        kept.spec.check_mode()?;
        let name = kept.spec.name.clone();
        if !kept.spec.networks.iter().any(|known| known.network == network) {
            let network = self.inner.networks.name_of(network).unwrap_or_default();
            return Err(PersonsError::NotConnected { container: name, network });
        }
        if self.stands(&id)? {
            let asker = ContainerRef { id: &id, name: &name };
            let interfaces = self.inner.networks.disconnect(asker, &kept.spec.networks, network).await?;
            self.inner.containers.set_interfaces(&id, interfaces).await?;
        }
        self.inner.networks.release_addresses(&id, Some(network));
        kept.spec.networks.retain(|known| known.network != network);
        self.keep(&id, kept)
    }

    /// Gets what other hosts may keep it waiting for, before a turn is taken: its places on networks of the swarm, and the
    /// file systems of its volumes. One that stands has them.
    pub(super) async fn gather(&self, id: &str) -> Result<(), PersonsError> {
        if self.stands(id)? {
            return Ok(());
        }
        let kept = self.kept(id)?;
        let asker = ContainerRef { id, name: &kept.spec.name };
        self.inner.networks.allocate_addresses(asker, &kept.spec.networks).await?;
        Ok(self.inner.containers.mount_volumes(&kept.task(), &kept.image).await?)
    }

    pub(super) async fn open_endpoint(
        &self,
        id: &str,
        kept: &Kept,
    ) -> Result<(Option<StandingEndpoint>, Vec<HostPort>), PersonsError> {
        let spec = &kept.spec;
        if spec.mode == "host" {
            return Ok((None, Vec::new()));
        }
        let nameservers = &spec.task.container.dns.nameservers;
        let nameservers: Vec<_> = nameservers.iter().filter_map(|text| text.parse().ok()).collect();
        let asker = ContainerRef { id, name: &spec.name };
        let ContainerEndpoint { namespace, interfaces, host, ports } =
            self.inner.networks.open_endpoint(asker, &spec.networks, &spec.ports, nameservers).await?;
        Ok((Some(StandingEndpoint { info: EndpointInfo::default(), namespace, interfaces, host }), ports))
    }

    fn check_connection(&self, id: &str, wish: &EndpointConfig) -> Result<Kept, PersonsError> {
        let kept = self.kept(id)?;
        kept.spec.check_mode()?;
        self.inner.networks.check(wish)?;
        if kept.spec.networks.iter().any(|known| known.network == wish.network) {
            let network = self.inner.networks.name_of(wish.network).unwrap_or_default();
            return Err(PersonsError::Connected { container: kept.spec.name, network });
        }
        Ok(kept)
    }
}
