//! Converts between the API's types, which the planner uses, and the managers' model. It knows only the fields that the
//! generated projects use, because the daemon's own conversions are in a crate that takes long to compile.

use std::time::Duration;

use shoal_api::types as api;
use shoal_proto::model::{
    Availability, BindOptions, HomeView, Mount, MountKind, Node, RestartCondition, Service, ServiceMode, ServiceSpec,
    StackSpecs, Task, TaskState, Timestamp, UpdateOrder, VolumeOptions, VolumeRecordView,
};

pub(super) fn stack_specs(request: api::ReleaseRequest) -> StackSpecs {
    StackSpecs {
        services: request
            .services
            .into_iter()
            .map(|service| (model_spec(service.spec), Vec::new()))
            .collect(),
        prune: request.prune.then_some(request.keep),
        external_volumes: request.external_volumes,
        recreate: request.options.recreate,
        ..StackSpecs::default()
    }
}

fn model_spec(given: api::ServiceSpec) -> ServiceSpec {
    let replicas = given.mode.replicated.and_then(|mode| mode.replicas).unwrap_or(1);
    let mode = ServiceMode::Replicated { replicas };
    let mut spec = ServiceSpec {
        name: given.name,
        labels: given.labels,
        mode,
        ..ServiceSpec::default()
    };
    let container = given.task_template.container_spec.unwrap();
    spec.task.container.image = container.image;
    spec.task.container.labels = container.labels;
    spec.task.container.mounts = container.mounts.into_iter().map(model_mount).collect();
    spec.task.force_update = given.task_template.force_update;
    spec.task.restart.condition = match given.task_template.restart_policy.map(|policy| policy.condition) {
        Some(api::RestartCondition::None) => RestartCondition::None,
        Some(api::RestartCondition::OnFailure) => RestartCondition::OnFailure,
        Some(api::RestartCondition::Any) | None => RestartCondition::Any,
    };
    if given
        .update_config
        .is_some_and(|update| update.order == api::UpdateOrder::StartFirst)
    {
        spec.update.order = UpdateOrder::StartFirst;
    }
    // The defaults would make each run longer.
    spec.task.restart.delay = Some(Duration::from_millis(200));
    spec.update.monitor = Duration::from_millis(100);
    spec
}

fn api_spec(spec: &ServiceSpec) -> api::ServiceSpec {
    let ServiceMode::Replicated { replicas } = spec.mode else {
        panic!("unexpected mode {:?}", spec.mode)
    };
    let container = api::ContainerSpec {
        image: spec.task.container.image.clone(),
        labels: spec.task.container.labels.clone(),
        mounts: spec.task.container.mounts.iter().map(api_mount).collect(),
        ..Default::default()
    };
    let condition = match spec.task.restart.condition {
        RestartCondition::None => api::RestartCondition::None,
        RestartCondition::OnFailure => api::RestartCondition::OnFailure,
        RestartCondition::Any => api::RestartCondition::Any,
    };
    let order = match spec.update.order {
        UpdateOrder::StopFirst => api::UpdateOrder::StopFirst,
        UpdateOrder::StartFirst => api::UpdateOrder::StartFirst,
    };
    api::ServiceSpec {
        name: spec.name.clone(),
        labels: spec.labels.clone(),
        task_template: api::TaskSpec {
            container_spec: Some(container),
            restart_policy: Some(api::RestartPolicy {
                condition,
                ..Default::default()
            }),
            force_update: spec.task.force_update,
            ..Default::default()
        },
        mode: api::ServiceMode {
            replicated: Some(api::ReplicatedService {
                replicas: Some(replicas),
            }),
            ..Default::default()
        },
        update_config: Some(api::UpdateConfig {
            order,
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn model_mount(mount: api::Mount) -> Mount {
    let source = mount.source;
    let kind = match mount.kind {
        Some(api::MountType::Bind) => {
            let create_source = mount.bind_options.is_some_and(|options| options.create_mountpoint);
            MountKind::Bind {
                source,
                options: BindOptions {
                    create_source,
                    ..Default::default()
                },
            }
        }
        Some(api::MountType::Volume) => {
            let api::VolumeOptions {
                no_copy,
                labels,
                subpath,
                ..
            } = mount.volume_options.unwrap_or_default();
            let subpath = (!subpath.is_empty()).then_some(subpath);
            MountKind::Volume {
                source,
                options: VolumeOptions {
                    no_copy,
                    labels,
                    subpath,
                    ..Default::default()
                },
            }
        }
        Some(api::MountType::Image) => MountKind::Image {
            source,
            subpath: mount.image_options.map(|options| options.subpath),
        },
        other => panic!("unexpected mount type {other:?}"),
    };
    Mount {
        read_only: mount.read_only,
        ..Mount::new(kind, mount.target)
    }
}

fn api_mount(mount: &Mount) -> api::Mount {
    let mut converted = api::Mount {
        target: mount.target.clone(),
        read_only: mount.read_only,
        ..Default::default()
    };
    match mount.kind.clone() {
        MountKind::Bind { source, options } => {
            converted.kind = Some(api::MountType::Bind);
            converted.source = source;
            if options.create_source {
                converted.bind_options = Some(api::BindOptions {
                    create_mountpoint: true,
                    ..Default::default()
                });
            }
        }
        MountKind::Volume {
            source,
            options:
                VolumeOptions {
                    no_copy,
                    labels,
                    subpath,
                    ..
                },
        } => {
            converted.kind = Some(api::MountType::Volume);
            converted.source = source;
            let subpath = subpath.unwrap_or_default();
            converted.volume_options = Some(api::VolumeOptions {
                no_copy,
                labels,
                subpath,
                driver_config: None,
            });
        }
        MountKind::Image { source, subpath } => {
            converted.kind = Some(api::MountType::Image);
            converted.source = source;
            converted.image_options = subpath.map(|subpath| api::ImageOptions { subpath });
        }
        other => panic!("unexpected mount {other:?}"),
    }
    converted
}

pub(super) fn service(service: &Service) -> api::Service {
    let created_at = timestamp(service.meta.created_at);
    api::Service {
        id: service.id.to_string(),
        created_at,
        spec: api_spec(&service.spec),
        ..Default::default()
    }
}

pub(super) fn task(task: &Task) -> api::Task {
    let container = |container_id| api::ContainerStatus {
        container_id,
        ..Default::default()
    };
    let container_status = task.status.container_id.clone().map(container);
    api::Task {
        id: task.id.to_string(),
        created_at: timestamp(task.meta.created_at),
        service_id: task.service.to_string(),
        slot: task.slot,
        node_id: task.node.map(|node| node.to_string()).unwrap_or_default(),
        status: api::TaskStatus {
            state: task_state(task.status.state),
            container_status,
            ..Default::default()
        },
        desired_state: task_state(task.desired),
        ..Default::default()
    }
}

fn task_state(state: TaskState) -> api::TaskState {
    match state {
        TaskState::New => api::TaskState::New,
        TaskState::Pending => api::TaskState::Pending,
        TaskState::Assigned => api::TaskState::Assigned,
        TaskState::Accepted => api::TaskState::Accepted,
        TaskState::Preparing => api::TaskState::Preparing,
        TaskState::Ready => api::TaskState::Ready,
        TaskState::Starting => api::TaskState::Starting,
        TaskState::Running => api::TaskState::Running,
        TaskState::Complete => api::TaskState::Complete,
        TaskState::Shutdown => api::TaskState::Shutdown,
        TaskState::Failed => api::TaskState::Failed,
        TaskState::Rejected => api::TaskState::Rejected,
        TaskState::Remove => api::TaskState::Remove,
        TaskState::Orphaned => api::TaskState::Orphaned,
    }
}

pub(super) fn node(node: &Node) -> api::Node {
    let mut converted = api::Node {
        id: node.id.to_string(),
        ..Default::default()
    };
    converted.description.hostname.clone_from(&node.description.hostname);
    converted.description.engine.format_version = node.description.format_version.0;
    converted.spec.availability = match node.spec.availability {
        Availability::Active => api::NodeAvailability::Active,
        Availability::Pause => api::NodeAvailability::Pause,
        Availability::Drain => api::NodeAvailability::Drain,
    };
    converted
}

pub(super) fn home(HomeView { home, is_node_removed }: HomeView) -> api::Home {
    api::Home {
        service: home.service,
        node_id: home.node.to_string(),
        hostname: home.hostname,
        node_removed: is_node_removed,
        paths: home.paths,
    }
}

pub(super) fn volume_record(view: VolumeRecordView) -> api::VolumeRecord {
    api::VolumeRecord {
        name: view.record.name,
        node_id: view.record.node.to_string(),
        hostname: view.record.hostname,
        node_removed: view.is_node_removed,
        service: view.record.user.map(|user| user.service_name).unwrap_or_default(),
        in_use: view.is_in_use,
        current: view.record.is_current,
        written: view.record.is_written,
        ..Default::default()
    }
}

/// The planner only compares times, so their origin does not matter.
fn timestamp(time: Timestamp) -> api::Timestamp {
    api::Timestamp(api::Timestamp::ZERO.0 + Duration::from_nanos(time.0.unsigned_abs()))
}
