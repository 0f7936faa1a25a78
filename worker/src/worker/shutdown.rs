//! Stops everything on this host before it powers off: tasks, standalone containers and cluster volumes.
//!
//! The core decides how tasks stop. This module orders the parts and bounds each wait.

use shoal_engine::events::now;
use shoal_proto::grpc::Departure;
use shoal_worker_core::StateUpdate;

use super::handle::WorkerHandle;
use super::membership::{Membership, MembershipRequest};
use crate::WorkerError;
use crate::executor::{TaskShutdown, chain, task_of};
use crate::state::StateFiles;

impl WorkerHandle {
    /// Tells the leader that the daemon stops while its containers keep running, so that the node keeps its tasks for
    /// the node grace period. Waits at most a second for the reply. Once the leader has replied, the worker opens no
    /// further session.
    pub async fn announce_restart(&self) {
        self.parts.announcer.announce_exit().await;
    }

    /// Announces a host shutdown, takes the tasks out of load balancing, stops all containers and unpublishes the
    /// cluster volumes. Needs no manager. No container starts afterwards, until the daemon is restarted.
    pub async fn shut_down_host(&self) -> Result<(), WorkerError> {
        let containers = &self.parts.containers;
        let volumes = &self.parts.cluster_volumes;
        let tasks = self.send_request(MembershipRequest::ShutDown).await?;
        containers.begin_shutdown();
        let stop_tasks = async {
            match tasks {
                Some(tasks) => tasks.wait().await,
                None => containers.stop_all_containers().await,
            }
            volumes.unpublish_all().await;
        };
        if volumes.is_any_present() {
            // A CSI plugin may run in a standalone container, so those containers keep running until the volumes are
            // unpublished.
            stop_tasks.await;
        } else {
            tokio::join!(stop_tasks, containers.stop_standalone_containers());
        }
        tokio::join!(containers.stop_all_containers(), volumes.await_release());
        // Replacement tasks on other nodes may be waiting for this node's last status reports, so wait for the leader
        // before the daemon exits.
        self.parts.announcer.announce_and_wait(Departure::Shutdown).await;
        Ok(())
    }
}

impl Membership {
    /// Makes the core stop its tasks. Returns `None` if no core runs.
    pub(super) async fn begin_shutdown(&mut self) -> Result<Option<TaskShutdown>, WorkerError> {
        self.is_shutting_down = true;
        if let Some(swarm) = &self.swarm {
            return swarm.driver.shut_down().await.map(Some);
        }
        if let Err(error) = self.record_interruptions() {
            tracing::warn!(
                error = chain(&error),
                "failed to record that the tasks stop for a host shutdown"
            );
        }
        Ok(None)
    }

    /// Records that the running tasks stop for a host shutdown, so that they start again after the reboot. The core
    /// normally does this, but a manager that waits for its unlock key has running tasks and no core.
    fn record_interruptions(&self) -> Result<(), WorkerError> {
        let mut running = self.parts.containers.owned();
        running.retain(|(_, _, state)| state.is_running());
        if running.is_empty() {
            return Ok(());
        }
        let state = StateFiles::open(&self.config.data_root, &self.config.exec_root)?;
        let mut saved = state.load()?;
        for (_, key, _) in running {
            saved.interrupt(task_of(key), now());
        }
        let update = StateUpdate {
            assignments: None,
            ended: Some(saved.ended),
        };
        // The durable write is attempted even if the volatile one fails.
        state.save_volatile(&update).and(state.save(&update))
    }
}
