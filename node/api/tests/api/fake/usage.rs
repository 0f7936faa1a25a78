//! Records the calls for stats, disk usage and pruning.

use shoal_api::types::{
    BuildCachePruneResponse, ContainerStats, ContainersPruneResponse, CpuStats, CpuUsage, DiskUsage,
    ImagesPruneResponse, MemoryStats, ProcessList, VolumesPruneResponse,
};
use shoal_api::{ApiError, BuildCachePruneQuery, DiskUsageQuery, PruneQuery, UsageBackend};
use shoal_boxed_async::boxed_async;

use super::{CONTAINER_ID, Fake, no_such, time};

#[boxed_async]
impl UsageBackend for Fake {
    async fn container_stats(&self, id: &str) -> Result<ContainerStats, ApiError> {
        // Each sample is one second after the previous one, with half a second of CPU time used on a two-CPU host.
        let sample = {
            let mut state = self.record_and_lock(format!("container_stats({id})"));
            state.stats_samples += 1;
            state.stats_samples
        };
        let named = ContainerStats {
            id: CONTAINER_ID.into(),
            name: "/web.1".into(),
            ..ContainerStats::default()
        };
        match id {
            "stopped" => Ok(named),
            "gone" => Err(no_such("container", id)),
            _ => Ok(ContainerStats {
                read: time(i64::try_from(sample).unwrap()),
                cpu_stats: CpuStats {
                    cpu_usage: CpuUsage {
                        total_usage: sample * 500_000_000,
                        ..CpuUsage::default()
                    },
                    system_cpu_usage: sample * 2_000_000_000,
                    online_cpus: 2,
                    ..CpuStats::default()
                },
                memory_stats: MemoryStats {
                    usage: 3 << 20,
                    limit: 12 << 20,
                    ..MemoryStats::default()
                },
                ..named
            }),
        }
    }

    async fn list_processes(&self, id: &str, ps_arguments: &str) -> Result<ProcessList, ApiError> {
        self.record(format!("list_processes({id}, {ps_arguments})"));
        let titles = ["PID", "CMD"].map(str::to_owned).to_vec();
        Ok(ProcessList {
            titles,
            processes: vec![vec!["42".into(), "serve 80".into()]],
        })
    }

    async fn disk_usage(&self, query: DiskUsageQuery) -> Result<DiskUsage, ApiError> {
        self.record("disk_usage()".into());
        Ok(DiskUsage {
            layers_size: 7,
            images: query.images.then(Vec::new),
            containers: query.containers.then(Vec::new),
            volumes: query.volumes.then(Vec::new),
            build_cache: query.build_cache.then(Vec::new),
            logs: None,
        })
    }

    async fn prune_build_cache(&self, query: BuildCachePruneQuery) -> Result<BuildCachePruneResponse, ApiError> {
        let until = query.until.map(|until| until.unix_nanos());
        self.record(format!(
            "prune_build_cache({until:?}, {:?}, {})",
            query.filters, query.reserved_space
        ));
        Ok(BuildCachePruneResponse::default())
    }

    async fn prune_containers(&self, query: PruneQuery) -> Result<ContainersPruneResponse, ApiError> {
        self.record(format!("prune_containers({})", format_query(&query)));
        Ok(ContainersPruneResponse {
            containers_deleted: Some(vec![CONTAINER_ID.into()]),
            space_reclaimed: 5,
        })
    }

    async fn prune_images(&self, query: PruneQuery) -> Result<ImagesPruneResponse, ApiError> {
        self.record(format!("prune_images({})", format_query(&query)));
        Ok(ImagesPruneResponse::default())
    }

    async fn prune_volumes(&self, query: PruneQuery, all: bool) -> Result<VolumesPruneResponse, ApiError> {
        self.record(format!("prune_volumes({}, all: {all})", format_query(&query)));
        Ok(VolumesPruneResponse {
            volumes_deleted: Some(vec!["old".into()]),
            space_reclaimed: 7,
        })
    }
}

fn format_query(query: &PruneQuery) -> String {
    format!(
        "{:?}, {}",
        query.until.map(|until| until.unix_nanos()),
        query.filters.to_json()
    )
}
