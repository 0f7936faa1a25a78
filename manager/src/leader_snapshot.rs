//! A copy of the leader's state for monitoring, which can be examined and analyzed off the driver's thread.

use std::sync::Arc;

use shoal_manager_core::dry_run;
use shoal_manager_core::limits::DRY_RUN_TASKS_MAX;
use shoal_manager_core::reconcile::membership::{MemberHealth, MembersView};
use shoal_manager_core::store::Tables;
use shoal_proto::model::{
    ControlReply, ControlRequest, Node, ProblemView, Reachability, ServiceView, Survival, Task, Timestamp,
};

use crate::driver::CommitLatency;
use crate::handle::ManagerHandle;

/// The swarm as its leader sees it.
#[derive(Debug)]
pub struct LeaderSnapshot {
    /// The services, with the task counts that `service ls` shows.
    pub services: Vec<ServiceView>,
    /// All current problems, including those that another problem explains.
    pub problems: Vec<ProblemView>,
    tables: Tables,
    members: MembersView,
}

impl ManagerHandle {
    /// Returns a snapshot once a quorum has confirmed that this manager is the leader, so that two managers never both
    /// return one. Returns `None` on any other manager.
    pub async fn leader_snapshot(&self) -> Option<LeaderSnapshot> {
        if !self.view().is_leader() {
            return None;
        }
        let (reply, index) = self.call_locally(ControlRequest::ListServices, None).await.ok()?;
        let ControlReply::Services(services) = reply else {
            return None;
        };
        let request = ControlRequest::ListProblems { since: None };
        let (ControlReply::Problems(problems), _) = self.call_locally(request, None).await.ok()? else {
            return None;
        };
        let snapshot = self.mailbox().snapshot(index).await.ok()?;
        let tables = snapshot?.into_tables();
        let status = self.local_status();
        let mut members = MembersView {
            own: status.raft_id,
            ..MembersView::default()
        };
        for voter in status.members.iter().filter(|member| member.is_voter) {
            let reachable = voter.reachability == Reachability::Reachable;
            members
                .voters
                .insert(voter.member.raft_id, MemberHealth { reachable, lag: 0 });
        }
        Some(LeaderSnapshot {
            services,
            problems,
            tables,
            members,
        })
    }

    /// Returns the latencies of the commits that this manager has made as the leader.
    #[must_use]
    pub fn commit_latency(&self) -> &CommitLatency {
        &self.0.commit_latency
    }
}

impl LeaderSnapshot {
    /// Returns the index of the last Raft log entry that the snapshot includes.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.tables.index()
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.tables.nodes()
    }

    /// Returns the tasks that wait for an address or for the scheduler.
    pub fn pending_tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.tables.new_tasks().chain(self.tables.unplaced_tasks())
    }

    /// Returns the number of Raft voters, and how many of them are reachable.
    #[must_use]
    pub fn voters(&self) -> (usize, usize) {
        let voters = &self.members.voters;
        let reachable = voters.values().filter(|health| health.reachable).count();
        (voters.len(), reachable)
    }

    /// Simulates the loss of each node in turn, which takes seconds in a large swarm. Images are not examined. Returns
    /// `None` if the swarm has too many tasks for a dry run.
    #[must_use]
    pub fn analyze_node_loss(&self, now: Timestamp) -> Option<Survival> {
        if self.tables.task_count() > DRY_RUN_TASKS_MAX {
            return None;
        }
        // No label is given to group the nodes by, so each node is its own failure domain.
        dry_run::survive(&self.tables, &self.members, now, "").ok()
    }
}
