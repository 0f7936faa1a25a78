//! The usage and volumes of one node that responds and one that is down.

use async_trait::async_trait;
use shoal_api::types::{NodeStats, NodeVolume, NodeVolumes, SwarmStats, SwarmVolumes, TaskStats};
use shoal_api::{ApiError, SwarmUsageBackend, TaskStatsQuery};

use super::Fake;

fn stats(query: &TaskStatsQuery) -> NodeStats {
    let task = TaskStats { name: "web.1".into(), cpu_usage: 5, ..TaskStats::default() };
    NodeStats { hostname: "a".into(), tasks: Vec::from_iter(query.listed.then_some(task)), ..NodeStats::default() }
}

fn volumes() -> NodeVolumes {
    let volume = NodeVolume { name: "data".into(), driver: "local".into(), containers: vec!["db".into()] };
    NodeVolumes { hostname: "a".into(), volumes: vec![volume], ..NodeVolumes::default() }
}

#[async_trait]
impl SwarmUsageBackend for Fake {
    async fn swarm_stats(&self, nodes: Vec<String>, tasks: TaskStatsQuery) -> Result<SwarmStats, ApiError> {
        self.record(format!("swarm_stats({nodes:?}, {:?}, {})", tasks.services, tasks.listed));
        Ok(SwarmStats { nodes: vec![stats(&tasks)] })
    }

    async fn node_stats(&self, tasks: TaskStatsQuery) -> Result<NodeStats, ApiError> {
        self.record(format!("node_stats({:?}, {})", tasks.services, tasks.listed));
        Ok(stats(&tasks))
    }

    async fn swarm_volumes(&self, nodes: Vec<String>) -> Result<SwarmVolumes, ApiError> {
        self.record(format!("swarm_volumes({nodes:?})"));
        let down = NodeVolumes { hostname: "b".into(), error: "node b is down".into(), ..NodeVolumes::default() };
        Ok(SwarmVolumes { nodes: vec![volumes(), down] })
    }

    async fn node_volumes(&self) -> Result<NodeVolumes, ApiError> {
        self.record("node_volumes()".into());
        Ok(volumes())
    }
}
