//! Persons' containers on networks of the swarm: what the managers are asked for, and what they gave.
//!
//! Owns the wishes, all of which the worker's core tells the leader whenever that has others, and which ports of the swarm's bridges
//! are such containers'. Leaves interfaces to `endpoints`. Invariant: a wish stands from before a container gets its
//! address until after it gave it up, and one that was given up never comes back under its id.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use shoal_network::{
    AttachmentNetwork, Endpoint, GuestPort, GuestPorts, LentNetwork, NetworkError, NetworkPlanInput, Networks,
};
use shoal_proto::model::{
    AssignmentSet, Cidr, Guest, GuestId, GuestPlace, GuestWish, Id, NetworkAssignment, NetworkId,
};
use tokio::sync::watch;
use tokio::time::timeout;

use super::PersonsError;
use super::limits::SEAT_WAIT;

/// All that persons' containers wish of the swarm's networks.
pub(crate) type GuestWishes = Arc<BTreeMap<GuestId, GuestWish>>;

#[derive(Debug)]
pub(super) struct Guests {
    /// What the managers said last.
    told: watch::Sender<Arc<AssignmentSet>>,
    /// For the worker's core; `None` until it is known what a former run left.
    wished: watch::Sender<Option<GuestWishes>>,
    /// Who carries the swarm's networks, while this host is in one.
    carrier: watch::Sender<Option<Networks>>,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    wishes: BTreeMap<GuestId, GuestWish>,
    is_settled: bool,
    ports: GuestPorts,
}

/// A container's place on a network of the swarm.
#[derive(Debug)]
pub(super) struct Seat {
    pub(super) address: Cidr,
    pub(super) lent: LentNetwork,
}

impl Guests {
    pub(super) fn new(told: watch::Sender<Arc<AssignmentSet>>) -> Self {
        Self { told, wished: watch::Sender::default(), carrier: watch::Sender::default(), known: Mutex::default() }
    }

    /// What is known of a network of the swarm: that it stands here, or may be joined.
    pub(super) fn name_of(&self, network: NetworkId) -> Option<String> {
        let told = self.told.borrow();
        let standing = told.networks.get(&network).map(|network| network.name.clone());
        standing.or_else(|| told.attachable.get(&network).cloned())
    }

    /// Whether a network that stands here has no way out.
    pub(super) fn is_internal(&self, network: NetworkId) -> bool {
        self.told.borrow().networks.get(&network).is_some_and(|network| network.internal)
    }

    /// The host takes part in a swarm. `told` are its guests as the managers had them last; those of containers that
    /// `may_run` keep their places. Answers what the worker's core has to know.
    pub(super) async fn join(
        &self,
        carrier: Networks,
        told: &BTreeMap<GuestId, Guest>,
        may_run: impl Fn(&str) -> bool,
    ) -> Result<watch::Receiver<Option<GuestWishes>>, NetworkError> {
        {
            let mut known = self.lock();
            for (id, Guest { wish, .. }) in told.iter().filter(|(_, guest)| may_run(&guest.wish.container)) {
                let before = known.wishes.len();
                known.wishes.retain(|_, other| !is_same(other, wish));
                // Once it is settled who there is, nobody else comes back.
                if !known.is_settled || known.wishes.len() < before {
                    known.wishes.insert(*id, wish.clone());
                }
            }
            self.show(&known);
        }
        let ports = self.lock().ports.clone();
        carrier.set_guests(ports).await?;
        self.carrier.send_replace(Some(carrier));
        Ok(self.wished.subscribe())
    }

    /// The host leaves the swarm: nobody holds its networks any more.
    pub(super) async fn leave(&self) -> Result<(), NetworkError> {
        let carrier = self.carrier.send_replace(None);
        {
            let mut known = self.lock();
            known.ports.clear();
            known.wishes.clear();
            self.show(&known);
        }
        match carrier {
            Some(carrier) => carrier.set_guests(GuestPorts::new()).await,
            None => Ok(()),
        }
    }

    /// It is known which containers a former run left: `coming` are those that run or will.
    pub(super) fn settle(&self, coming: &BTreeSet<String>) {
        let mut known = self.lock();
        known.wishes.retain(|_, wish| coming.contains(&wish.container));
        known.is_settled = true;
        self.show(&known);
    }

    /// Notes a wish; one for the same container and network is amended.
    pub(super) fn wish(&self, wish: GuestWish) -> GuestId {
        let mut known = self.lock();
        let same = known.wishes.iter_mut().find(|(_, other)| is_same(other, &wish));
        let id = match same {
            Some((id, other)) => {
                other.names = wish.names;
                *id
            }
            None => {
                let id = GuestId::from_random(rand::random());
                known.wishes.insert(id, wish);
                id
            }
        };
        self.show(&known);
        id
    }

    /// Gives up a container's wishes, that for one network or all, and ports that it was about to get.
    pub(super) async fn withdraw(&self, container: &str, network: Option<NetworkId>) -> Result<(), NetworkError> {
        let is_meant = |of: &str, on: NetworkId| of == container && network.is_none_or(|network| network == on);
        let mut ports = self.ports();
        ports.retain(|(on, _), port| port.link.is_some() || !is_meant(&port.container, *on));
        ports.retain(|_, port| port.container == container);
        self.set_ports(container, ports).await?;
        let mut known = self.lock();
        known.wishes.retain(|_, wish| !is_meant(&wish.container, wish.network));
        self.show(&known);
        Ok(())
    }

    /// A container is found by another name.
    pub(super) fn rename(&self, container: &str, name: &str) {
        let mut known = self.lock();
        for wish in known.wishes.values_mut().filter(|wish| wish.container == container) {
            if let Some(own) = wish.names.first_mut() {
                name.clone_into(own);
            }
        }
        self.show(&known);
    }

    /// A place on a network, asked of the managers unless the container has it; refused in Docker's words.
    pub(super) async fn seat(&self, wish: GuestWish) -> Result<Seat, PersonsError> {
        let (container, network) = (wish.container.clone(), wish.network);
        let refused = |reason: String| {
            let mut known = self.lock();
            known.wishes.retain(|_, wish| (&wish.container, wish.network) != (&container, network));
            self.show(&known);
            PersonsError::Unseated { network: self.name_of(network).unwrap_or_else(|| network.to_string()), reason }
        };
        let (carrier, guest, assignment) = match timeout(SEAT_WAIT, self.decided(wish)).await {
            Ok(decided) => decided?,
            Err(_) => {
                let reason =
                    "no manager of the swarm gave it an address in time: look whether one leads, and try again";
                return Err(refused(reason.to_owned()));
            }
        };
        let (address, assignment) = match (guest, assignment) {
            (GuestPlace::Given(address), Some(assignment)) => (address, assignment),
            (GuestPlace::Refused(reason), _) => return Err(refused(reason)),
            (GuestPlace::Given(_) | GuestPlace::Awaited, _) => return Err(refused("the network is gone".to_owned())),
        };
        let port = GuestPort { container: container.clone(), link: None, namespace: None };
        self.lock().ports.entry((network, address.address)).or_insert(port);
        // Held first: then nobody takes the network away once it stands.
        carrier.set_guests(self.ports()).await?;
        carrier.ensure_network(NetworkPlanInput::assigned(network, &assignment)).await?;
        Ok(Seat { address, lent: carrier.lend(network).await? })
    }

    /// Waits until the managers have decided on a wish.
    async fn decided(
        &self,
        wish: GuestWish,
    ) -> Result<(Networks, GuestPlace, Option<NetworkAssignment>), PersonsError> {
        let ended = |_| NetworkError::Stopped;
        let mut carrier = self.carrier.subscribe();
        let carrier = carrier.wait_for(Option::is_some).await.map_err(ended)?.clone().ok_or(NetworkError::Stopped)?;
        let network = wish.network;
        let id = self.wish(wish);
        let place = |set: &AssignmentSet| set.guests.get(&id).map(|guest| guest.place.clone()).unwrap_or_default();
        let mut told = self.told.subscribe();
        let told = Arc::clone(&*told.wait_for(|set| place(set) != GuestPlace::Awaited).await.map_err(ended)?);
        Ok((carrier, place(&told), told.networks.get(&network).cloned()))
    }

    /// A container's endpoint stands, or has changed: which ports of the swarm's bridges are its own.
    pub(super) async fn attached(&self, container: &str, endpoint: &Endpoint) -> Result<(), NetworkError> {
        let on_swarm = |((network, address), link): (&(AttachmentNetwork, Cidr), &String)| match network {
            AttachmentNetwork::Overlay(id) => {
                let (link, namespace) = (Some(link.clone()), Some(endpoint.netns_path.clone()));
                let port = GuestPort { container: container.to_owned(), link, namespace };
                Some(((*id, address.address), port))
            }
            AttachmentNetwork::Bridge | AttachmentNetwork::Local(_) => None,
        };
        let ports: GuestPorts = endpoint.addresses.iter().zip(&endpoint.links).filter_map(on_swarm).collect();
        self.set_ports(container, ports).await
    }

    /// It is gone.
    pub(super) async fn detached(&self, container: &str) -> Result<(), NetworkError> {
        self.set_ports(container, GuestPorts::new()).await
    }

    async fn set_ports(&self, container: &str, ports: GuestPorts) -> Result<(), NetworkError> {
        let is_news = {
            let mut known = self.lock();
            let before = known.ports.clone();
            known.ports.retain(|_, port| port.container != container);
            known.ports.extend(ports);
            known.ports != before
        };
        let carrier = self.carrier.borrow().clone();
        match carrier {
            Some(carrier) if is_news => carrier.set_guests(self.ports()).await,
            _ => Ok(()),
        }
    }

    fn ports(&self) -> GuestPorts {
        self.lock().ports.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn show(&self, known: &Known) {
        if known.is_settled {
            self.wished.send_if_modified(|shown| {
                let is_news = shown.as_deref() != Some(&known.wishes);
                if is_news {
                    *shown = Some(Arc::new(known.wishes.clone()));
                }
                is_news
            });
        }
    }
}

/// The wish of one container for one network.
pub(super) fn guest_wish(
    container: &str,
    network: NetworkId,
    names: Vec<String>,
    address: Option<IpAddr>,
) -> GuestWish {
    GuestWish { network, container: container.to_owned(), names, address }
}

fn is_same(one: &GuestWish, other: &GuestWish) -> bool {
    (&one.container, one.network) == (&other.container, other.network)
}
