//! Persons' containers and the networks that they are on: connected, disconnected, and their endpoints opened.
//!
//! Places on networks of the swarm are asked for before the turn that needs them: managers may take their time, and nobody
//! else's container should wait for that.

use std::collections::BTreeMap;

use shoal_network::{AttachmentNetwork, HostPort, NetworkError, Networks};
use shoal_proto::model::{Guest, GuestId};
use tokio::sync::watch;

use super::networks::Asker;
use super::ports::{first_choice, next_choice};
use super::spec::Kept;
use super::{GuestWishes, NetworkWish, Persons, PersonsError, PortWish};
use crate::executor::StandingEndpoint;

impl Persons {
    /// Puts a container on a network: at once when it runs, else when it is started.
    ///
    /// # Errors
    /// When it is there already, or the wish can't be met.
    pub async fn connect(&self, reference: &str, wish: NetworkWish) -> Result<(), PersonsError> {
        let (id, _) = self.find(reference)?;
        let kept = self.check_connection(&id, &wish)?;
        if self.stands(&id)? {
            let asker = Asker { container: &id, name: &kept.spec.name };
            self.inner.networks.take_seats(asker, std::slice::from_ref(&wish)).await?;
        }
        let _turn = self.turn().await;
        // Another may have put it there meanwhile.
        let mut kept = self.check_connection(&id, &wish)?;
        if self.stands(&id)? {
            let asker = Asker { container: &id, name: &kept.spec.name };
            match self.inner.networks.connect(asker, &kept.spec.networks, &wish).await {
                Ok(interfaces) => self.inner.containers.set_interfaces(&id, interfaces).await?,
                Err(error) => {
                    self.inner.networks.give_up_seats(&id, Some(wish.network)).await?;
                    return Err(error);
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
            let asker = Asker { container: &id, name: &name };
            let interfaces = self.inner.networks.disconnect(asker, &kept.spec.networks, network).await?;
            self.inner.containers.set_interfaces(&id, interfaces).await?;
        }
        self.inner.networks.give_up_seats(&id, Some(network)).await?;
        kept.spec.networks.retain(|known| known.network != network);
        self.keep(&id, kept)
    }

    /// The host takes part in a swarm, whose managers had these containers on its networks last.
    pub(crate) async fn join_swarm(
        &self,
        carrier: Networks,
        told: &BTreeMap<GuestId, Guest>,
    ) -> Result<watch::Receiver<Option<GuestWishes>>, NetworkError> {
        let may_run = |id: &str| self.kept(id).is_ok_and(|kept| kept.wanted);
        self.inner.networks.join_swarm(carrier, told, may_run).await
    }

    /// Gets what other hosts may keep it waiting for, before a turn is taken: its places on networks of the swarm, and the
    /// file systems of its volumes. One that stands has them.
    pub(super) async fn gather(&self, id: &str) -> Result<(), PersonsError> {
        if self.stands(id)? {
            return Ok(());
        }
        let kept = self.kept(id)?;
        let asker = Asker { container: id, name: &kept.spec.name };
        self.inner.networks.take_seats(asker, &kept.spec.networks).await?;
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
        let published = spec.networks.iter().map(|wish| self.inner.networks.publishing(wish.network));
        let binding = published.clone().find(|(published, _)| *published);
        // As in Docker, a container of internal networks alone has no port of the host.
        let wished = if let Some((_, usual)) = binding {
            let at = |port: &PortWish| PortWish { host_ip: port.host_ip.or(usual), ..*port };
            spec.ports.iter().map(at).collect()
        } else {
            Vec::new()
        };
        let nameservers = &spec.task.container.dns.nameservers;
        let nameservers: Vec<_> = nameservers.iter().filter_map(|text| text.parse().ok()).collect();
        let asker = Asker { container: id, name: &spec.name };
        let mut ports: Vec<HostPort> = wished.iter().map(first_choice).collect();
        loop {
            let opened =
                self.inner.networks.open_endpoint(asker, &spec.networks, (ports.clone(), nameservers.clone())).await;
            match opened {
                Err(PersonsError::Network(NetworkError::PortTaken { port, protocol, .. }))
                    if next_choice(&mut ports, &wished, (protocol, port)) => {}
                Err(error) => {
                    self.inner.networks.close_endpoint(id).await?;
                    return Err(error);
                }
                Ok((endpoint, bindings)) => return Ok((Some(endpoint), bindings)),
            }
        }
    }

    fn check_connection(&self, id: &str, wish: &NetworkWish) -> Result<Kept, PersonsError> {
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
