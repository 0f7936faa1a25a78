//! The executor: runs a plan's stages, each as soon as the stages that it reads are done.
//!
//! All stages are futures of one task, and do their disk work on blocking threads. The first failure cancels the others.
//! A future that owns a container or a network is never dropped early: it watches the cancellation token and cleans up.

mod accounts;
mod bases;
mod cache;
mod copy;
mod job;
mod mount_points;
mod mounts;
mod run;
mod workspace;
mod write;

use std::sync::Arc;

use futures_util::future::{join, join_all};
use shoal_image::{Digest, HistoryEntry, ImageConfig, ImageId, LayerChain, timestamp_now};
use shoal_spawn::boxed;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use self::cache::{Cache, history_comment};
use self::job::{Client, Job, Snapshot};
use crate::dockerfile;
use crate::error::{BuildError, ErrorKind};
use crate::events::{Event, Step};
use crate::plan::{Action, Origin, PlannedStep, Stage};
use crate::request::{BuildRequest, Session};
use crate::resources::{BuildResources, Outcome};

/// The result of a build. Its layers stay in the store while it exists.
#[derive(Debug, Clone)]
pub struct Built {
    pub chain: LayerChain,
    pub config: ImageConfig,
    /// The base image, if the build changed nothing.
    pub(crate) unchanged: Option<ImageId>,
}

pub(crate) async fn build(
    resources: Arc<BuildResources>,
    request: BuildRequest,
    session: Arc<dyn Session>,
    events: mpsc::Sender<Event>,
    cancel: CancellationToken,
) -> Result<Built, BuildError> {
    let client = Client {
        session,
        events,
        cancel,
    };
    let file = dockerfile::parse(&request.dockerfile)?;
    let (plan, bases) = client
        .unless_cancelled(bases::resolve(&resources.images, &file, &request, &client))
        .await?;
    let cache = Cache::open(Arc::clone(&resources), &request, client.cancel.clone()).await?;
    let job = Job::new(resources, request, client, plan, bases, cache);
    let built = run_stages(&job).await;

    let images = job.resources.images.clone();
    let records = job.cache.records();
    let may_leave_garbage = !records.is_empty() || built.is_err() || job.request.squash;
    let (saved, ()) = join(images.save_cache(records), job.close_networks()).await;
    let tasks = job.resources.tasks.clone();
    // The job keeps its layers in the store, so it is dropped before the garbage collection.
    drop(job);
    if may_leave_garbage {
        tasks.spawn(boxed(async move {
            if let Err(error) = images.collect_garbage().await {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "failed to remove unused layers after a build"
                );
            }
        }));
    }
    let built = built?;
    saved?;
    Ok(built)
}

async fn run_stages(job: &Job) -> Result<Built, BuildError> {
    let stages = job.plan.stages.iter().map(|(index, stage)| async move {
        let snapshot = run_stage(job, stage)
            .await
            .inspect_err(|_| job.client.cancel.cancel())?;
        job.finish_stage(*index, snapshot.clone());
        Ok::<_, BuildError>((stage, snapshot))
    });
    let mut outcomes = join_all(stages).await;
    // The stage that failed by itself has cancelled the others, so its error is the one to report.
    let failed = outcomes
        .iter()
        .position(|outcome| outcome.as_ref().is_err_and(|error| error.kind != ErrorKind::Cancelled));
    // Without such a failure, the result is that of the target, which is the last stage.
    let decisive = failed.unwrap_or(outcomes.len() - 1);
    let (target, snapshot) = outcomes.swap_remove(decisive)?;
    if !job.plan.unused_args.is_empty() {
        let names = job
            .plan
            .unused_args
            .iter()
            .map(|name| name.escape_debug().to_string())
            .collect::<Vec<_>>()
            .join(" ");
        let warning = format!("One or more build-args [{names}] were not consumed");
        job.client.send(Event::Warning(warning)).await;
    }
    assemble(job, target, snapshot).await
}

/// Makes the result from the target stage: squashes its layers if that was requested, and completes its configuration.
async fn assemble(job: &Job, target: &Stage, snapshot: Snapshot) -> Result<Built, BuildError> {
    let Snapshot {
        mut chain,
        mut history,
        base,
        ..
    } = snapshot;
    let mut config = target.config.clone();
    // Without any step, the result is the base image itself.
    let Some(created) = history.last().map(|entry| entry.created.clone()) else {
        return Ok(Built {
            chain,
            config,
            unchanged: base.id,
        });
    };
    if job.request.squash && chain.len() > base.chain.len() + 1 {
        chain = job
            .client
            .unless_cancelled(async { Ok(job.resources.images.squash(&base.chain, &chain).await?) })
            .await?;
        for entry in &mut history {
            entry.empty_layer = true;
        }
        let comment = "merge the layers of the steps above".to_owned();
        history.push(HistoryEntry {
            created: created.clone(),
            comment,
            ..HistoryEntry::default()
        });
    }
    config.history.extend(history);
    config.created = created;
    config.comment.clear();
    Ok(Built {
        chain,
        config,
        unchanged: None,
    })
}

async fn run_stage(job: &Job, stage: &Stage) -> Result<Snapshot, BuildError> {
    let mut snapshot = job.snapshot(&stage.base).await?;
    let step = Arc::new(stage.from.clone());
    job.client.send(Event::Started(Arc::clone(&step))).await;
    job.client.send(Event::Finished { step, cached: false }).await;
    for planned in &stage.steps {
        // A step is not reported as started while it waits for another stage.
        for origin in origins(&planned.action) {
            if matches!(origin, Origin::Stage(_)) {
                job.snapshot(origin).await?;
            }
        }
        job.client.check_cancelled()?;
        let step = Arc::new(planned.step.clone());
        job.client.send(Event::Started(Arc::clone(&step))).await;
        match run_step(job, stage, planned, &step, &snapshot).await {
            Ok((key, outcome)) => {
                let cached = outcome.cached;
                advance(&mut snapshot, planned, &key, outcome);
                job.client.send(Event::Finished { step, cached }).await;
            }
            Err(error) => {
                let message = error.message.clone();
                job.client.send(Event::Failed { step, message }).await;
                return Err(error.at(planned.step.line));
            }
        }
    }
    Ok(snapshot)
}

/// Returns the stages, images and contexts that a step reads.
fn origins(action: &Action) -> Vec<&Origin> {
    match action {
        Action::Copy(copy) => vec![&copy.from],
        Action::Run(run) => run.sources().map(|(from, _)| from).collect(),
        Action::None | Action::Workdir { .. } => Vec::new(),
    }
}

/// Computes a step's cache key, and runs the step unless its result is known.
async fn run_step(
    job: &Job,
    stage: &Stage,
    planned: &PlannedStep,
    step: &Arc<Step>,
    snapshot: &Snapshot,
) -> Result<(Digest, Outcome), BuildError> {
    let chain = &snapshot.chain;
    let inputs = match &planned.action {
        Action::Copy(files) => copy::inputs(job, files).await?,
        Action::Run(command) => run::inputs(job, command).await?,
        Action::None | Action::Workdir { .. } => Vec::new(),
    };
    let digests: Vec<[u8; 32]> = inputs.iter().map(|input| input.digest).collect();
    let key = match &planned.action {
        Action::None => cache::key(&(&snapshot.last_key, chain.id(), &planned.created_by))?,
        action => cache::key(&(&snapshot.files_key, chain.id(), &stage.config.platform, action, digests))?,
    };
    let work = async {
        copy::check_volumes(chain, &planned.volumes).await?;
        let chain = match &planned.action {
            Action::None => chain.clone(),
            Action::Workdir { path, user } => copy::create_directory(job, chain, path, user).await?,
            Action::Copy(files) => copy::execute(job, chain, files, inputs).await?,
            Action::Run(command) => run::execute(job, chain, command, inputs, step).await?,
        };
        Ok(Outcome {
            chain,
            created: timestamp_now(),
            cached: false,
        })
    };
    let outcome = job
        .cache
        .get_or_run(&key, chain, &step.text, stage.ignores_cache, work)
        .await?;
    Ok((key, outcome))
}

/// Adds a finished step to the stage's snapshot.
fn advance(snapshot: &mut Snapshot, planned: &PlannedStep, key: &Digest, outcome: Outcome) {
    snapshot.history.push(HistoryEntry {
        created: Some(outcome.created),
        created_by: planned.created_by.clone(),
        author: String::new(),
        comment: history_comment(key, &outcome.chain),
        empty_layer: outcome.chain.len() == snapshot.chain.len(),
    });
    snapshot.chain = outcome.chain;
    snapshot.last_key = key.clone();
    if planned.action != Action::None {
        snapshot.files_key = key.clone();
    }
}
