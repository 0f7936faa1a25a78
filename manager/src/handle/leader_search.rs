//! Asks the other managers whether they have a leader. A manager whose link is slow, or works in only one direction, may
//! know of none although the swarm has one.

use std::time::Instant;

use futures_util::future::join_all;
use shoal_proto::model::ControlRequest;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::ManagerHandle;
use crate::leader_client::{ForwardError, LeaderClient};
use crate::limits::{CONNECT_TIMEOUT, LEADER_SEARCH_TIMEOUT};

/// The result of a search for a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OtherManagers {
    /// One has confirmed its leadership with a quorum.
    HaveLeader,
    /// A quorum of managers either name a leader, or accept connections but do not reply in time.
    MayHaveLeader,
    LackLeader,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    Leads,
    /// It names another leader, or accepts connections but does not reply in time.
    MayFollow,
    /// It has no leader, or is no manager of this swarm, or cannot be reached.
    Other,
}

impl ManagerHandle {
    /// Takes at most [`LEADER_SEARCH_TIMEOUT`].
    pub async fn search_for_leader(&self) -> OtherManagers {
        let mut voters = self.local_status().members;
        voters.retain(|member| member.is_voter);
        let quorum = voters.len() / 2 + 1;
        voters.retain(|other| other.member.node != self.node());
        let answers = join_all(voters.iter().map(|other| self.ask(&other.member.address))).await;
        if answers.contains(&Answer::Leads) {
            OtherManagers::HaveLeader
        } else if answers.iter().filter(|answer| **answer == Answer::MayFollow).count() >= quorum {
            OtherManagers::MayHaveLeader
        } else {
            OtherManagers::LackLeader
        }
    }

    async fn ask(&self, address: &str) -> Answer {
        // A connection that has stalled before this call may fail at once, which would look like a refusal.
        let new_client = LeaderClient::new(self.connector().clone());
        let call = async {
            let began = Instant::now();
            let request = ControlRequest::GetCluster;
            let reply = new_client.call(address, &request, None, LEADER_SEARCH_TIMEOUT);
            let reply = timeout(LEADER_SEARCH_TIMEOUT, reply).await;
            (reply, began.elapsed())
        };
        let connection = timeout(LEADER_SEARCH_TIMEOUT, TcpStream::connect(address));
        let ((reply, duration), connection) = tokio::join!(call, connection);
        let is_listening = matches!(connection, Ok(Ok(_)));
        match reply {
            Ok(Ok(Ok(_))) => Answer::Leads,
            Ok(Err(ForwardError::NotLeader(_))) => Answer::MayFollow,
            Ok(_) | Err(_) if is_listening && duration >= CONNECT_TIMEOUT => Answer::MayFollow,
            Ok(_) | Err(_) => Answer::Other,
        }
    }
}
