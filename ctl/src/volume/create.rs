//! `shoal volume create`.

use clap::Args;
use shoal_api::types::{
    AccessMode, CapacityRange, ClusterVolumeSpec, Empty, MountVolume, NodeAvailability, Topology, TopologyRequirement,
    Volume, VolumeCreateRequest, VolumeScope, VolumeSecret, VolumeSharing,
};
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_console::streams::print_line;

use crate::failure::{FlagError, PairError};
use crate::flags::enum_value::parse_enum;
use crate::flags::pair::{Pair, label, to_map};
use crate::flags::quantity::Bytes;

#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Volume driver: "local", a volume plugin, or the CSI plugin of a cluster volume
    #[arg(short, long, value_name = "string", default_value = "local")]
    driver: String,
    /// Set metadata for a volume
    #[arg(long, value_name = "list", value_parser = label)]
    label: Vec<Pair>,
    /// Set driver specific options
    #[arg(short, long, value_name = "map")]
    opt: Vec<Pair>,
    /// Volume name; a local volume gets a random name if omitted
    volume: Option<String>,
    /// Volume name; accepted for scripts written for older clients
    #[arg(long, hide = true)]
    name: Option<String>,
    #[command(flatten, next_help_heading = "Cluster volumes")]
    cluster: Option<ClusterFlags>,
}

#[derive(Args, Debug, Default)]
struct ClusterFlags {
    /// Cluster volume availability ("active", "pause", "drain") (default "active")
    #[arg(long, value_name = "string", value_parser = parse_enum::<NodeAvailability>)]
    availability: Option<NodeAvailability>,
    /// Cluster volume group; a mount of "group:NAME" uses any volume in the group
    #[arg(long, value_name = "string")]
    group: Option<String>,
    /// Maximum size
    #[arg(long, value_name = "bytes")]
    limit_bytes: Option<Bytes>,
    /// Minimum size
    #[arg(long, value_name = "bytes")]
    required_bytes: Option<Bytes>,
    /// Whether one or several nodes may use the volume at once ("single", "multi") (default "single")
    #[arg(long, value_name = "string", value_parser = parse_enum::<VolumeScope>)]
    scope: Option<VolumeScope>,
    /// Swarm secret to pass to the plugin (KEY=SECRET)
    #[arg(long, value_name = "map")]
    secret: Vec<Pair>,
    /// How tasks may share the volume ("none", "readonly", "onewriter", "all") (default "none")
    #[arg(long, value_name = "string", value_parser = parse_enum::<VolumeSharing>)]
    sharing: Option<VolumeSharing>,
    /// Topology that the volume should preferably be accessible from ("region=a,zone=b")
    #[arg(long, value_name = "list", value_parser = topology)]
    topology_preferred: Vec<Topology>,
    /// Topology that the volume must be accessible from
    #[arg(long, value_name = "list", value_parser = topology)]
    topology_required: Vec<Topology>,
    /// Cluster volume access type ("mount", "block") (default "block")
    #[arg(long = "type", value_name = "string", value_parser = ["mount", "block"])]
    kind: Option<String>,
}

pub(super) async fn create(args: CreateArgs, client: &Client) -> Result<(), Error> {
    if args.volume.is_some() && args.name.is_some() {
        return Err(FlagError::TwoNames.into());
    }
    let request = VolumeCreateRequest {
        name: args.volume.or(args.name).unwrap_or_default(),
        driver: args.driver,
        driver_opts: to_map(&args.opt),
        labels: to_map(&args.label),
        cluster_volume_spec: args.cluster.map(ClusterFlags::into_spec),
    };
    let created: Volume = client
        .post("/volumes/create", "create the volume")
        .json(&request)
        .fetch()
        .await?;
    print_line(&created.name)
}

impl ClusterFlags {
    fn into_spec(self) -> ClusterVolumeSpec {
        let is_mounted = self.kind.as_deref() == Some("mount");
        let required_bytes = self.required_bytes.map_or(0, |Bytes(bytes)| bytes);
        let limit_bytes = self.limit_bytes.map_or(0, |Bytes(bytes)| bytes);
        ClusterVolumeSpec {
            group: self.group.unwrap_or_default(),
            access_mode: AccessMode {
                scope: self.scope.unwrap_or_default(),
                sharing: self.sharing.unwrap_or_default(),
                mount_volume: is_mounted.then(MountVolume::default),
                block_volume: (!is_mounted).then_some(Empty {}),
            },
            accessibility_requirements: TopologyRequirement {
                requisite: self.topology_required,
                preferred: self.topology_preferred,
            },
            capacity_range: CapacityRange {
                required_bytes,
                limit_bytes,
            },
            secrets: to_map(&self.secret)
                .into_iter()
                .map(|(key, secret)| VolumeSecret { key, secret })
                .collect(),
            availability: self.availability.unwrap_or_default(),
        }
    }
}

fn topology(text: &str) -> Result<Topology, PairError> {
    let pairs: Vec<Pair> = text.split(',').map(label).collect::<Result<_, _>>()?;
    Ok(Topology {
        segments: to_map(&pairs),
    })
}
