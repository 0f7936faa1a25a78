//! The actor that owns membership: one request or event at a time.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use shoal_manager::ManagerEnd;
use shoal_manager::tls::ManagerConnector;
use shoal_proto::model::{NodeDescription, NodeId, Role};
use shoal_worker::{SwarmSession, WorkerEvent, WorkerHandle};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::address::{AddressError, AddressFlags, host_addresses, towards};
use super::dial::Connector;
use super::handle::Request;
use super::join;
use super::member::{ManagerEvent, Member, Start};
use super::state::{StateFile, SwarmState};
use super::watch::AddressWatch;
use super::{InitParameters, JoinParameters, LOCKED, Membership, SwarmError, SwarmHandle, SwarmView};
use crate::identity::{EnrollError, Enrolled, Vault, enroll};
use crate::limits::{LEAVE_TIMEOUT, RENEW_RETRY, RENEWAL_LOOK, SWARM_REQUESTS};

/// Owns membership.
#[derive(Debug)]
pub struct SwarmNode {
    pub(super) directory: PathBuf,
    pub(super) advertise_default: Option<String>,
    pub(super) description: NodeDescription,
    pub(super) state_file: StateFile,
    pub(super) worker: WorkerHandle,
    events: mpsc::Receiver<WorkerEvent>,
    requests: mpsc::Receiver<Request>,
    view: watch::Sender<Arc<SwarmView>>,
    pub(super) member: Option<Member>,
    /// In place of a member.
    pub(super) locked: Option<Locked>,
    error: String,
    /// Why the manager that should run does not.
    pub(super) manager_failure: String,
    /// The managers said that this node is none of the swarm any more.
    removed: bool,
    /// A manager has taken this node up since it joined.
    served: bool,
    /// Looks for managers on this host's links.
    pub(super) seeking: JoinSet<Vec<SocketAddr>>,
    /// Draws the moment of renewal within its span, once: a node must not draw again at each look.
    renewal_draw: u64,
}

/// What the actor stands on.
#[derive(Debug)]
pub struct SwarmNodeConfig {
    /// `<data-root>/swarm`.
    pub directory: PathBuf,
    /// The daemon's default for `--advertise-addr`.
    pub advertise_default: Option<String>,
    /// What this node says of itself.
    pub description: NodeDescription,
}

impl SwarmNode {
    /// The actor and its handle; nothing runs until [`SwarmNode::run`].
    #[must_use]
    pub fn new(
        config: SwarmNodeConfig,
        worker: WorkerHandle,
        events: mpsc::Receiver<WorkerEvent>,
    ) -> (Self, SwarmHandle) {
        let (requests_in, requests) = mpsc::channel(SWARM_REQUESTS);
        let (view, view_out) = watch::channel(Arc::new(SwarmView::default()));
        let node = Self {
            state_file: StateFile::new(&config.directory),
            directory: config.directory,
            advertise_default: config.advertise_default,
            description: config.description,
            worker,
            events,
            requests,
            view,
            member: None,
            locked: None,
            error: String::new(),
            manager_failure: String::new(),
            removed: false,
            served: false,
            seeking: JoinSet::new(),
            renewal_draw: rand::rng().random(),
        };
        (node, SwarmHandle { requests: requests_in, view: view_out })
    }

    /// Takes up the swarm that this node was in, then serves requests until told to stop.
    pub async fn run(mut self) {
        if let Err(error) = self.resume().await {
            tracing::error!(error = &error as &dyn std::error::Error, "this node can't serve its swarm");
            let cause = shoal_api::ApiError::from_source(&error).message;
            self.error = format!("{cause}; mend that and restart shoald, or leave the swarm with --force");
        }
        self.show();
        // A certificate that ended while this node was off is in the way of everything else.
        let has_ended = self.member.as_ref().is_some_and(|member| member.identity.has_ended());
        let first = if has_ended { Duration::ZERO } else { self.until_renewal() };
        let mut renewal = Box::pin(tokio::time::sleep(first));
        let watch = AddressWatch::open();
        if let Err(error) = &watch {
            tracing::warn!(%error, "a change of this host's addresses is not seen before the next start");
        }
        let mut watch = watch.ok();
        self.follow_host().await;
        loop {
            tokio::select! {
                request = self.requests.recv() => match request {
                    None => break,
                    Some(Request::Stop(done)) => {
                        self.stop().await;
                        // Whoever asked may have gone.
                        let _asker = done.send(());
                        break;
                    }
                    Some(request) => self.serve(request).await,
                },
                Some(event) = self.events.recv() => self.follow(event).await,
                event = manager_event(&mut self.member) => match event {
                    ManagerEvent::Ended(end) => self.take_end(end),
                    ManagerEvent::Lock(key) => self.relock(key).await,
                },
                () = &mut renewal => self.keep_up().await,
                news = address_news(&watch) => match news {
                    Ok(()) => self.follow_host().await,
                    Err(error) => {
                        tracing::warn!(%error, "changes of this host's addresses are not seen any longer");
                        watch = None;
                    }
                },
                Some(found) = self.seeking.join_next() => self.take_found(found.unwrap_or_default()).await,
            }
            renewal.as_mut().reset(tokio::time::Instant::now() + self.until_renewal());
            self.show();
        }
    }

    pub(super) fn note_manager_failure(&mut self, error: &(dyn std::error::Error + 'static)) {
        let cause = shoal_api::ApiError::from_source(error).message;
        let text =
            format!("this host's manager does not run and is tried again every {}s: {cause}", RENEW_RETRY.as_secs());
        if self.manager_failure != text {
            tracing::error!(error, "this host's manager does not run");
            self.manager_failure = text;
        }
    }

    fn take_end(&mut self, end: ManagerEnd) {
        if let ManagerEnd::Failed(error) = end {
            self.note_manager_failure(&error);
        }
    }

    /// What is done when its time has come: the manager again that failed, else the next certificate.
    async fn keep_up(&mut self) {
        if !self.manager_failure.is_empty() {
            self.restart_manager().await;
        } else if self.wants_certificate() {
            self.renew().await;
        }
    }

    async fn serve(&mut self, request: Request) {
        match request {
            Request::Init(parameters, reply) => {
                let outcome = self.init(*parameters).await;
                self.show();
                drop(reply.send(outcome));
            }
            Request::Recover(parameters, reply) => {
                let outcome = self.recover(&parameters).await;
                self.show();
                drop(reply.send(outcome));
            }
            Request::Restore(parameters, reply) => {
                let outcome = self.restore(*parameters).await;
                self.show();
                drop(reply.send(outcome));
            }
            Request::Join(parameters, reply) => {
                let outcome = self.join(*parameters).await;
                self.show();
                drop(reply.send(outcome));
            }
            Request::Leave(reply) => {
                let outcome = self.leave().await;
                self.show();
                drop(reply.send(outcome));
            }
            Request::Unlock(key, reply) => {
                let outcome = self.unlock(&key).await;
                self.show();
                drop(reply.send(outcome));
            }
            Request::Stop(done) => {
                let _asker = done.send(());
            }
        }
    }

    async fn init(&mut self, parameters: InitParameters) -> Result<NodeId, SwarmError> {
        self.must_be_outside()?;
        let mut state = self.state_here(&parameters.addresses)?;
        state.managers = vec![state.advertise.to_string()];
        let (enrolled, init) = join::found(parameters, &state, self.description.clone()).await?;
        let node = enrolled.credentials.holder.node;
        self.become_member(enrolled, state, Start::Bootstrap(Box::new(init))).await?;
        Ok(node)
    }

    async fn join(&mut self, parameters: JoinParameters) -> Result<(), SwarmError> {
        self.must_be_outside()?;
        let mut state = match self.state_here(&parameters.addresses) {
            Err(several @ SwarmError::Address(AddressError::Several(_))) => {
                let advertise = towards(&parameters.remotes).await.ok_or(several)?.to_string();
                self.state_here(&AddressFlags { advertise, ..parameters.addresses })?
            }
            state => state?,
        };
        let mut outcome = Err(SwarmError::NoRemote);
        for remote in &parameters.remotes {
            match enroll(remote, &parameters.token, parameters.availability).await {
                Ok(enrolled) => {
                    outcome = Ok(enrolled);
                    break;
                }
                Err(error @ (EnrollError::Unreachable { .. } | EnrollError::TimedOut(_))) => {
                    outcome = Err(error.into())
                }
                Err(refused) => return Err(refused.into()),
            }
        }
        state.managers = parameters.remotes;
        self.become_member(outcome?, state, Start::Join).await
    }

    /// Certificates first, then the manager, the state file last: a crash before it leaves a node in no swarm.
    pub(super) async fn become_member(
        &mut self,
        enrolled: Enrolled,
        state: SwarmState,
        start: Start,
    ) -> Result<(), SwarmError> {
        self.state_file.forget()?;
        let vault = Vault::create(&self.directory, &enrolled)?;
        let mut member = Member::new(&self.directory, vault, enrolled.credentials, state)?;
        member.identity.clock().set(enrolled.time);
        if member.role() == Role::Manager
            && let Err(error) = member.start_manager(start).await
        {
            self.state_file.forget()?;
            return Err(error);
        }
        self.state_file.store(&member.state)?;
        self.error.clear();
        self.served = false;
        self.member = Some(member);
        self.serve_swarm().await
    }

    /// Puts the worker to the swarm's service.
    pub(super) async fn serve_swarm(&self) -> Result<(), SwarmError> {
        let Some(member) = &self.member else { return Ok(()) };
        let holder = member.identity.current().holder;
        let session = SwarmSession {
            node: holder.node,
            managers: member.state.managers.clone(),
            data_path_address: member.state.data_path,
            connect: Arc::new(Connector {
                tls: ManagerConnector::new(&member.tls.client),
                state: member.state.clone(),
                role: holder.role,
            }),
            certificate: member.identity.current().certificate.clone(),
        };
        self.worker.join_swarm(session).await.map_err(|error| SwarmError::Worker(Box::new(error)))
    }

    async fn leave(&mut self) -> Result<(), SwarmError> {
        if self.is_outside() {
            return Err(SwarmError::NotMember);
        }
        if let Some(member) = &self.member
            && let Some(manager) = &member.manager
        {
            // Out of the consensus in order if that can be; a manager that just goes counts against the quorum.
            match tokio::time::timeout(LEAVE_TIMEOUT, manager.handle().leave()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, "left without the other managers' consent"),
                Err(_) => tracing::warn!("left without the other managers' consent: they did not answer"),
            }
        }
        self.worker.leave_swarm().await.map_err(|error| SwarmError::Worker(Box::new(error)))?;
        if let Some(mut member) = self.member.take() {
            member.stop_manager().await;
        }
        self.locked = None;
        self.error.clear();
        self.manager_failure.clear();
        self.removed = false;
        Ok(self.state_file.forget()?)
    }

    async fn follow(&mut self, event: WorkerEvent) {
        match event {
            WorkerEvent::Managers(managers) => self.remember_managers(managers),
            WorkerEvent::RoleWanted(role) => {
                self.served = true;
                if self.member.as_ref().is_some_and(|member| member.role() != role) {
                    self.renew().await;
                }
            }
            WorkerEvent::Authority(authority) => {
                if self.member.as_mut().is_some_and(|member| member.follow_authority(authority)) {
                    self.renew().await;
                }
            }
            WorkerEvent::CertificateRefused => {
                // A new one that is refused as well is not what is wrong: that manager's clock is.
                if self.member.as_ref().is_some_and(|member| !member.has_renewed_within(RENEWAL_LOOK)) {
                    self.renew().await;
                }
            }
            WorkerEvent::Removed => self.removed = true,
            WorkerEvent::NoLeader => self.seek(),
        }
    }

    fn remember_managers(&mut self, managers: Vec<String>) {
        // Whoever gets the managers' list has a session, and is of the swarm.
        self.removed = false;
        let Some(member) = &mut self.member else { return };
        if managers.is_empty() || member.state.managers == managers {
            return;
        }
        member.state.managers = managers;
        if let Err(error) = self.state_file.store(&member.state) {
            tracing::warn!(error = &error as &dyn std::error::Error, "the managers' addresses were not remembered");
        }
        self.introduce();
    }

    /// Gets the next certificate, and runs or ends the manager as its role says.
    pub(super) async fn renew(&mut self) {
        let Some(member) = &mut self.member else { return };
        let before = member.role();
        let certificate = member.identity.current().certificate_pem.clone();
        let outcome = match member.renew().await {
            Ok(Role::Manager) if member.manager.is_none() => member.start_manager(Start::Join).await,
            Ok(Role::Worker) if before == Role::Manager => {
                member.retire_manager().await;
                self.manager_failure.clear();
                Ok(())
            }
            Ok(_) => Ok(()),
            Err(error) => Err(error),
        };
        if let Err(error) = &outcome {
            tracing::warn!(error = error as &dyn std::error::Error, "the certificate was not renewed");
        }
        let after = member.role();
        if before != after {
            tracing::info!(?before, ?after, "this node's role changed");
        }
        if member.identity.current().certificate_pem != certificate
            && let Err(error) = self.serve_swarm().await
        {
            tracing::error!(error = &error as &dyn std::error::Error, "the worker did not follow");
        }
    }

    /// Whether the present certificate is not good enough, or a manager should run and does not.
    fn wants_certificate(&self) -> bool {
        let Some(member) = &self.member else { return false };
        let lacks_manager = member.role() == Role::Manager && member.manager.is_none();
        lacks_manager || member.owes_renewal || member.is_outdated() || self.until_late(member).is_zero()
    }

    /// How long the present certificate is good enough by this host's clock.
    fn until_late(&self, member: &Member) -> Duration {
        member.identity.current().validity.renew_at(self.renewal_draw).since(join::now())
    }

    /// How long until that is looked at. The clock may be set meanwhile, so that is not left to one long sleep.
    fn until_renewal(&self) -> Duration {
        match &self.member {
            None => RENEWAL_LOOK,
            Some(_) if self.wants_certificate() => RENEW_RETRY,
            Some(member) => self.until_late(member).clamp(RENEW_RETRY, RENEWAL_LOOK),
        }
    }

    async fn stop(&mut self) {
        if let Some(member) = &mut self.member {
            member.stop_manager().await;
        }
    }

    pub(super) fn must_be_outside(&self) -> Result<(), SwarmError> {
        if self.is_outside() { Ok(()) } else { Err(SwarmError::Member) }
    }

    /// Whether this node is in no swarm, not even in one that it can't serve.
    pub(super) fn is_outside(&self) -> bool {
        self.member.is_none() && self.locked.is_none() && self.error.is_empty()
    }

    /// The manager runs again, and this node is of the swarm.
    pub(super) fn note_recovery(&mut self) {
        self.manager_failure.clear();
        self.removed = false;
    }

    /// What this node would be in a swarm; it knows no managers yet.
    pub(super) fn state_here(&self, flags: &AddressFlags) -> Result<SwarmState, SwarmError> {
        Ok(SwarmState::on_host(flags, self.advertise_default.as_deref(), &host_addresses())?)
    }

    fn show(&self) {
        let view = match &self.member {
            None if let Some(locked) = &self.locked => SwarmView {
                membership: Membership::Locked,
                node: Some(locked.node),
                role: Role::Manager,
                address: locked.state.advertise.ip().to_string(),
                error: LOCKED.to_owned(),
                ..SwarmView::default()
            },
            None if self.error.is_empty() => SwarmView { membership: Membership::Inactive, ..SwarmView::default() },
            None => SwarmView { membership: Membership::Error, error: self.error.clone(), ..SwarmView::default() },
            Some(member) => {
                let holder = member.identity.current().holder;
                let error = if self.removed { REMOVED } else { &self.manager_failure };
                SwarmView {
                    membership: if error.is_empty() { Membership::Active } else { Membership::Error },
                    node: Some(holder.node),
                    role: holder.role,
                    address: member.state.advertise.ip().to_string(),
                    managers: member.state.managers.clone(),
                    served: self.served,
                    manager: member.manager.as_ref().map(shoal_manager::Manager::handle),
                    unlock_key: member.vault.unlock_key().cloned(),
                    error: error.to_owned(),
                }
            }
        };
        self.view.send_replace(Arc::new(view));
    }
}

/// Waits until something becomes of a member's manager by itself; for ever where there is none.
async fn manager_event(member: &mut Option<Member>) -> ManagerEvent {
    match member {
        Some(member) => member.manager_event().await,
        None => std::future::pending().await,
    }
}

/// Waits until this host's addresses change; for ever where that can't be seen.
async fn address_news(watch: &Option<AddressWatch>) -> std::io::Result<()> {
    match watch {
        Some(watch) => watch.changed().await,
        None => std::future::pending().await,
    }
}

/// What is wrong with a node that the managers removed.
const REMOVED: &str =
    "This node was removed from the swarm: its tasks were stopped. Leave the swarm and join it again.";

/// A manager whose keys are sealed.
#[derive(Debug)]
pub(super) struct Locked {
    pub(super) node: NodeId,
    pub(super) state: SwarmState,
}
