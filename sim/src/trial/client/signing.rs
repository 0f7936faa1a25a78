//! Signers: clients that all write the same few objects, each its signature in the place of the one before.
//!
//! A signature stands in a label, and no two writes have the same. Each rests on what was read, which may be old: then it is
//! to be refused. [`crate::trial::check::register`] holds what signers saw to what one copy of each object would show.

use std::collections::BTreeMap;

use shoal_manager_core::Answer;
use shoal_proto::model::{
    ControlErrorKind, ControlReply, ControlRequest, Labels, NodeId, NodeSpec, Rollback, ServiceId, ServiceMode,
    ServiceSpec, Timestamp, Version,
};

use super::workload;
use crate::draw::Draw;
use crate::event::{Outcome, Replied};
use crate::trial::check::register::{Deed, Ending, Operation};

/// An object that all signers write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Shared {
    Service(&'static str),
    Node(NodeId),
}

/// A client that signs.
#[derive(Debug)]
pub(crate) struct Signer {
    number: usize,
    pub(crate) draw: Draw,
    /// Counts requests and pauses: what belongs to earlier ones is ignored.
    pub(crate) attempt: u64,
    /// It asks nothing more.
    pub(crate) resting: bool,
    signatures: u64,
    /// Objects as it read them last; they may be others by now.
    seen: BTreeMap<Shared, Seen>,
    asked: Option<Question>,
}

/// An object as it was read.
#[derive(Debug, Clone)]
enum Seen {
    Nothing,
    Service(ServiceId, Version, Box<ServiceSpec>),
    Node(NodeId, Version, NodeSpec),
}

/// What was asked and is not answered yet.
#[derive(Debug)]
struct Question {
    object: Shared,
    begun: Timestamp,
    /// The signature of a write, and the one whose place it takes; `None`: it reads.
    write: Option<(String, String)>,
}

impl Signer {
    /// `number` tells it from others.
    pub(crate) fn new(number: usize, draw: Draw) -> Self {
        Self { number, draw, attempt: 0, resting: false, signatures: 0, seen: BTreeMap::new(), asked: None }
    }

    /// Whether it waits for nothing and will ask nothing.
    pub(crate) fn is_idle(&self) -> bool {
        self.resting && self.asked.is_none()
    }

    /// What it asks now: it reads one of the objects, or signs it as it was read last.
    pub(crate) fn ask(&mut self, objects: &[Shared], now: Timestamp) -> Option<ControlRequest> {
        let object = *self.draw.one_of(objects).filter(|_| !self.resting)?;
        let signed = if self.draw.happens(600) { self.sign(object) } else { None };
        let (write, request) = signed.map_or_else(|| (None, read(object)), |(write, request)| (Some(write), request));
        self.asked = Some(Question { object, begun: now, write });
        Some(request)
    }

    /// The write of a new signature, and the one whose place it takes; `None`: there is nothing to sign that it knows of.
    fn sign(&mut self, object: Shared) -> Option<((String, String), ControlRequest)> {
        let seen = self.seen.remove(&object)?;
        if self.draw.happens(100) {
            self.seen.insert(object, seen.clone());
        }
        self.signatures += 1;
        let signature = format!("{}-{}", self.number, self.signatures);
        let over = seen.signature();
        let request = seen.signed(object, &signature)?;
        Some(((signature, over), request))
    }

    /// The write that it waits for.
    pub(crate) fn writes(&self) -> Option<(Shared, Operation)> {
        let Question { object, begun, write } = self.asked.as_ref()?;
        let (signature, over) = write.clone()?;
        Some((*object, Operation { begun: *begun, ended: None, deed: Deed::Write { signature, over } }))
    }

    /// An answer came; what that makes of the question. `None`: it tells nothing.
    pub(crate) fn hear(&mut self, outcome: Outcome, now: Timestamp) -> Option<(Shared, Ending)> {
        let Question { object, begun, write } = self.asked.take()?;
        let ended = |deed| Operation { begun, ended: Some(now), deed };
        let Some((signature, over)) = write else {
            let seen = Seen::in_answer(outcome)?;
            let deed = Deed::Read { signature: seen.signature(), version: seen.version() };
            self.seen.insert(object, seen);
            return Some((object, Ending::Done(ended(deed))));
        };
        let write = ended(Deed::Write { signature, over });
        match outcome {
            Ok(_) => Some((object, Ending::Done(write))),
            Err(error) if error.kind == ControlErrorKind::Unavailable => None,
            Err(_) => Some((object, Ending::Refused(write))),
        }
    }

    /// No answer came in time: a write may still take effect.
    pub(crate) fn give_up(&mut self) {
        self.asked = None;
    }
}

impl Seen {
    /// What an answer shows; `None`: it shows nothing.
    fn in_answer(outcome: Outcome) -> Option<Self> {
        match outcome {
            Ok(Replied::Plane { answer: Answer::Control(ControlReply::Service(view)), .. }) => {
                let service = view.service;
                Some(Self::Service(service.id, service.meta.version, Box::new(service.spec)))
            }
            Ok(Replied::Plane { answer: Answer::Control(ControlReply::Node(view)), .. }) => {
                Some(Self::Node(view.node.id, view.node.meta.version, view.node.spec))
            }
            Err(error) if error.kind == ControlErrorKind::NotFound => Some(Self::Nothing),
            _ => None,
        }
    }

    fn signature(&self) -> String {
        match self {
            Self::Nothing => String::new(),
            Self::Service(.., spec) => signature_in(&spec.labels),
            Self::Node(.., spec) => signature_in(&spec.labels),
        }
    }

    fn version(&self) -> Version {
        match self {
            Self::Nothing => Version::default(),
            Self::Service(_, version, _) | Self::Node(_, version, _) => *version,
        }
    }

    /// The write that signs it. The first signature makes the service; nobody makes a node.
    fn signed(self, object: Shared, signature: &str) -> Option<ControlRequest> {
        let label = |labels: &mut Labels| drop(labels.insert(SIGNATURE.to_owned(), signature.to_owned()));
        match (self, object) {
            (Self::Nothing, Shared::Service(name)) => {
                let mode = ServiceMode::Replicated { replicas: 1 };
                let mut spec = Box::new(ServiceSpec { name: name.to_owned(), mode, ..ServiceSpec::default() });
                workload::run(&mut spec.task, 0);
                label(&mut spec.labels);
                Some(ControlRequest::CreateService { spec })
            }
            (Self::Nothing, Shared::Node(_)) => None,
            (Self::Service(service, version, mut spec), _) => {
                label(&mut spec.labels);
                Some(ControlRequest::UpdateService { service, version, spec, rollback: Rollback::No })
            }
            (Self::Node(node, version, mut spec), _) => {
                label(&mut spec.labels);
                Some(ControlRequest::UpdateNode { node, version, spec })
            }
        }
    }
}

fn read(object: Shared) -> ControlRequest {
    match object {
        Shared::Service(name) => ControlRequest::GetService { reference: name.to_owned() },
        Shared::Node(node) => ControlRequest::GetNode { reference: node.to_string() },
    }
}

/// Who signed last; nothing: nobody.
pub(crate) fn signature_in(labels: &Labels) -> String {
    labels.get(SIGNATURE).cloned().unwrap_or_default()
}

/// The label that says who signed last.
const SIGNATURE: &str = "signature";
