//! The tables as a whole: what a snapshot holds, and what replicas are compared by.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::ser::{SerializeSeq as _, SerializeStruct as _};
use serde::{Deserialize, Serialize, Serializer};
use shoal_proto::codec::{self, CodecError};
use shoal_proto::model::{
    Cluster, ClusterId, Network, Node, Payload, Service, ServiceId, Task, TaskSpec, Version, Volume,
};

use super::Tables;
use super::columns::{Block, Writing};
use crate::ObjectKey;
use crate::limits::BLOCK_TASKS;

/// All tables, and who takes part in the consensus. Taken in milliseconds, however much there is: what takes time is
/// [`Image::encode`], and that can be done elsewhere.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(try_from = "Written")]
pub struct Image {
    /// Numbers of the managers that vote.
    pub voters: Vec<u64>,
    /// Numbers of the managers that catch up before they vote.
    pub learners: Vec<u64>,
    /// Boxed because images travel in inputs and outputs, most of which are small.
    tables: Box<Tables>,
}

/// An image as it is read.
#[derive(Deserialize)]
struct Written {
    index: u64,
    voters: Vec<u64>,
    learners: Vec<u64>,
    cluster: Option<Arc<Cluster>>,
    networks: Vec<Arc<Network>>,
    nodes: Vec<Arc<Node>>,
    #[serde(default)]
    payloads: Vec<Arc<Payload>>,
    #[serde(default)]
    volumes: Vec<Arc<Volume>>,
    services: Vec<Arc<Service>>,
    specs: Vec<(ServiceId, Version, Arc<TaskSpec>)>,
    tasks: Vec<Block>,
    spec_written: Vec<(ObjectKey, Version)>,
}

impl Image {
    /// Of these tables.
    #[must_use]
    pub fn of(tables: &Tables, voters: Vec<u64>, learners: Vec<u64>) -> Self {
        Self { voters, learners, tables: Box::new(tables.clone()) }
    }

    /// The last entry that it reflects.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.tables.index
    }

    /// The swarm's identity; `None` before there is one.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.tables.cluster().map(|cluster| cluster.id)
    }

    /// As bytes.
    ///
    /// # Errors
    /// When a value can't be encoded, which no admitted one is.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        codec::encode(self)
    }

    /// From bytes that [`Image::encode`] made.
    ///
    /// # Errors
    /// When they are damaged or of another version.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        codec::decode(bytes)
    }

    /// The tables.
    #[must_use]
    pub fn into_tables(self) -> Tables {
        *self.tables
    }
}

/// Two are equal when they are written alike.
impl PartialEq for Image {
    fn eq(&self, other: &Self) -> bool {
        self.index() == other.index() && self.encode().ok() == other.encode().ok()
    }
}

/// As [`Written`] reads it, one object after the other.
impl Serialize for Image {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let tables = &self.tables;
        let specs = || tables.task_index.specs.iter().map(|((service, version), (spec, _))| (service, version, spec));
        let mut image = serializer.serialize_struct("Image", 12)?;
        image.serialize_field("index", &tables.index)?;
        image.serialize_field("voters", &self.voters)?;
        image.serialize_field("learners", &self.learners)?;
        image.serialize_field("cluster", &tables.cluster())?;
        image.serialize_field("networks", &Each(|| tables.networks()))?;
        image.serialize_field("nodes", &Each(|| tables.nodes()))?;
        image.serialize_field("payloads", &Each(|| tables.payloads()))?;
        image.serialize_field("volumes", &Each(|| tables.volumes()))?;
        image.serialize_field("services", &Each(|| tables.services()))?;
        image.serialize_field("specs", &Each(specs))?;
        image.serialize_field("tasks", &Each(|| blocks(tables)))?;
        image.serialize_field("spec_written", &Each(|| tables.spec_written.iter()))?;
        image.end()
    }
}

/// All tasks, by service and slot: neighbours have much in common.
fn blocks(tables: &Tables) -> impl Iterator<Item = Writing<'_>> {
    let mut tasks = tables.task_index.slots.values().map(|task| &**task);
    std::iter::from_fn(move || {
        let block: Vec<&Task> = tasks.by_ref().take(BLOCK_TASKS).collect();
        (!block.is_empty()).then_some(Writing(block))
    })
}

/// Objects written one by one, never all at once in memory.
struct Each<F>(F);

impl<F: Fn() -> I, I: Iterator<Item: Serialize>> Serialize for Each<F> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(Some((self.0)().count()))?;
        (self.0)().try_for_each(|object| list.serialize_element(&object))?;
        list.end()
    }
}

impl TryFrom<Written> for Image {
    type Error = &'static str;

    fn try_from(written: Written) -> Result<Self, Self::Error> {
        let mut tables = Tables::default();
        tables.index = written.index;
        tables.set_cluster(written.cluster);
        written.networks.into_iter().for_each(|it| drop(tables.set_network(it.id, Some(it))));
        written.payloads.into_iter().for_each(|it| drop(tables.set_payload(it.id, Some(it))));
        written.volumes.into_iter().for_each(|it| drop(tables.set_volume(it.id, Some(it))));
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
    /// A number that two tables with the same content share, and others hardly ever (FNV-1a over the image).
    #[must_use]
    pub fn digest(&self) -> u64 {
        let bytes = Image::of(self, Vec::new(), Vec::new()).encode().unwrap_or_default();
        bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
    }
}
