//! Tracks the overlay attachments that standalone containers request, and sends them to the leader whenever its copy
//! differs.
//!
//! The shell manages the containers and supplies the requests. Invariant: a network is not removed while a container is
//! attached.

use std::collections::BTreeMap;
use std::net::IpAddr;

use shoal_proto::model::{AssignmentSet, AttachmentId, AttachmentSpec, NetworkId, StandaloneAttachment};

use crate::Action;

/// The requested attachments and the leader's copy of them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Attachments {
    requested: BTreeMap<AttachmentId, AttachmentSpec>,
    /// The leader's copy in this session; `None` until the leader has sent it.
    reported: Option<BTreeMap<AttachmentId, AttachmentSpec>>,
}

impl Attachments {
    /// Replaces the complete set of requests.
    pub(crate) fn set_requests(&mut self, requests: BTreeMap<AttachmentId, AttachmentSpec>) {
        self.requested = requests;
    }

    /// Forgets the leader's copy when a session starts or ends.
    pub(crate) fn reset_session(&mut self) {
        self.reported = None;
    }

    /// Returns the report to send if the leader's copy differs. Until the first report of a session, the leader's copy
    /// is taken to be `assigned`, the attachments in its assignments.
    pub(crate) fn report(&mut self, assigned: &BTreeMap<AttachmentId, StandaloneAttachment>) -> Option<Action> {
        let assigned_specs = || {
            assigned
                .iter()
                .map(|(id, attachment)| (*id, attachment.spec.clone()))
                .collect()
        };
        let reported = self.reported.get_or_insert_with(assigned_specs);
        if *reported == self.requested {
            return None;
        }
        reported.clone_from(&self.requested);
        Some(Action::ReportAttachments(self.requested.clone()))
    }

    /// Returns whether a standalone container is attached, or about to attach, to a network.
    pub(crate) fn uses_network(&self, network: NetworkId) -> bool {
        self.requested.values().any(|request| request.network == network)
    }
}

/// Returns the DNS names of the local and remote standalone containers on this host's networks.
pub(crate) fn attachment_names(set: &AssignmentSet) -> BTreeMap<(NetworkId, IpAddr), Vec<String>> {
    let mut found = BTreeMap::new();
    for ((network, _), peer) in set.peers.iter() {
        for (address, names) in &peer.standalone_names {
            found.insert((network, *address), names.clone());
        }
    }
    for attachment in set.attachments.values() {
        if let Some(assigned) = attachment.address() {
            found.insert(
                (attachment.spec.network, assigned.address),
                attachment.spec.names.clone(),
            );
        }
    }
    found
}
