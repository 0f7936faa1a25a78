//! The workload of standalone containers on swarm networks. They attach and detach at random, and outlive their host's
//! daemon.

use shoal_proto::model::{AttachmentId, AttachmentSpec, Id, NetworkId};

use super::FaultTest;
use crate::network::HostId;
use crate::world::World;

impl World<FaultTest> {
    /// Occasionally adds or removes an attachment during the fault phase. Attachments to removed networks are always
    /// dropped.
    pub(super) fn change_attachments(&mut self, host: HostId) {
        let networks = &self.scenario.checks.history.committed().networks;
        let attachable = networks
            .values()
            .filter(|network| network.spec.attachable && !network.spec.ingress);
        let attachable: Vec<NetworkId> = attachable.map(|network| network.id).collect();
        let attachments = &mut self.hosts[host.0].kernel.attachments;
        let before = attachments.clone();
        attachments.retain(|_, request| attachable.contains(&request.network));
        if self.scenario.phase.is_chaos() && self.rng.chance(10) {
            let present: Vec<AttachmentId> = attachments.keys().copied().collect();
            let candidate = self.rng.one_of(&present);
            if let Some(leaving) = candidate
                && self.rng.chance(500)
            {
                attachments.remove(leaving);
            } else {
                let id = AttachmentId::from_random(u128::from(self.rng.number(0..u64::MAX)));
                if let Some(network) = self.rng.one_of(&attachable) {
                    attachments.insert(id, attachment_spec(id, *network));
                }
            }
        }
        if *attachments != before {
            self.feed_attachments(host);
        }
    }
}

fn attachment_spec(id: AttachmentId, network: NetworkId) -> AttachmentSpec {
    let container = id.to_string();
    let names = vec![container.clone(), "guest".to_owned()];
    AttachmentSpec {
        network,
        container,
        names,
        address: None,
    }
}
