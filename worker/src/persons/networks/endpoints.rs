//! Containers' interfaces on networks of this host and of the swarm, and the names that lead to them.
//!
//! A container that is on networks of the swarm alone has the usual bridge besides, for its way out and its published
//! ports, as tasks have: nobody sees it. What the swarm's names and virtual addresses lead to is told by the worker's part
//! in the swarm ([`LocalNetworks::follow_swarm`]), and holds here before that goes on.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use shoal_network::resolver::{NamedNetwork, Scope, Zones};
use shoal_network::{
    Attachment, AttachmentNetwork, Endpoint, EndpointRequest, HostPort, InterfaceWish, NetworkError, Networks,
    VirtualService,
};
use shoal_proto::model::{Cidr, EndpointOptions, Guest, GuestId, GuestWish, NetworkId, PortProtocol};
use shoal_worker_core::EndpointInfo;
use tokio::sync::watch;

use super::{Asker, Live, LocalMember, LocalNetworks};
use crate::container::ContainerInterface;
use crate::executor::StandingEndpoint;
use crate::persons::guests::{GuestWishes, guest_wish};
use crate::persons::{LocalNetworkRecord, NetworkWish, PersonsError};

impl LocalNetworks {
    /// Makes a container's endpoint, and has its names known.
    pub(in crate::persons) async fn open_endpoint(
        &self,
        asker: Asker<'_>,
        wishes: &[NetworkWish],
        (ports, nameservers): (Vec<HostPort>, Vec<IpAddr>),
    ) -> Result<(StandingEndpoint, Vec<HostPort>), PersonsError> {
        self.must_be_free(&ports)?;
        let live = self.live().await?;
        let mut attachments = Vec::new();
        for wish in wishes {
            attachments.push(self.attachment(asker, wish).await?);
        }
        let is_led_out = self.needs_way_out(wishes);
        attachments.extend(is_led_out.then(Attachment::way_out));
        let request = EndpointRequest {
            container_id: asker.container.to_owned(),
            attachments,
            host_ports: ports,
            nameservers: nameservers.clone(),
            passing: Vec::new(),
        };
        let endpoint = live.networks.create_endpoint(request).await?;
        wishes.iter().for_each(|wish| self.publish("connect", wish.network, Some(asker.container)));
        self.inner.lock().nameservers.insert(asker.container.to_owned(), nameservers);
        self.join(asker, wishes, &endpoint).await?;
        let ports = endpoint.host_ports.clone();
        Ok((self.standing(endpoint, wishes), ports))
    }

    /// Takes it away: addresses, ports and names are free when this returns. Places on networks of the swarm are kept until
    /// they are given up.
    pub(in crate::persons) async fn close_endpoint(&self, container: &str) -> Result<(), PersonsError> {
        if let Some(live) = self.inner.live.get() {
            live.resolver.detach(container).await;
            live.networks.remove_endpoint(container).await?;
        }
        self.inner.guests.detached(container).await?;
        let left: Vec<AttachmentNetwork> = {
            let mut known = self.inner.lock();
            known.nameservers.remove(container);
            known.led_out.remove(container);
            let mut all = known.members.iter_mut();
            all.by_ref().filter_map(|(id, members)| members.remove(container).map(|_| *id)).collect()
        };
        left.into_iter().for_each(|network| self.publish("disconnect", network, Some(container)));
        self.show_names();
        Ok(())
    }

    /// A container is found by another name.
    pub(in crate::persons) fn rename(&self, container: &str, name: &str) {
        for members in self.inner.lock().members.values_mut() {
            if let Some(own) = members.get_mut(container).and_then(|member| member.names.first_mut()) {
                name.clone_into(own);
            }
        }
        self.inner.guests.rename(container, name);
        self.show_names();
    }

    /// Gives a running container a further network.
    pub(in crate::persons) async fn connect(
        &self,
        asker: Asker<'_>,
        wishes: &[NetworkWish],
        wish: &NetworkWish,
    ) -> Result<Vec<ContainerInterface>, PersonsError> {
        let live = self.live().await?;
        let all: Vec<NetworkWish> = wishes.iter().chain([wish]).cloned().collect();
        // It may be the very bridge that the container has already.
        self.end_way_out(live, asker, &all).await?;
        let attachment = self.attachment(asker, wish).await?;
        let connected = live.networks.connect(asker.container, attachment).await?;
        let endpoint = self.begin_way_out(live, asker, &all).await?.unwrap_or(connected);
        self.publish("connect", wish.network, Some(asker.container));
        self.join(asker, &all, &endpoint).await?;
        Ok(self.standing(endpoint, &all).interfaces)
    }

    /// Takes one away from it.
    pub(in crate::persons) async fn disconnect(
        &self,
        asker: Asker<'_>,
        wishes: &[NetworkWish],
        network: AttachmentNetwork,
    ) -> Result<Vec<ContainerInterface>, PersonsError> {
        let live = self.live().await?;
        let left: Vec<NetworkWish> = wishes.iter().filter(|wish| wish.network != network).cloned().collect();
        let disconnected = live.networks.disconnect(asker.container, network).await?;
        let ended = self.end_way_out(live, asker, &left).await?;
        let begun = self.begin_way_out(live, asker, &left).await?;
        let endpoint = begun.or(ended).unwrap_or(disconnected);
        self.publish("disconnect", network, Some(asker.container));
        if let Some(members) = self.inner.lock().members.get_mut(&network) {
            members.remove(asker.container);
        }
        self.join(asker, &left, &endpoint).await?;
        Ok(self.standing(endpoint, &left).interfaces)
    }

    /// After a start of the daemon: makes what is on disk, keeps the endpoints of these containers and no others. Gives
    /// those that stand.
    pub(in crate::persons) async fn restore(
        &self,
        containers: &[(String, String, Vec<NetworkWish>)],
    ) -> Result<Vec<String>, PersonsError> {
        let nothing = self.inner.lock().networks.is_empty() && containers.is_empty();
        if nothing && !self.inner.exec_root.exists() {
            return Ok(Vec::new());
        }
        let live = self.live().await?;
        let ids = containers.iter().map(|(id, ..)| id.clone()).collect();
        let kept = live.networks.adopt(ids).await?;
        for (container, endpoint) in &kept {
            let known = containers.iter().find(|(id, ..)| id == container);
            let Some((_, name, wishes)) = known else { continue };
            let asker = Asker { container, name };
            self.inner.lock().nameservers.insert(container.clone(), endpoint.nameservers.clone());
            for wish in wishes {
                let held = endpoint.addresses.iter().find(|(network, _)| *network == wish.network);
                let held = held.map(|(_, address)| address.address);
                self.guest_wish(asker, wish, held).map(|wish| self.inner.guests.wish(wish));
            }
            self.join(asker, wishes, endpoint).await?;
        }
        let swarm = self.inner.lock().swarm.clone();
        let on_swarm = |endpoint: &Endpoint| endpoint.addresses.iter().any(|(network, _)| overlay(*network).is_some());
        // What a former run led to the swarm's services stays until it is told where those are.
        if swarm.is_some() || !kept.iter().any(|(_, endpoint)| on_swarm(endpoint)) {
            let virtuals = swarm.map(|(_, virtuals)| virtuals).unwrap_or_default();
            live.networks.set_services(Vec::new(), virtuals).await?;
        }
        Ok(kept.into_iter().map(|(container, _)| container).collect())
    }

    /// A port on which a service of the swarm is answered would lead nobody to a container.
    fn must_be_free(&self, ports: &[HostPort]) -> Result<(), NetworkError> {
        let known = self.inner.lock();
        let taken = ports.iter().find_map(|port| Some((port, known.published.get(&(port.protocol, port.published))?)));
        let Some((port, service)) = taken else { return Ok(()) };
        let holder = format!("service {service}, which publishes it on every host");
        Err(NetworkError::PortTaken { port: port.published, protocol: port.protocol, holder })
    }

    /// Where names and virtual addresses of the swarm's networks lead from now on, and which ports are whose service's.
    pub(crate) async fn follow_swarm(
        &self,
        zones: Arc<Zones>,
        virtuals: Vec<VirtualService>,
        published: BTreeMap<(PortProtocol, u16), String>,
    ) -> Result<(), NetworkError> {
        {
            let mut known = self.inner.lock();
            (known.swarm, known.published) = (Some((zones, virtuals.clone())), published);
        }
        self.show_names();
        match self.inner.live.get() {
            Some(live) => live.networks.set_services(Vec::new(), virtuals).await,
            None => Ok(()),
        }
    }

    /// As [`Networks::verify`], for containers of persons.
    pub(crate) async fn verify(&self) -> Result<Vec<String>, NetworkError> {
        match self.inner.live.get() {
            Some(live) => live.networks.verify().await,
            None => Ok(Vec::new()),
        }
    }

    /// The host takes part in a swarm: see [`Guests::join`](crate::persons::guests::Guests::join).
    pub(in crate::persons) async fn join_swarm(
        &self,
        carrier: Networks,
        told: &BTreeMap<GuestId, Guest>,
        may_run: impl Fn(&str) -> bool,
    ) -> Result<watch::Receiver<Option<GuestWishes>>, NetworkError> {
        self.inner.guests.join(carrier, told, may_run).await
    }

    /// The host leaves its swarm: nobody is on its networks any more.
    pub(crate) async fn leave_swarm(&self) -> Result<(), NetworkError> {
        self.inner.guests.leave().await?;
        self.follow_swarm(Arc::default(), Vec::new(), BTreeMap::new()).await
    }

    /// It is known which containers a former run left: `coming` are those that run or will.
    pub(in crate::persons) fn settle(&self, coming: &BTreeSet<String>) {
        self.inner.guests.settle(coming);
    }

    /// Has the managers give a container its places on networks of the swarm. What it has, it keeps.
    pub(in crate::persons) async fn take_seats(
        &self,
        asker: Asker<'_>,
        wishes: &[NetworkWish],
    ) -> Result<(), PersonsError> {
        for wish in wishes.iter().filter_map(|wish| self.guest_wish(asker, wish, None)) {
            self.inner.guests.seat(wish).await?;
        }
        Ok(())
    }

    /// Keeps places for a container that comes again.
    pub(in crate::persons) fn reserve_seats(&self, asker: Asker<'_>, wishes: &[NetworkWish]) {
        for wish in wishes.iter().filter_map(|wish| self.guest_wish(asker, wish, None)) {
            self.inner.guests.wish(wish);
        }
    }

    /// Gives its places up: that on one network, or all.
    pub(in crate::persons) async fn give_up_seats(
        &self,
        container: &str,
        network: Option<AttachmentNetwork>,
    ) -> Result<(), NetworkError> {
        match network {
            None => self.inner.guests.withdraw(container, None).await,
            Some(AttachmentNetwork::Overlay(id)) => self.inner.guests.withdraw(container, Some(id)).await,
            Some(AttachmentNetwork::Bridge | AttachmentNetwork::Local(_)) => Ok(()),
        }
    }

    /// What the managers are asked for; `None` for a network of this host.
    fn guest_wish(&self, asker: Asker<'_>, wish: &NetworkWish, held: Option<IpAddr>) -> Option<GuestWish> {
        let address = held.or_else(|| wish.address.map(IpAddr::V4)).or_else(|| wish.address6.map(IpAddr::V6));
        Some(guest_wish(asker.container, overlay(wish.network)?, names(asker, wish), address))
    }

    async fn attachment(&self, asker: Asker<'_>, wish: &NetworkWish) -> Result<Attachment, PersonsError> {
        let options = EndpointOptions::read(&wish.options);
        let EndpointOptions { name, settings } =
            options.map_err(|error| PersonsError::Configuration(error.to_string()))?;
        let (further, mac) = (wish.link_local.clone(), wish.mac);
        let wished = InterfaceWish { further, mac, name, settings, ..InterfaceWish::default() };
        let AttachmentNetwork::Local(id) = wish.network else {
            let Some(guest) = self.guest_wish(asker, wish, None) else {
                return Ok(Attachment { network: wish.network, address: None, wish: wished });
            };
            let (id, seat) = (guest.network, self.inner.guests.seat(guest).await?);
            let live = self.live().await?;
            live.networks.borrow(id, seat.lent).await?;
            let swarm = self.inner.lock().swarm.clone();
            if let Some((_, virtuals)) = swarm {
                live.networks.set_services(Vec::new(), virtuals).await?;
            }
            return Ok(Attachment { network: wish.network, address: Some(seat.address), wish: wished });
        };
        // The network's prefix goes with it there.
        let address = wish.address.map(IpAddr::V4).map(Cidr::host);
        let wished = InterfaceWish { beside: wish.address6.map(IpAddr::V6), ..wished };
        Ok(Attachment { network: AttachmentNetwork::Local(id), address, wish: wished })
    }

    /// Whether the usual bridge must lead out, because only networks of the swarm would.
    fn needs_way_out(&self, wishes: &[NetworkWish]) -> bool {
        let leads_out = |wish: &NetworkWish| overlay(wish.network).is_none() && self.publishing(wish.network).0;
        let would = |wish: &NetworkWish| overlay(wish.network).is_some() && self.publishing(wish.network).0;
        wishes.iter().any(would) && !wishes.iter().any(leads_out)
    }

    async fn begin_way_out(
        &self,
        live: &Live,
        asker: Asker<'_>,
        wishes: &[NetworkWish],
    ) -> Result<Option<Endpoint>, PersonsError> {
        let has_one = self.inner.lock().led_out.contains(asker.container);
        if has_one || !self.needs_way_out(wishes) {
            return Ok(None);
        }
        Ok(Some(live.networks.connect(asker.container, Attachment::way_out()).await?))
    }

    async fn end_way_out(
        &self,
        live: &Live,
        asker: Asker<'_>,
        wishes: &[NetworkWish],
    ) -> Result<Option<Endpoint>, PersonsError> {
        let has_one = self.inner.lock().led_out.contains(asker.container);
        if !has_one || self.needs_way_out(wishes) {
            return Ok(None);
        }
        let endpoint = live.networks.disconnect(asker.container, AttachmentNetwork::Bridge).await?;
        self.inner.lock().led_out.remove(asker.container);
        Ok(Some(endpoint))
    }

    /// Notes a container's names where it is, and has the resolver answer it.
    async fn join(&self, asker: Asker<'_>, wishes: &[NetworkWish], endpoint: &Endpoint) -> Result<(), PersonsError> {
        let live = self.live().await?;
        let (mut networks, mut outside) = (Vec::new(), false);
        {
            let mut known = self.inner.lock();
            for (network, address) in &endpoint.addresses {
                match network {
                    AttachmentNetwork::Local(id) => {
                        networks.push(*id);
                        outside |= known.networks.get(id).is_some_and(|record| !record.spec.internal);
                    }
                    AttachmentNetwork::Overlay(id) => networks.push(*id),
                    AttachmentNetwork::Bridge => outside = true,
                }
                let Some(wish) = wishes.iter().find(|wish| wish.network == *network) else {
                    known.led_out.insert(asker.container.to_owned());
                    continue;
                };
                let beside = endpoint.beside.iter().find(|(one, _)| one == network).map(|(_, address)| *address);
                let member = LocalMember { names: names(asker, wish), address: *address, beside, mac: wish.mac };
                known.members.entry(*network).or_default().insert(asker.container.to_owned(), member);
            }
        }
        self.inner.guests.attached(asker.container, endpoint).await?;
        self.show_names();
        let nameservers = self.inner.lock().nameservers.get(asker.container).cloned().unwrap_or_default();
        let sockets = live.networks.open_resolver(asker.container).await?;
        live.resolver.attach(asker.container, sockets, Scope { networks, nameservers, outside }).await;
        Ok(())
    }

    pub(super) fn show_names(&self) {
        let Some(live) = self.inner.live.get() else { return };
        let known = self.inner.lock();
        let named = |record: &LocalNetworkRecord| NamedNetwork { name: record.spec.name.clone(), subnets: Vec::new() };
        let names = known.networks.iter().map(|(id, record)| (*id, named(record))).collect();
        let members = known.members.iter().filter_map(|(network, members)| match network {
            AttachmentNetwork::Local(id) => Some((*id, members)),
            // As in Docker, containers on the usual bridge know no names of each other; the swarm's are the managers' to say.
            AttachmentNetwork::Bridge | AttachmentNetwork::Overlay(_) => None,
        });
        let members = members.flat_map(|(id, members)| {
            members.values().flat_map(move |member| {
                let addresses = std::iter::once(member.address).chain(member.beside);
                addresses.map(move |own| (id, member.names.as_slice(), own.address))
            })
        });
        let of_swarm = known.members.keys().filter_map(|network| overlay(*network));
        let zones = known.swarm.as_ref().map(|(zones, _)| &**zones);
        live.resolver.set_zones(Zones::of_members(&names, members).with(zones, of_swarm));
    }

    fn standing(&self, endpoint: Endpoint, wishes: &[NetworkWish]) -> StandingEndpoint {
        let usual = self.inner.live.get().map(|live| live.bridge.2.address);
        let interface = |(network, address): &(AttachmentNetwork, Cidr)| {
            let wish = wishes.iter().find(|wish| wish.network == *network)?;
            let name = self.name_of(*network);
            let beside = endpoint.beside.iter().find(|(one, _)| one == network).map(|(_, address)| *address);
            let (network, gateway, gateway_beside) = match network {
                AttachmentNetwork::Bridge => ("bridge".to_owned(), usual, None),
                AttachmentNetwork::Overlay(id) => (id.to_string(), None, None),
                AttachmentNetwork::Local(id) => {
                    let known = self.inner.lock();
                    let record = known.networks.get(id);
                    let gateway = |own: Cidr| record.and_then(|record| record.gateway_in(own.address.is_ipv4()));
                    (id.to_string(), gateway(*address), beside.and_then(gateway))
                }
            };
            let name = name.unwrap_or_else(|| network.clone());
            let (address, aliases, mac) = (*address, wish.aliases.clone(), wish.mac);
            Some(ContainerInterface { network, name, address, beside, gateway, gateway_beside, aliases, mac })
        };
        let interfaces = endpoint.addresses.iter().filter_map(interface).collect();
        StandingEndpoint {
            info: EndpointInfo::default(),
            namespace: endpoint.netns_path,
            interfaces,
            host: endpoint.host,
        }
    }
}

/// What a container is found by on a network: its name, the beginning of its id, and aliases.
fn names(asker: Asker<'_>, wish: &NetworkWish) -> Vec<String> {
    let short = asker.container.chars().take(12).collect();
    [asker.name.to_owned(), short].into_iter().chain(wish.aliases.clone()).collect()
}

fn overlay(network: AttachmentNetwork) -> Option<NetworkId> {
    match network {
        AttachmentNetwork::Overlay(id) => Some(id),
        AttachmentNetwork::Bridge | AttachmentNetwork::Local(_) => None,
    }
}
