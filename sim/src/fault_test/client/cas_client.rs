//! Compare-and-swap clients. They all write the same few objects, each replacing the previous tag with its own.
//!
//! The tag is stored in a label and is unique to each write. A write is based on an earlier read, and must be rejected
//! if that is stale. [`crate::fault_test::check::linearizability`] checks what these clients observe.

use std::collections::BTreeMap;

use shoal_manager_core::Answer;
use shoal_proto::model::{
    ControlErrorKind, ControlReply, ControlRequest, Labels, NodeId, NodeSpec, Rollback, ServiceId, ServiceMode,
    ServiceSpec, Timestamp, Version,
};

use super::workload;
use crate::event::{Outcome, Reply};
use crate::fault_test::check::linearizability::{Op, OpResult, Operation};
use crate::rng::SimRng;

/// An object that all compare-and-swap clients write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SharedObject {
    Service(&'static str),
    Node(NodeId),
}

/// A compare-and-swap client.
#[derive(Debug)]
pub(crate) struct CasClient {
    number: usize,
    pub(crate) rng: SimRng,
    /// Counts requests and pauses. Events for earlier ones are ignored.
    pub(crate) attempt: u64,
    /// It sends no more requests.
    pub(crate) stopped: bool,
    tags_written: u64,
    /// The objects as it last read them. They may have changed since.
    last_read: BTreeMap<SharedObject, ReadResult>,
    in_flight: Option<InFlight>,
}

/// The result of reading an object.
#[derive(Debug, Clone)]
enum ReadResult {
    Nothing,
    Service(ServiceId, Version, Box<ServiceSpec>),
    Node(NodeId, Version, NodeSpec),
}

/// A request that has no response yet.
#[derive(Debug)]
struct InFlight {
    object: SharedObject,
    started: Timestamp,
    /// `None` for a read.
    write: Option<TagChange>,
}

/// The tag that a write stores, and the one that it expects to replace.
#[derive(Debug, Clone)]
struct TagChange {
    tag: String,
    replaces: String,
}

impl CasClient {
    /// Creates a client. `number` makes its tags unique.
    pub(crate) fn new(number: usize, rng: SimRng) -> Self {
        Self {
            number,
            rng,
            attempt: 0,
            stopped: false,
            tags_written: 0,
            last_read: BTreeMap::new(),
            in_flight: None,
        }
    }

    /// Returns whether it has no request in flight and will send none.
    pub(crate) fn is_idle(&self) -> bool {
        self.stopped && self.in_flight.is_none()
    }

    /// Picks the next request: a read of one of the objects, or a write based on the last read.
    pub(crate) fn next_request(&mut self, objects: &[SharedObject], now: Timestamp) -> Option<ControlRequest> {
        let object = *self.rng.one_of(objects)?;
        if self.stopped {
            return None;
        }
        let prepared = if self.rng.chance(600) {
            self.prepare_write(object)
        } else {
            None
        };
        let (write, request) = match prepared {
            Some((change, request)) => (Some(change), request),
            None => (None, read(object)),
        };
        self.in_flight = Some(InFlight {
            object,
            started: now,
            write,
        });
        Some(request)
    }

    /// Prepares a write. Returns `None` if the object has not been read, or is a node that was not found.
    fn prepare_write(&mut self, object: SharedObject) -> Option<(TagChange, ControlRequest)> {
        let seen = self.last_read.remove(&object)?;
        // Sometimes keep the read, so that a later write is based on a stale version.
        if self.rng.chance(100) {
            self.last_read.insert(object, seen.clone());
        }
        self.tags_written += 1;
        let tag = format!("{}-{}", self.number, self.tags_written);
        let replaces = seen.tag();
        let request = seen.write_request(object, &tag)?;
        Some((TagChange { tag, replaces }, request))
    }

    /// Returns the write in flight, if any.
    pub(crate) fn pending_write(&self) -> Option<(SharedObject, Operation)> {
        let InFlight { object, started, write } = self.in_flight.as_ref()?;
        let TagChange { tag, replaces } = write.clone()?;
        Some((
            *object,
            Operation {
                started: *started,
                ended: None,
                op: Op::Write { tag, replaces },
            },
        ))
    }

    /// Handles a response and returns the operation's result. `None` means that the result is unknown.
    pub(crate) fn on_response(&mut self, outcome: Outcome, now: Timestamp) -> Option<(SharedObject, OpResult)> {
        let InFlight { object, started, write } = self.in_flight.take()?;
        let operation = |op| Operation {
            started,
            ended: Some(now),
            op,
        };
        let Some(TagChange { tag, replaces }) = write else {
            let seen = ReadResult::from_response(outcome)?;
            let op = Op::Read {
                tag: seen.tag(),
                version: seen.version(),
            };
            self.last_read.insert(object, seen);
            return Some((object, OpResult::Done(operation(op))));
        };
        let write = operation(Op::Write { tag, replaces });
        match outcome {
            Ok(_) => Some((object, OpResult::Done(write))),
            Err(error) if error.kind == ControlErrorKind::Unavailable => None,
            Err(_) => Some((object, OpResult::Rejected(write))),
        }
    }

    /// Abandons the request after a timeout. A write may still take effect.
    pub(crate) fn give_up(&mut self) {
        self.in_flight = None;
    }
}

impl ReadResult {
    /// Extracts the object from a response. Returns `None` if the read failed.
    fn from_response(outcome: Outcome) -> Option<Self> {
        match outcome {
            Ok(Reply::Plane {
                answer: Answer::Control(ControlReply::Service(view)),
                ..
            }) => {
                let service = view.service;
                Some(Self::Service(service.id, service.meta.version, Box::new(service.spec)))
            }
            Ok(Reply::Plane {
                answer: Answer::Control(ControlReply::Node(view)),
                ..
            }) => Some(Self::Node(view.node.id, view.node.meta.version, view.node.spec)),
            Err(error) if error.kind == ControlErrorKind::NotFound => Some(Self::Nothing),
            _ => None,
        }
    }

    fn tag(&self) -> String {
        match self {
            Self::Nothing => String::new(),
            Self::Service(.., spec) => tag_in(&spec.labels),
            Self::Node(.., spec) => tag_in(&spec.labels),
        }
    }

    fn version(&self) -> Version {
        match self {
            Self::Nothing => Version::default(),
            Self::Service(_, version, _) | Self::Node(_, version, _) => *version,
        }
    }

    /// Builds the request that writes `tag`. The first write creates the service; nodes are never created.
    fn write_request(self, object: SharedObject, tag: &str) -> Option<ControlRequest> {
        let label = |labels: &mut Labels| drop(labels.insert(TAG_LABEL.to_owned(), tag.to_owned()));
        match (self, object) {
            (Self::Nothing, SharedObject::Service(name)) => {
                let mode = ServiceMode::Replicated { replicas: 1 };
                let mut spec = Box::new(ServiceSpec {
                    name: name.to_owned(),
                    mode,
                    ..ServiceSpec::default()
                });
                workload::set_image(&mut spec.task, 0);
                label(&mut spec.labels);
                Some(ControlRequest::CreateService { spec })
            }
            (Self::Nothing, SharedObject::Node(_)) => None,
            (Self::Service(service, version, mut spec), _) => {
                label(&mut spec.labels);
                Some(ControlRequest::UpdateService {
                    service,
                    version,
                    spec,
                    rollback: Rollback::No,
                })
            }
            (Self::Node(node, version, mut spec), _) => {
                label(&mut spec.labels);
                Some(ControlRequest::UpdateNode { node, version, spec })
            }
        }
    }
}

fn read(object: SharedObject) -> ControlRequest {
    match object {
        SharedObject::Service(name) => ControlRequest::GetService {
            reference: name.to_owned(),
        },
        SharedObject::Node(node) => ControlRequest::GetNode {
            reference: node.to_string(),
        },
    }
}

/// Returns the tag in these labels, or an empty string if there is none.
pub(crate) fn tag_in(labels: &Labels) -> String {
    labels.get(TAG_LABEL).cloned().unwrap_or_default()
}

/// The label that holds the tag.
const TAG_LABEL: &str = "signature";
