//! The usage and volumes of one node that responds and one that is down.

use shoal_api::types::{
    NodeHistory, NodeStats, NodeVolume, NodeVolumes, SwarmStats, SwarmVolumes, TaskStats, UsageHistory, UsagePoint,
    VolumeForgetResponse, VolumeRecord,
};
use shoal_api::{ApiError, HistoryQuery, NodeHistoryQuery, SwarmUsageBackend, TaskStatsQuery};
use shoal_boxed_async::boxed_async;

use super::Fake;

fn stats(query: &TaskStatsQuery) -> NodeStats {
    let task = TaskStats {
        name: "web.1".into(),
        cpu_usage: 5,
        ..TaskStats::default()
    };
    NodeStats {
        hostname: "a".into(),
        tasks: Vec::from_iter(query.listed.then_some(task)),
        ..NodeStats::default()
    }
}

fn volumes(measure: bool) -> NodeVolumes {
    let volume = NodeVolume {
        name: "data".into(),
        driver: "local".into(),
        containers: vec!["db".into()],
        size: measure.then_some(9),
        ..NodeVolume::default()
    };
    NodeVolumes {
        node_id: "na".into(),
        hostname: "a".into(),
        volumes: vec![volume],
        ..NodeVolumes::default()
    }
}

fn record(name: &str, host: &str) -> VolumeRecord {
    VolumeRecord {
        name: name.into(),
        node_id: format!("n{host}"),
        hostname: host.into(),
        ..VolumeRecord::default()
    }
}

#[boxed_async]
impl SwarmUsageBackend for Fake {
    async fn swarm_stats(&self, nodes: Vec<String>, tasks: TaskStatsQuery) -> Result<SwarmStats, ApiError> {
        self.record(format!(
            "swarm_stats({nodes:?}, {:?}, {})",
            tasks.services, tasks.listed
        ));
        Ok(SwarmStats {
            nodes: vec![stats(&tasks)],
        })
    }

    async fn node_stats(&self, tasks: TaskStatsQuery) -> Result<NodeStats, ApiError> {
        self.record(format!("node_stats({:?}, {})", tasks.services, tasks.listed));
        Ok(stats(&tasks))
    }

    async fn swarm_history(&self, query: HistoryQuery) -> Result<UsageHistory, ApiError> {
        self.record(format!("swarm_history({query:?})"));
        Ok(UsageHistory {
            step_seconds: 15,
            points: vec![UsagePoint::default()],
            warnings: vec!["node b is down".into()],
        })
    }

    async fn node_history(&self, query: NodeHistoryQuery) -> Result<NodeHistory, ApiError> {
        self.record(format!("node_history({query:?})"));
        Ok(NodeHistory {
            samples: vec![String::new(), "15,9".into()],
        })
    }

    async fn swarm_volumes(&self, nodes: Vec<String>, measure: bool) -> Result<SwarmVolumes, ApiError> {
        self.record(format!("swarm_volumes({nodes:?}, {measure})"));
        let error = "node b is down".into();
        let down = NodeVolumes {
            node_id: "nb".into(),
            hostname: "b".into(),
            error,
            ..NodeVolumes::default()
        };
        Ok(SwarmVolumes {
            nodes: vec![volumes(measure), down],
            ..SwarmVolumes::default()
        })
    }

    async fn node_volumes(&self, measure: bool) -> Result<NodeVolumes, ApiError> {
        self.record(format!("node_volumes({measure})"));
        Ok(volumes(measure))
    }

    async fn volume_records(&self) -> Result<Vec<VolumeRecord>, ApiError> {
        self.record("volume_records()".into());
        Ok(vec![
            record("data", "a"),
            record("data", "b"),
            VolumeRecord {
                node_removed: true,
                ..record("old", "c")
            },
        ])
    }

    async fn forget_volume(&self, name: &str, node: &str) -> Result<VolumeForgetResponse, ApiError> {
        self.record(format!("forget_volume({name}, {node})"));
        Ok(VolumeForgetResponse {
            notes: vec!["db.1 starts with an empty volume data".into()],
        })
    }

    async fn remove_volume_on(&self, name: &str, node: &str) -> Result<(), ApiError> {
        self.record(format!("remove_volume_on({name}, {node})"));
        Ok(())
    }
}
