//! A snapshot of the whole store. It is also what managers' states are compared by.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::ser::{SerializeSeq as _, SerializeStruct as _};
use serde::{Deserialize, Serialize, Serializer};
use shoal_proto::codec::{self, CodecError};
use shoal_proto::model::{
    Cluster, ClusterId, Move, Network, Node, SecretOrConfig, Service, ServiceId, Task, TaskSpec, Version, Volume,
};

use super::Tables;
use super::task_snapshot::{Block, BlockRef};
use crate::ObjectKey;
use crate::limits::BLOCK_TASKS;

/// The whole store and the Raft membership. Taking one costs milliseconds at any size. Only [`StoreSnapshot::encode`]
/// is slow, and that can run on another thread.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(try_from = "Written")]
pub struct StoreSnapshot {
    /// The Raft IDs of the voters.
    pub voters: Vec<u64>,
    /// The Raft IDs of the learners.
    pub learners: Vec<u64>,
    /// Boxed because snapshots are carried in inputs and outputs, most of which are small.
    tables: Box<Tables>,
}

/// The serialized form of a snapshot, for decoding.
#[derive(Deserialize)]
struct Written {
    index: u64,
    voters: Vec<u64>,
    learners: Vec<u64>,
    cluster: Option<Arc<Cluster>>,
    networks: Vec<Arc<Network>>,
    nodes: Vec<Arc<Node>>,
    #[serde(default)]
    #[serde(rename = "payloads")]
    secrets_and_configs: Vec<Arc<SecretOrConfig>>,
    #[serde(default)]
    volumes: Vec<Arc<Volume>>,
    #[serde(default)]
    moves: Vec<Arc<Move>>,
    services: Vec<Arc<Service>>,
    specs: Vec<(ServiceId, Version, Arc<TaskSpec>)>,
    tasks: Vec<Block>,
    spec_written: Vec<(ObjectKey, Version)>,
}

impl StoreSnapshot {
    #[must_use]
    pub fn new(tables: &Tables, voters: Vec<u64>, learners: Vec<u64>) -> Self {
        Self { voters, learners, tables: Box::new(tables.clone()) }
    }

    /// Returns the last log index that the snapshot covers.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.tables.index
    }

    /// Returns the swarm's ID, or `None` if there is no swarm yet.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.tables.cluster().map(|cluster| cluster.id)
    }

    /// Encodes the snapshot.
    ///
    /// # Errors
    /// Fails if a value cannot be encoded, which admission rules out.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        codec::encode(self)
    }

    /// Decodes the output of [`StoreSnapshot::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are damaged or have an unsupported format version.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode(bytes)
    }

    #[must_use]
    pub fn into_tables(self) -> Tables {
        *self.tables
    }
}

/// Two snapshots are equal if their encodings are.
impl PartialEq for StoreSnapshot {
    fn eq(&self, other: &Self) -> bool {
        self.index() == other.index() && self.encode().ok() == other.encode().ok()
    }
}

/// Streams the objects in the format that [`Written`] reads.
impl Serialize for StoreSnapshot {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let tables = &self.tables;
        let specs = || tables.task_index.specs.iter().map(|((service, version), (spec, _))| (service, version, spec));
        // A store without moves keeps the encoding of earlier format versions.
        let has_moves = tables.moves().next().is_some();
        let mut snapshot = serializer.serialize_struct("Image", 12 + usize::from(has_moves))?;
        snapshot.serialize_field("index", &tables.index)?;
        snapshot.serialize_field("voters", &self.voters)?;
        snapshot.serialize_field("learners", &self.learners)?;
        snapshot.serialize_field("cluster", &tables.cluster())?;
        snapshot.serialize_field("networks", &LazySeq(|| tables.networks()))?;
        snapshot.serialize_field("nodes", &LazySeq(|| tables.nodes()))?;
        snapshot.serialize_field("payloads", &LazySeq(|| tables.secrets_and_configs()))?;
        snapshot.serialize_field("volumes", &LazySeq(|| tables.volumes()))?;
        if has_moves {
            snapshot.serialize_field("moves", &LazySeq(|| tables.moves()))?;
        }
        snapshot.serialize_field("services", &LazySeq(|| tables.services()))?;
        snapshot.serialize_field("specs", &LazySeq(specs))?;
        snapshot.serialize_field("tasks", &LazySeq(|| blocks(tables)))?;
        snapshot.serialize_field("spec_written", &LazySeq(|| tables.spec_written.iter()))?;
        snapshot.end()
    }
}

/// Splits the tasks into blocks, ordered by service and slot so that neighbours share many values.
fn blocks(tables: &Tables) -> impl Iterator<Item = BlockRef<'_>> {
    let mut tasks = tables.task_index.slots.values().map(|task| &**task);
    std::iter::from_fn(move || {
        let block: Vec<&Task> = tasks.by_ref().take(BLOCK_TASKS).collect();
        (!block.is_empty()).then_some(BlockRef(block))
    })
}

/// Serializes an iterator as a sequence without collecting it in memory.
struct LazySeq<F>(F);

impl<F: Fn() -> I, I: Iterator<Item: Serialize>> Serialize for LazySeq<F> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(Some((self.0)().count()))?;
        (self.0)().try_for_each(|object| list.serialize_element(&object))?;
        list.end()
    }
}

impl TryFrom<Written> for StoreSnapshot {
    type Error = &'static str;

    fn try_from(written: Written) -> Result<Self, Self::Error> {
        let mut tables = Tables::default();
        tables.index = written.index;
        tables.set_cluster(written.cluster);
        written.networks.into_iter().for_each(|it| drop(tables.set_network(it.id, Some(it))));
        written.secrets_and_configs.into_iter().for_each(|it| drop(tables.set_secret_or_config(it.id, Some(it))));
        written.volumes.into_iter().for_each(|it| drop(tables.set_volume(it.id, Some(it))));
        written.moves.into_iter().for_each(|it| drop(tables.set_move(it.id, Some(it))));
        written.nodes.into_iter().for_each(|it| drop(tables.set_node(it.id, Some(it))));
        written.services.into_iter().for_each(|it| drop(tables.set_service(it.id, Some(it))));
        let specs: BTreeMap<_, _> =
            written.specs.into_iter().map(|(id, version, spec)| ((id, version), spec)).collect();
        let mut tasks: Vec<Arc<Task>> = written.tasks.into_iter().flat_map(|Block(tasks)| tasks).collect();
        for task in &mut tasks {
            let spec = specs.get(&(task.service, task.spec_version)).ok_or("a task's spec is missing")?;
            Arc::make_mut(task).spec = Arc::clone(spec);
        }
        tables.fill_tasks(&tasks);
        tables.spec_written = written.spec_written.into_iter().collect();
        Ok(Self { voters: written.voters, learners: written.learners, tables: Box::new(tables) })
    }
}

impl Tables {
    /// Returns a hash of the contents, for comparing stores (FNV-1a over the encoded snapshot).
    #[must_use]
    pub fn digest(&self) -> u64 {
        let bytes = StoreSnapshot::new(self, Vec::new(), Vec::new()).encode().unwrap_or_default();
        bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
    }
}
