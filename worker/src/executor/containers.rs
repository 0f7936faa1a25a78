//! Connects the agent to the container engine: runs the containers of tasks and reads their logs.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::stream::{BoxStream, StreamExt, unfold};
use shoal_boxed_async::boxed_async;
use shoal_engine::events::LocalEventKind;
use shoal_engine::{
    ContainerError, ContainerRecord, ContainerSpec, EarlierFiles, Engine, ExitInfo, HealthStatus, KeptLayer, LogQuery,
    Notification, Owner, RunState,
};
use shoal_proto::model::{
    AssignmentSet, Confinement, DrillPlan, LogTarget, STACK_LABEL, Task, TaskExit, TaskId, container_id,
};
use shoal_runtime::seccomp::SeccompProfile;
use shoal_spawn::spawn_blocking;
use shoal_syntax::label::COMPOSE_CONTAINER;
use shoal_worker_core::{AdoptedState, ContainerExit, Failure, FailureKind, HookRun, Input, expand_drill};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{mpsc, watch};

use super::drill_spec::{drill_spec, is_drill, limit_fallocate};
use super::failure::{fatal, temporary};
use super::hooks::run_hooks;
use super::host_paths;
use super::local_volumes;
use super::mount_content::MountContent;
use super::namespaces::joined_tasks;
use super::task_spec::{SERVICE_LABEL, container_spec, task_of};
use super::traits::{Containers, CreateRequest, ExistingContainer, Started};
use crate::confinement::{confine, mount_socket};
use crate::log_archive::LogArchive;
use crate::logged_errors;
use crate::session::{Lines, LogSource};

/// Implements [`Containers`] and [`LogSource`] with the engine, which marks a task's container as `Owner::Client`.
#[derive(Debug)]
pub(crate) struct TaskContainers {
    /// The daemon's default, from which that of a drill is derived.
    pub(crate) seccomp_profile: SeccompProfile,
    pub(crate) engine: Engine,
    pub(crate) archive: LogArchive,
    pub(crate) images: shoal_image::ImageStore,
    pub(crate) volumes: shoal_volume::Volumes,
    pub(crate) data_root: std::path::PathBuf,
    pub(crate) exec_root: std::path::PathBuf,
    pub(crate) assignments: watch::Receiver<Arc<AssignmentSet>>,
}

impl TaskContainers {
    /// Returns the container of a restore drill, with its images resolved. It still has the mounts of the service,
    /// which the caller must replace. Blocks on the file system.
    pub(crate) fn drill_spec(&self, plan: &DrillPlan) -> Result<ContainerSpec, Failure> {
        let (task, files) = expand_drill(plan)?;
        let mut spec = drill_spec(plan, &task, files);
        let confinement = Confinement::from_labels(&task.service_labels);
        // A deployer's service must not get the copy of a volume that it would be refused itself.
        if let Some(confinement) = &confinement {
            confine(
                &mut spec,
                &self.volumes,
                confinement,
                [&self.data_root, &self.exec_root],
            )
            .map_err(|reason| fatal(&ContainerError::InvalidRequest(reason)))?;
            spec.labels.remove(STACK_LABEL);
        }
        let profile = serde_json::to_string(&limit_fallocate(&self.seccomp_profile));
        spec.privileges.seccomp_profile = Some(profile.map_err(|error| fatal(&error))?);
        let content = MountContent {
            engine: &self.engine,
            images: &self.images,
            volumes: &self.volumes,
            confinement,
        };
        spec.image_id = Some(content.find_image(&spec.image)?.to_string());
        for mount in &mut spec.image_mounts {
            mount.image_id = content.find_image(&mount.source)?.to_string();
        }
        Ok(spec)
    }

    /// Fails if one of these local volumes does not have the data that the managers have recorded for it. As a side
    /// effect, it updates what this node reports about the volumes.
    async fn check_volumes(&self, names: &[String], assignments: &Arc<AssignmentSet>) -> Result<(), Failure> {
        if names.is_empty() {
            return Ok(());
        }
        let volumes = self.volumes.clone();
        let names = names.to_vec();
        let assignments = Arc::clone(assignments);
        let checked = spawn_blocking(move || local_volumes::check(&volumes, &names, &assignments));
        checked.await.map_err(|error| temporary(&error))?
    }

    fn is_job(&self, task: TaskId) -> bool {
        let assignments = self.assignments.borrow();
        let assigned = assignments.tasks.get(&task);
        assigned.is_some_and(|assigned| assigned.task.job_iteration.is_some())
    }

    /// Deletes the kept layers that are no longer needed. A kept layer is the writable layer that successive tasks of
    /// one Compose container share. It is needed while such a task is assigned, even one that has ended.
    async fn remove_unused_layers(&self) -> Result<(), Failure> {
        let assignments = self.assignments.clone();
        // The engine asks only about layers without a container. The assignments may change meanwhile, so each answer
        // reads them anew.
        let is_needed = move |name: &str| {
            let assignments = Arc::clone(&assignments.borrow());
            let mut tasks = assignments.tasks.values();
            tasks.any(|assigned| assigned.task.compose_container_id().as_deref() == Some(name))
        };
        self.engine
            .kept_layers()
            .remove_unused(is_needed)
            .await
            .map_err(failure)
    }
}

#[boxed_async]
impl Containers for TaskContainers {
    fn id_of(&self, task: TaskId) -> String {
        container_id(task)
    }

    fn watch(&self, inputs: mpsc::Sender<Input>) {
        let unhealthy = Mutex::new(BTreeSet::new());
        self.engine.set_listener(move |key, notification| {
            let task = task_of(key);
            let unhealthy = || unhealthy.lock().unwrap_or_else(PoisonError::into_inner);
            let input = match notification {
                Notification::Exited { exit, log } => {
                    // A program that is stopped for its health may well exit with 0.
                    let was_unhealthy = unhealthy().remove(&task);
                    let log = if was_unhealthy || exit.code != 0 { log } else { None };
                    let exit = container_exit(&exit, log.as_deref());
                    Input::ContainerExited { task, exit }
                }
                Notification::Healthy => {
                    unhealthy().remove(&task);
                    Input::Healthy { task }
                }
                Notification::Unhealthy(reason) => {
                    unhealthy().insert(task);
                    Input::Unhealthy { task, reason }
                }
            };
            // Sending fails only after the node has left the swarm.
            let _left = inputs.blocking_send(input);
        });
    }

    async fn existing(&self) -> Result<Vec<ExistingContainer>, Failure> {
        let mut found = Vec::new();
        for (container, key, state) in self.engine.owned() {
            // The runner of data jobs removes the container of an interrupted drill.
            if self.engine.inspect(&container).is_ok_and(|view| is_drill(&view.record)) {
                continue;
            }
            let state = match state {
                RunState::Created { .. } => AdoptedState::Created,
                RunState::Running { pid, started_at } => {
                    let healthy = matches!(
                        health_of(&self.engine, &container),
                        HealthStatus::None | HealthStatus::Healthy
                    );
                    AdoptedState::Running {
                        pid,
                        started_at,
                        healthy,
                    }
                }
                RunState::Exited(exit) => AdoptedState::Exited(container_exit(&exit, None)),
                RunState::Lost => AdoptedState::Lost,
                RunState::Removed { .. } => continue,
            };
            let joined = self
                .engine
                .inspect(&container)
                .map(|view| joined_tasks(&view.record.config.labels));
            found.push(ExistingContainer {
                container,
                task: task_of(key),
                state,
                joined: joined.unwrap_or_default(),
            });
        }
        Ok(found)
    }

    async fn create(&self, request: CreateRequest) -> Result<(), Failure> {
        let assignments = Arc::clone(&self.assignments.borrow());
        let recorded_volumes = local_volumes::recorded_names(&request.task, &assignments);
        self.check_volumes(&recorded_volumes, &assignments).await?;
        host_paths::check(&request.task, &self.data_root).await?;
        let confinement = Confinement::from_labels(&request.task.service_labels);
        let kept_layer = kept_layer(&request.task, &assignments);
        let mut spec = container_spec(request).map_err(|error| fatal(&error))?;
        spec.kept_layer = kept_layer;
        mount_socket(&mut spec, &self.exec_root);
        // A service that a user with the deployer role has deployed is confined to its stack. Its mounts are checked
        // before `prepare` creates any volume for them.
        if let Some(confinement) = &confinement {
            self.engine.refuse_redirects(&spec).map_err(failure)?;
            confine(
                &mut spec,
                &self.volumes,
                confinement,
                [&self.data_root, &self.exec_root],
            )
            .map_err(|reason| fatal(&ContainerError::InvalidRequest(reason)))?;
        }
        let content = MountContent {
            engine: &self.engine,
            images: &self.images,
            volumes: &self.volumes,
            confinement,
        };
        content.prepare(&mut spec).await?;
        self.engine.create(spec).await.map_err(failure)?;
        // Check again only so that the managers learn of the volumes that have just been created.
        let _checked_before = self.check_volumes(&recorded_volumes, &assignments).await;
        Ok(())
    }

    fn has_health_check(&self, container: &str) -> bool {
        self.engine
            .inspect(container)
            .is_ok_and(|view| view.record.has_health_check())
    }

    async fn start(&self, container: &str) -> Result<Started, Failure> {
        // Read the PID before the start, because the process may exit at once.
        let view = self.engine.inspect(container).map_err(failure)?;
        let (RunState::Created { pid } | RunState::Running { pid, .. }) = view.state else {
            return Err(failure(ContainerError::NotRunning(container.to_owned())));
        };
        match self.engine.start(container).await {
            Ok(()) | Err(ContainerError::Unchanged(_)) => Ok(Started {
                pid,
                awaits_health: health_of(&self.engine, container) != HealthStatus::None,
            }),
            // A job's user waits for its result, and the job would take the data when the real server restarts.
            Err(error @ ContainerError::DataInUse { .. }) if self.is_job(task_of(view.record.key)) => {
                self.engine.give_up_start(container, &error).await.map_err(failure)?;
                Err(fatal(&error))
            }
            Err(error) => Err(failure(error)),
        }
    }

    async fn run_hooks(&self, container: &str, run: HookRun) -> Result<(), String> {
        run_hooks(&self.engine, container, run).await
    }

    async fn stop(&self, container: &str, signal: Option<String>, grace: Duration) -> Result<(), Failure> {
        match self.engine.stop(container, signal, Some(grace)).await {
            Ok(()) | Err(ContainerError::Unchanged(_) | ContainerError::NotFound(_)) => Ok(()),
            Err(error) => Err(failure(error)),
        }
    }

    async fn hold_lease(&self, until: Duration) -> Result<(), Failure> {
        self.engine.hold_lease(until).await.map_err(failure)
    }

    async fn remove(&self, container: &str, is_last_of_task: bool) -> Result<(), Failure> {
        let record = self.engine.inspect(container).ok().map(|view| view.record);
        if is_last_of_task
            && let Some(record) = &record
            && let Some(log) = record.log.path.clone()
        {
            self.archive.add(record.name.clone(), stack_of(record), log).await;
        }
        let force = true;
        let removes_volumes = is_last_of_task;
        match self.engine.remove(container, force, removes_volumes).await {
            // Only the user may delete an unreadable container, so the agent treats it as removed.
            Ok(()) | Err(ContainerError::NotFound(_) | ContainerError::Unreadable(_)) => {}
            Err(error) => return Err(failure(error)),
        }
        if is_last_of_task && record.is_some_and(|record| record.config.labels.contains_key(COMPOSE_CONTAINER)) {
            self.remove_unused_layers().await?;
        }
        Ok(())
    }
}

#[boxed_async]
impl LogSource for TaskContainers {
    fn containers(&self, target: LogTarget) -> Vec<(String, TaskId)> {
        let matching = self
            .engine
            .list()
            .into_iter()
            .rev()
            .filter(|view| belongs_to(&view.record, target));
        matching
            .map(|view| (view.record.id.clone(), task_of(view.record.key)))
            .collect()
    }

    async fn all_tasks(&self) -> Vec<String> {
        // List the containers before the archive. A log enters the archive before its container is removed, so this
        // order misses none.
        let containers = self
            .engine
            .list()
            .into_iter()
            .filter(|view| view.record.owner == Owner::Client && view.record.log.path.is_some())
            .filter(|view| !is_drill(&view.record));
        let mut names: Vec<String> = containers.map(|view| view.record.name.clone()).collect();
        names.extend(self.archive.names().await);
        names
    }

    fn stack(&self, name: &str) -> String {
        match self.engine.inspect(name) {
            Ok(view) => stack_of(&view.record),
            Err(_) => self.archive.stack(name),
        }
    }

    fn container_creations(&self) -> BoxStream<'static, ()> {
        let arrivals = unfold(self.engine.events().live, |mut events| async move {
            loop {
                match events.recv().await {
                    Ok(event) if event.kind == LocalEventKind::Container && event.action == "create" => break,
                    // One of the missed events may have been a container creation.
                    Err(RecvError::Lagged(_)) => break,
                    Ok(_) => {}
                    Err(RecvError::Closed) => return None,
                }
            }
            Some(((), events))
        });
        arrivals.boxed()
    }

    async fn lines(&self, container: &str, query: LogQuery) -> Result<Lines, ContainerError> {
        let opened = self.engine.logs(container, query.clone()).await;
        // A removal deletes the log files before the engine forgets the container, so check for one after opening
        // them. The archive has the whole log before the removal begins.
        let is_intact = self.engine.inspect(container).is_ok_and(|view| !view.removing);
        if !is_intact && self.archive.has(container) {
            return self.archive.lines(container, query).await;
        }
        opened.map(|(_tty, lines)| lines)
    }
}

/// Returns the writable layer that the task shares with the other tasks of its Compose container, if it has one.
fn kept_layer(task: &Task, assignments: &AssignmentSet) -> Option<KeptLayer> {
    let name = task.compose_container_id()?;
    // A task that is no longer assigned will not run. It keeps the layer's files, because the next task may need them.
    let inherits = assignments
        .tasks
        .get(&task.id)
        .is_none_or(|assigned| assigned.inherits_files);
    let earlier_files = if inherits {
        EarlierFiles::Inherit
    } else {
        EarlierFiles::Discard
    };
    Some(KeptLayer { name, earlier_files })
}

fn stack_of(record: &ContainerRecord) -> String {
    record.config.labels.get(STACK_LABEL).cloned().unwrap_or_default()
}

fn belongs_to(record: &ContainerRecord, target: LogTarget) -> bool {
    match target {
        LogTarget::Task(task) => task_of(record.key) == task,
        LogTarget::Service(service) => record.config.labels.get(SERVICE_LABEL) == Some(&service.to_string()),
    }
}

fn health_of(engine: &Engine, container: &str) -> HealthStatus {
    engine.health(container).unwrap_or_default().status
}

/// Blocks if it is given the container's log.
fn container_exit(exit: &ExitInfo, log: Option<&Path>) -> ContainerExit {
    let logged_error = log.and_then(|log| logged_errors::before_exit(log, exit));
    let ExitInfo {
        code,
        oom_killed,
        signal,
        started_at,
        finished_at,
        ..
    } = *exit;
    ContainerExit {
        exit: TaskExit {
            code,
            oom_killed,
            logged_error,
        },
        signal,
        started_at,
        finished_at,
    }
}

fn failure(error: ContainerError) -> Failure {
    if let ContainerError::DataInUse { conflict } = &error {
        // The remedy depends on the service, so the managers add it.
        Failure {
            message: conflict.clone(),
            kind: FailureKind::DataInUse,
        }
    } else if error.is_permanent() {
        fatal(&error)
    } else {
        temporary(&error)
    }
}
