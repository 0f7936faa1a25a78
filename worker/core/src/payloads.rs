//! Secrets and configs that the managers told this worker, in memory only; and what a task's templates come to.
//!
//! Decides nothing: a task waits until all of its payloads are known, and a template that can't be expanded here ends it.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::model::{
    ContainerSpec, GenericAmount, MountKind, NodeDescription, PayloadAssignment, PayloadId, PayloadKind,
    PayloadReference, PayloadTarget, SensitiveBytes, Task, TaskId,
};
use shoal_proto::template::{Allowance, PayloadSource, Scope, TaskContext, Template, TemplateError};

use crate::{ContainerFile, Failure, FailureKind};

/// Whether a task can have its container, as far as secrets and configs matter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing<'a> {
    /// All are known.
    Ready,
    /// The managers will tell them.
    Awaited,
    /// The managers can't get one, for this reason, and go on trying.
    Lacking(&'a str),
}

/// The payloads of this worker.
#[derive(Debug, Clone, Default)]
pub(crate) struct Payloads(BTreeMap<PayloadId, Arc<PayloadAssignment>>);

impl Payloads {
    /// Takes over what has changed; a whole set replaces all.
    pub(crate) fn apply(&mut self, whole: bool, changes: BTreeMap<PayloadId, Option<Arc<PayloadAssignment>>>) {
        if whole {
            self.0.clear();
        }
        for (id, payload) in changes {
            match payload {
                Some(payload) => self.0.insert(id, payload),
                None => self.0.remove(&id),
            };
        }
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = PayloadId> {
        self.0.keys().copied()
    }

    /// How it stands with all that the task refers to.
    pub(crate) fn standing(&self, task: &Task) -> Standing<'_> {
        let references = &task.spec.container.payloads;
        let told = || references.iter().map(|reference| self.of(task.id, reference));
        match told().flatten().find_map(|payload| payload.lacking.as_deref()) {
            Some(why) => Standing::Lacking(why),
            None if told().any(|payload| payload.is_none()) => Standing::Awaited,
            None => Standing::Ready,
        }
    }

    /// What this task sees: what is for it alone, or for all.
    fn of(&self, task: TaskId, reference: &PayloadReference) -> Option<&PayloadAssignment> {
        let own = self.0.get(&reference.id.for_task(task));
        own.or_else(|| self.0.get(&reference.id)).map(AsRef::as_ref)
    }

    /// The task with its templates expanded, and its files.
    pub(crate) fn prepare(
        &self,
        task: &Task,
        node: &NodeDescription,
    ) -> Result<(Box<Task>, Vec<ContainerFile>), Failure> {
        let context = TaskContext::new(task, node);
        let mut task = task.clone();
        let spec = Arc::make_mut(&mut task.spec);
        expand_spec(&mut spec.container, &context).map_err(|error| failure("the service's spec", &error))?;
        spec.container.env.extend(task.generic.iter().map(given));
        let source = Source { payloads: self, task: task.id, container: &spec.container };
        let mut files = Vec::new();
        for reference in &spec.container.payloads {
            let (PayloadTarget::File(target), Some(path)) = (&reference.target, reference.path()) else { continue };
            let data = source.content(reference, &context);
            let data = data.map_err(|error| failure(&format!("{} {}", reference.kind, reference.name), &error))?;
            files.push(ContainerFile { path, uid: target.uid, gid: target.gid, mode: target.mode, data });
        }
        Ok((Box::new(task), files))
    }
}

/// How a program learns what its task was given: `DOCKER_RESOURCE_GPU=gpu1,gpu2`, or how many.
fn given((kind, amount): (&String, &GenericAmount)) -> String {
    let amount = match amount {
        GenericAmount::Count(count) => count.to_string(),
        GenericAmount::Names(names) => names.iter().map(String::as_str).collect::<Vec<_>>().join(","),
    };
    format!("DOCKER_RESOURCE_{}={amount}", kind.to_uppercase())
}

/// It will not go better the next time.
fn failure(what: &str, error: &TemplateError) -> Failure {
    Failure { message: format!("failed to expand the templates of {what}: {error}"), kind: FailureKind::Fatal }
}

fn expand_spec(container: &mut ContainerSpec, task: &TaskContext) -> Result<(), TemplateError> {
    let mut allowance = Allowance::of_spec();
    let mut expand = |text: &mut String| -> Result<(), TemplateError> {
        *text = Template::parse(text, Scope::Spec)?.expand(task, &mut allowance)?;
        Ok(())
    };
    container.hostname.iter_mut().try_for_each(&mut expand)?;
    container.env.iter_mut().try_for_each(&mut expand)?;
    for mount in &mut container.mounts {
        expand(&mut mount.target)?;
        match &mut mount.kind {
            MountKind::Bind { source, .. } => expand(source)?,
            MountKind::Volume { source, options } => {
                expand(source)?;
                options.labels.values_mut().chain(options.driver_options.values_mut()).try_for_each(&mut expand)?;
            }
            MountKind::Tmpfs { .. } | MountKind::Cluster { .. } => {}
        }
    }
    Ok(())
}

/// What the templates of one task's payloads may ask for.
struct Source<'a> {
    payloads: &'a Payloads,
    task: TaskId,
    container: &'a ContainerSpec,
}

impl Source<'_> {
    /// What the file holds.
    fn content(&self, reference: &PayloadReference, task: &TaskContext) -> Result<SensitiveBytes, TemplateError> {
        let Some(payload) = self.payloads.of(self.task, reference) else { return Err(lost(reference)) };
        if payload.template.is_none() {
            return Ok(payload.data.clone());
        }
        let template = Template::parse(text_of(payload, reference)?, Scope::Payload)?;
        Ok(SensitiveBytes::from(template.expand_payload(task, self, &mut Allowance::of_payload())?.into_bytes()))
    }

    /// The data of the payload with this target, as it was made: templates are not expanded within templates.
    fn data(&self, kind: PayloadKind, target: &str) -> Result<String, TemplateError> {
        let has_target = |reference: &&PayloadReference| match &reference.target {
            PayloadTarget::File(file) => reference.kind == kind && file.name == target,
            PayloadTarget::Runtime => false,
        };
        let found = self.container.payloads.iter().find(has_target);
        let found = found.and_then(|reference| Some((reference, self.payloads.of(self.task, reference)?)));
        match found {
            Some((reference, payload)) => text_of(payload, reference).map(str::to_owned),
            None => Err(TemplateError::NoPayload { kind: kind.word(), target: target.to_owned() }),
        }
    }
}

impl PayloadSource for Source<'_> {
    fn env(&self, name: &str) -> String {
        let value = |entry: &String| entry.split_once('=').filter(|(key, _)| *key == name).map(|(_, it)| it.to_owned());
        self.container.env.iter().find_map(value).unwrap_or_default()
    }

    fn secret(&self, target: &str) -> Result<String, TemplateError> {
        self.data(PayloadKind::Secret, target)
    }

    fn config(&self, target: &str) -> Result<String, TemplateError> {
        self.data(PayloadKind::Config, target)
    }
}

fn text_of<'a>(payload: &'a PayloadAssignment, reference: &PayloadReference) -> Result<&'a str, TemplateError> {
    let not_text = |_| TemplateError::NotText(format!("{} {}", reference.kind, reference.name));
    std::str::from_utf8(payload.data.reveal()).map_err(not_text)
}

fn lost(reference: &PayloadReference) -> TemplateError {
    TemplateError::NoPayload { kind: reference.kind.word(), target: reference.name.clone() }
}

#[cfg(test)]
mod tests;
