//! A snapshot of the whole store. It is also what managers' states are compared by.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::ser::{SerializeSeq as _, SerializeStruct as _};
use serde::{Deserialize, Serialize, Serializer};
use shoal_proto::codec::{self, CodecError};
use shoal_proto::model::{self, Cluster, ClusterId, ServiceId, Task, TaskSpec, Version};

use super::kinds::with_kinds;
use super::task_snapshot::{Block, BlockRef};
use super::{ObjectKey, Tables};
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

impl StoreSnapshot {
    #[must_use]
    pub fn new(tables: &Tables, voters: Vec<u64>, learners: Vec<u64>) -> Self {
        Self {
            voters,
            learners,
            tables: Box::new(tables.clone()),
        }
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

macro_rules! define_encoding {
    ($($(#[$serde:meta])* $kind:ident($id:ident) {
        list: $list:literal, get: $get:ident, all: $all:ident, set: $set:ident, $($rest:tt)*
    })+) => {
        /// The serialized form of a snapshot, for decoding. An earlier format version lacks the lists of later kinds.
        #[derive(Deserialize)]
        struct Written {
            index: u64,
            voters: Vec<u64>,
            learners: Vec<u64>,
            cluster: Option<Arc<Cluster>>,
            $(#[serde(default, rename = $list)] $all: Vec<Arc<model::$kind>>,)+
            specs: Vec<(ServiceId, Version, Arc<TaskSpec>)>,
            tasks: Vec<Block>,
            spec_written: Vec<(ObjectKey, Version)>,
        }

        /// Streams the objects in the format that [`Written`] reads.
        impl Serialize for StoreSnapshot {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let Self { voters, learners, tables } = self;
                let specs = || tables.task_index.specs.iter().map(|((id, version), (spec, _))| (id, version, spec));
                // 7 is the number of fields besides the lists of the kinds.
                let mut snapshot = serializer.serialize_struct("Image", 7 + [$($list),+].len())?;
                snapshot.serialize_field("index", &tables.index)?;
                snapshot.serialize_field("voters", voters)?;
                snapshot.serialize_field("learners", learners)?;
                snapshot.serialize_field("cluster", &tables.cluster())?;
                $(snapshot.serialize_field($list, &LazySeq(|| tables.$all()))?;)+
                snapshot.serialize_field("specs", &LazySeq(specs))?;
                snapshot.serialize_field("tasks", &LazySeq(|| blocks(tables)))?;
                snapshot.serialize_field("spec_written", &LazySeq(|| tables.spec_written.iter()))?;
                snapshot.end()
            }
        }

        impl TryFrom<Written> for StoreSnapshot {
            type Error = &'static str;

            fn try_from(written: Written) -> Result<Self, Self::Error> {
                let Written { index, voters, learners, cluster, $($all,)+ specs, tasks, spec_written } = written;
                let mut tables = Box::<Tables>::default();
                tables.index = index;
                tables.set_cluster(cluster);
                $(for object in $all {
                    tables.$set(object.id, Some(object));
                })+
                tables.fill_tasks(&with_specs(tasks, specs)?);
                tables.spec_written = spec_written.into_iter().collect();
                Ok(Self { voters, learners, tables })
            }
        }
    };
}
with_kinds!(define_encoding);

/// Gives decoded tasks the specs that they share.
fn with_specs(
    blocks: Vec<Block>,
    specs: Vec<(ServiceId, Version, Arc<TaskSpec>)>,
) -> Result<Vec<Arc<Task>>, &'static str> {
    let specs: BTreeMap<_, _> = specs
        .into_iter()
        .map(|(id, version, spec)| ((id, version), spec))
        .collect();
    let mut tasks: Vec<Arc<Task>> = blocks.into_iter().flat_map(|Block(tasks)| tasks).collect();
    for task in &mut tasks {
        let spec = specs
            .get(&(task.service, task.spec_version))
            .ok_or("a task's spec is missing")?;
        Arc::make_mut(task).spec = Arc::clone(spec);
    }
    Ok(tasks)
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

impl Tables {
    /// Returns a hash of the contents, for comparing stores (FNV-1a over the encoded snapshot).
    #[must_use]
    pub fn digest(&self) -> u64 {
        let bytes = StoreSnapshot::new(self, Vec::new(), Vec::new())
            .encode()
            .unwrap_or_default();
        bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
        })
    }
}
