//! API backend for services and their tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine;
use shoal_api::types::{
    AuthConfig, DistributionInspect, Filters, Forecast, PlanRequest, Service, ServiceCreateResponse,
    ServiceExplanation, ServiceSpec, ServiceUpdateResponse, Survival, Task, TaskEndpoint, TaskExplanation,
};
use shoal_api::{
    ApiError, Caller, ImageBackend, LogFeed, LogsQuery, RegistryAuthFrom, ServiceBackend, ServiceCreateQuery,
    ServiceListQuery, ServiceUpdateQuery,
};
use shoal_boxed_async::boxed_async;
use shoal_manager::rotation;
use shoal_proto::model::{
    self, AUTOSCALE, ControlRequest, Network, NetworkId, PullCredentials, Rollback, Sensitive, ServiceMode,
    ServiceView, TaskFilter, TaskState, Version,
};
use shoal_syntax::access::Right;
use shoal_worker::WorkerHandle;

use super::control::{ControlClient, bad_request};
use super::image_watch::ImageWatch;
use super::images::Images;
use super::logs::{logs_of_service, logs_of_task};
use super::plugins::check_log_plugin;
use crate::convert::{self, Defaults};
use crate::labels;
use crate::swarm::SwarmHandle;

/// Converts requests for services and tasks, and passes them to the leader.
pub(super) struct Services {
    pub(super) swarm: SwarmHandle,
    pub(super) worker: WorkerHandle,
    pub(super) images: Arc<Images>,
    pub(super) image_watch: Arc<ImageWatch>,
}

#[boxed_async]
impl ServiceBackend for Services {
    async fn list_services(&self, query: ServiceListQuery) -> Result<Vec<Service>, ApiError> {
        let control = self.swarm.control()?;
        let services = control.services().await?;
        let networks = control.networks().await?;
        let matching = services.into_iter().filter(|view| matches(view, &query.filters));
        Ok(matching
            .map(|view| self.api_service(view, query.status, Defaults::Omit, &networks))
            .collect())
    }

    async fn create_service(
        &self,
        spec: ServiceSpec,
        query: ServiceCreateQuery,
    ) -> Result<ServiceCreateResponse, ApiError> {
        let control = self.swarm.control()?;
        let mut spec = self.convert_service_spec(spec).await?;
        check_log_plugin(&control, &self.worker, spec.task.log_driver.as_ref(), None).await?;
        generate_name_if_empty(&mut spec);
        spec.task.container.pull_credentials = query.registry_auth.as_ref().map(credentials);
        // Old clients expect the daemon to pin the image.
        if query.resolve_image && !spec.task.container.image.contains('@') {
            self.pin_image(&mut spec.task, query.registry_auth.unwrap_or_default())
                .await;
        }
        let mut spec_warnings = labels::service_warnings(&spec);
        spec_warnings.extend(self.images.pin_mounts(&mut spec.task.container, None).await);
        let (id, mut warnings) = control
            .create_service(ControlRequest::CreateService { spec: Box::new(spec) })
            .await?;
        warnings.extend(spec_warnings);
        Ok(ServiceCreateResponse { id, warnings })
    }

    async fn service_problems(&self, spec: ServiceSpec) -> Vec<String> {
        let (mut spec, conversion_error) = convert::service_spec_lenient(spec);
        generate_name_if_empty(&mut spec);
        let admission_error = match self.swarm.control() {
            Ok(control) => control
                .execute(ControlRequest::CheckService { spec: Box::new(spec) })
                .await
                .err(),
            Err(error) => Some(error),
        };
        conversion_error
            .iter()
            .map(ToString::to_string)
            .chain(admission_error.map(|error| error.to_string()))
            .collect()
    }

    async fn inspect_service(&self, id: &str, insert_defaults: bool) -> Result<Service, ApiError> {
        let control = self.swarm.control()?;
        let defaults = if insert_defaults {
            Defaults::Insert
        } else {
            Defaults::Omit
        };
        let view = control.service(id).await?;
        let networks = control.networks().await?;
        let with_status = false;
        Ok(self.api_service(view, with_status, defaults, &networks))
    }

    async fn update_service(
        &self,
        id: &str,
        spec: ServiceSpec,
        query: ServiceUpdateQuery,
    ) -> Result<ServiceUpdateResponse, ApiError> {
        let control = self.swarm.control()?;
        let current = control.service(id).await?.service;
        let mut spec = self.convert_updated_spec(&control, &current, spec, &query).await?;
        let pin_warnings = self.pin_update(&mut spec.task, &current, &query).await;

        let mut spec_warnings = if query.rollback {
            let previous = current.previous_spec.as_deref();
            previous.map(labels::service_warnings).unwrap_or_default()
        } else {
            labels::service_warnings(&spec)
        };
        spec_warnings.extend(pin_warnings);
        spec_warnings.extend(manual_scaling_warning(&current, &spec, Version(query.version)));
        // A rollback applies the stored previous spec, whatever spec the request has.
        let resulting_spec = match current.previous_spec.as_deref() {
            Some(previous) if query.rollback => previous,
            _ => &spec,
        };
        spec_warnings.extend(shoal_manager::backups::warnings::of_change(
            &control.tables().await?,
            &current.spec,
            resulting_spec,
        ));
        if query.rollback {
            let tables = control.tables().await?;
            spec_warnings.extend(shoal_manager::side_effect_warnings(
                &tables,
                Some(&current.spec),
                Some(resulting_spec),
            ));
            spec_warnings.extend(shoal_manager::guard_warnings(&current.spec, Some(resulting_spec)));
            spec_warnings.extend(shoal_manager::second_writer_warning(
                &tables,
                &current.spec,
                resulting_spec,
            ));
        }
        // Add the changed fields to the request's audit entry.
        Caller::note(|entry| {
            entry.object.clone_from(&current.spec.name);
            entry.fields = convert::changed_service_fields(&current.spec, resulting_spec);
        });
        let rollback = match (query.rollback, query.keep_secrets) {
            (false, _) => Rollback::No,
            (true, false) => Rollback::Previous,
            (true, true) => Rollback::KeepSecrets,
        };
        let request = ControlRequest::UpdateService {
            service: current.id,
            version: Version(query.version),
            spec: Box::new(spec),
            rollback,
        };
        let mut warnings = control.update_service(request).await?;
        warnings.extend(spec_warnings);
        let secret_warning = secret_rotation_warning(&control, id, &current, rollback).await;
        warnings.extend(secret_warning);
        Ok(ServiceUpdateResponse { warnings })
    }

    async fn remove_service(&self, id: &str) -> Result<Vec<String>, ApiError> {
        self.swarm.control()?.remove_service(id).await
    }

    async fn service_logs(&self, id: &str, query: LogsQuery) -> Result<LogFeed, ApiError> {
        logs_of_service(&self.swarm.control()?, id, query).await
    }

    async fn list_tasks(&self, filters: Filters) -> Result<Vec<Task>, ApiError> {
        let control = self.swarm.control()?;
        let filter = task_filter(&filters)?;
        let mut tasks = control.tasks(filter).await?;
        // Filter by the service's labels, because tasks have none of their own. `stack ps` relies on this.
        tasks.retain(|task| {
            let labels = task.service_labels.clone().into_iter().collect();
            filters.matches_labels("label", &labels) && filters.matches_exact("runtime", "container")
        });
        api_tasks(&control, tasks).await
    }

    async fn inspect_task(&self, id: &str) -> Result<Task, ApiError> {
        let control = self.swarm.control()?;
        let task = control.task(id).await?;
        Ok(api_tasks(&control, vec![task]).await?.remove(0))
    }

    async fn explain_task(&self, id: &str) -> Result<TaskExplanation, ApiError> {
        Ok(convert::task_explanation(self.swarm.control()?.explain_task(id).await?))
    }

    async fn explain_service(&self, id: &str) -> Result<ServiceExplanation, ApiError> {
        let control = self.swarm.control()?;
        let mut explanation = convert::service_explanation(control.explain_service(id).await?);
        let service = control.service(&explanation.service_id).await?.service;
        explanation.notes.extend(labels::service_warnings(&service.spec));
        explanation.notes.extend(self.image_watch.note(&service).await);
        Ok(explanation)
    }

    async fn service_endpoints(&self, id: &str) -> Result<Vec<TaskEndpoint>, ApiError> {
        Ok(self
            .swarm
            .control()?
            .endpoints(id)
            .await?
            .into_iter()
            .map(convert::task_endpoint)
            .collect())
    }

    async fn plan(&self, request: PlanRequest) -> Result<Forecast, ApiError> {
        let what_if = convert::what_if(request).map_err(bad_request)?;
        let label_warnings = what_if
            .spec
            .as_deref()
            .map(labels::service_warnings)
            .unwrap_or_default();
        let mut forecast = convert::forecast(self.swarm.control()?.plan(what_if).await?);
        forecast.notes.extend(label_warnings);
        Ok(forecast)
    }

    async fn survive(&self, by: &str) -> Result<Survival, ApiError> {
        Ok(convert::survival(self.swarm.control()?.survive(by).await?))
    }

    async fn task_logs(&self, id: &str, query: LogsQuery) -> Result<LogFeed, ApiError> {
        logs_of_task(&self.swarm.control()?, id, query).await
    }
}

impl Services {
    fn api_service(
        &self,
        view: ServiceView,
        with_status: bool,
        defaults: Defaults,
        networks: &BTreeMap<NetworkId, Network>,
    ) -> Service {
        let mut service = convert::service(view, with_status, defaults, networks);
        if let Ok(address) = self.swarm.view().address.parse() {
            convert::add_mesh_address(&mut service, networks, address);
        }
        service
    }

    /// Converts a client's spec. If that fails, the error also includes the managers' validation errors.
    async fn convert_service_spec(&self, spec: ServiceSpec) -> Result<model::ServiceSpec, ApiError> {
        match convert::service_spec(spec.clone()) {
            Ok(converted) => Ok(converted),
            Err(_) => Err(ApiError::invalid_parameter(
                self.service_problems(spec).await.join("; "),
            )),
        }
    }

    /// Converts the spec of an update or a rollback. The ports' host addresses and the registry credentials come from
    /// the stored service if the request has none.
    async fn convert_updated_spec(
        &self,
        control: &ControlClient,
        current: &model::Service,
        mut requested: ServiceSpec,
        query: &ServiceUpdateQuery,
    ) -> Result<model::ServiceSpec, ApiError> {
        convert::keep_bindings(&mut requested, &current.spec.endpoint);
        // Convert a rollback's spec leniently, because an older Shoal version may have accepted values that this one
        // rejects.
        let mut spec = if query.rollback {
            let (spec, _problems) = convert::service_spec_lenient(requested);
            spec
        } else {
            let spec = self.convert_service_spec(requested).await?;
            let current_driver = current.spec.task.log_driver.as_ref();
            check_log_plugin(control, &self.worker, spec.task.log_driver.as_ref(), current_driver).await?;
            spec
        };
        spec.task.container.pull_credentials = updated_credentials(current, &spec, query);
        Ok(spec)
    }

    /// Pins the task's image and its mounted images where an update calls for it. Returns a warning for each image
    /// that it does not pin.
    async fn pin_update(
        &self,
        task: &mut model::TaskSpec,
        service: &model::Service,
        query: &ServiceUpdateQuery,
    ) -> Vec<String> {
        let current = &service.spec;
        // Any other caller may at most scale or restart the service, so the leader would refuse a new digest.
        let may_deploy = Caller::current().rights.has(Right::Deploy, current.stack());
        if !may_deploy {
            return Vec::new();
        }
        let mut warnings = Vec::from_iter(self.pin_updated_image(task, service, query).await);
        if !query.rollback && task.container.mounts != current.task.container.mounts {
            let current = Some(&current.task.container);
            warnings.extend(self.images.pin_mounts(&mut task.container, current).await);
        }
        warnings
    }

    /// Pins the image of an update in two cases: an old client expects the daemon to do so, or the update is forced and
    /// the image is in no registry, so that the service picks up a local rebuild. Returns a warning if it passes over
    /// an outdated tag.
    async fn pin_updated_image(
        &self,
        task: &mut model::TaskSpec,
        service: &model::Service,
        query: &ServiceUpdateQuery,
    ) -> Option<String> {
        if query.resolve_image && !task.container.image.contains('@') {
            self.pin_image(task, query.registry_auth.clone().unwrap_or_default())
                .await;
            return None;
        }
        let current = &service.spec.task;
        let image = &current.container.image;
        let is_forced = !query.rollback && task.force_update != current.force_update;
        if !is_forced || task.container.image != *image {
            return None;
        }
        let credentials = task.container.pull_credentials.as_ref();
        let auth = credentials.map(auth_config).unwrap_or_default();
        if !self.images.is_pinned_locally(image, auth.clone()).await {
            return None;
        }
        if self.images.has_outdated_tag(service).await {
            let tag = without_digest(image);
            return Some(format!(
                "{} keeps its image, because this manager's tag {tag} was set before the service got that one. To use \
                 the tagged image, add --image {tag}",
                service.spec.name
            ));
        }
        self.pin_image(task, auth).await;
        None
    }

    /// Pins the image to the digest that its tag currently points to. If the lookup fails, the image stays as it is.
    async fn pin_image(&self, task: &mut model::TaskSpec, auth: AuthConfig) {
        let tag = without_digest(&task.container.image).to_owned();
        match self.images.resolve_service_image(&tag, auth).await {
            Ok(found) => set_pin(task, found),
            Err(error) => tracing::warn!(image = tag, %error, "failed to resolve the image digest"),
        }
    }
}

/// Returns the warning about secrets for an update that has been stored, such as a rollback that restores an old
/// secret. A failed lookup only loses the warning, because the update has succeeded.
async fn secret_rotation_warning(
    control: &ControlClient,
    reference: &str,
    before: &model::Service,
    rollback: Rollback,
) -> Option<String> {
    if rollback == Rollback::No && before.spec.task.container.secrets_and_configs.is_empty() {
        return None;
    }
    let updated = control.service(reference).await.ok()?;
    let tables = control.tables().await.ok()?;
    rotation::update_warning(&tables, before, &updated.service.spec, rollback)
}

/// Warns a client that tries to set the replicas of an autoscaled service. A client that has `seen` an older version
/// gets no warning, because it may only repeat the count that it read before the service was scaled.
fn manual_scaling_warning(current: &model::Service, spec: &model::ServiceSpec, seen: Version) -> Option<String> {
    let scale = current.scale.as_ref()?;
    if !spec.labels.contains_key(AUTOSCALE) || spec.mode == current.mode() || seen != current.meta.version {
        return None;
    }
    Some(format!(
        "the replicas of service {} stay at {}, because its label {AUTOSCALE} sets them",
        spec.name, scale.replicas
    ))
}

fn generate_name_if_empty(spec: &mut model::ServiceSpec) {
    if spec.name.is_empty() {
        spec.name = convert::generate_name(rand::random());
    }
}

fn matches(view: &ServiceView, filters: &Filters) -> bool {
    let service = &view.service;
    let mode = match service.spec.mode {
        ServiceMode::Replicated { .. } => "replicated",
        ServiceMode::Global => "global",
        ServiceMode::ReplicatedJob { .. } => "replicated-job",
        ServiceMode::GlobalJob => "global-job",
    };
    let labels = service.spec.labels.clone().into_iter().collect();
    filters.matches_prefix("id", &service.id.to_string())
        && filters.matches_prefix("name", &service.spec.name)
        && filters.matches_exact("mode", mode)
        && filters.matches_exact("runtime", "container")
        && filters.matches_labels("label", &labels)
}

fn task_filter(filters: &Filters) -> Result<TaskFilter, ApiError> {
    let values_of = |key: &str| filters.values(key).map(str::to_owned).collect::<Vec<_>>();
    let desired = filters
        .values("desired-state")
        .map(desired_state)
        .collect::<Result<BTreeSet<_>, _>>()?;
    Ok(TaskFilter {
        services: values_of("service"),
        nodes: values_of("node"),
        ids: values_of("id"),
        names: values_of("name"),
        desired: desired.into_iter().collect(),
        up_to_date: filters
            .values("_up-to-date")
            .next()
            .map(|value| matches!(value, "true" | "1")),
    })
}

fn desired_state(value: &str) -> Result<TaskState, ApiError> {
    const STATES: [(&str, TaskState); 14] = [
        ("new", TaskState::New),
        ("pending", TaskState::Pending),
        ("assigned", TaskState::Assigned),
        ("accepted", TaskState::Accepted),
        ("preparing", TaskState::Preparing),
        ("ready", TaskState::Ready),
        ("starting", TaskState::Starting),
        ("running", TaskState::Running),
        ("complete", TaskState::Complete),
        ("shutdown", TaskState::Shutdown),
        ("failed", TaskState::Failed),
        ("rejected", TaskState::Rejected),
        ("remove", TaskState::Remove),
        ("orphaned", TaskState::Orphaned),
    ];
    let known = STATES.iter().find(|(name, _)| name.eq_ignore_ascii_case(value));
    known.map(|(_, state)| *state).ok_or_else(|| {
        ApiError::invalid_parameter(format!(
            "invalid filter 'desired-state={value}': expected running, shutdown or ready"
        ))
    })
}

async fn api_tasks(control: &ControlClient, tasks: Vec<model::Task>) -> Result<Vec<Task>, ApiError> {
    let networks = control.networks().await?;
    let volumes = if tasks.iter().any(model::Task::has_cluster_volumes) {
        control.volumes().await?
    } else {
        Vec::new()
    };
    let convert = |task| Task {
        volumes: convert::task_volumes(&task, &volumes),
        ..convert::task(task, &networks)
    };
    Ok(tasks.into_iter().map(convert).collect())
}

/// Encodes credentials in the form in which workers use them for pulls.
pub(super) fn credentials(auth: &AuthConfig) -> PullCredentials {
    let json = serde_json::to_vec(auth).unwrap_or_default();
    let encoded = base64::engine::general_purpose::URL_SAFE.encode(json);
    PullCredentials {
        registry_auth: Sensitive(encoded),
    }
}

/// Chooses the registry credentials for an update: the request's own, or else those of the spec that it points to.
fn updated_credentials(
    current: &model::Service,
    spec: &model::ServiceSpec,
    query: &ServiceUpdateQuery,
) -> Option<PullCredentials> {
    if let Some(auth) = &query.registry_auth {
        return Some(credentials(auth));
    }
    match query.registry_auth_from {
        RegistryAuthFrom::Spec => kept_credentials(&current.spec, spec),
        RegistryAuthFrom::PreviousSpec if current.reports_spec_as_previous() => kept_credentials(&current.spec, spec),
        RegistryAuthFrom::PreviousSpec => kept_credentials(current.previous_spec.as_deref()?, spec),
    }
}

/// Returns the stored registry credentials if the new spec may keep them. They may be another user's, so they are
/// dropped if the image moves to another registry, unless the caller is an administrator.
pub(super) fn kept_credentials(stored: &model::ServiceSpec, new: &model::ServiceSpec) -> Option<PullCredentials> {
    let registry = |spec: &model::ServiceSpec| {
        shoal_image::Reference::parse(&spec.task.container.image)
            .ok()
            .map(|image| image.registry().to_owned())
    };
    if !Caller::current().is_admin() && registry(stored) != registry(new) {
        return None;
    }
    stored.task.container.pull_credentials.clone()
}

/// The inverse of [`credentials`].
pub(super) fn auth_config(stored: &PullCredentials) -> AuthConfig {
    let json = base64::engine::general_purpose::URL_SAFE.decode(&stored.registry_auth.0);
    json.ok()
        .and_then(|json| serde_json::from_slice(&json).ok())
        .unwrap_or_default()
}

pub(super) fn without_digest(image: &str) -> &str {
    image.split('@').next().unwrap_or_default()
}

/// Sets the digest of the task's image, and its platforms to those that the image supports.
pub(super) fn set_pin(task: &mut model::TaskSpec, found: DistributionInspect) {
    task.container.image = format!("{}@{}", without_digest(&task.container.image), found.descriptor.digest);
    // As in the Docker CLI, leave out the architecture for 32-bit ARM, because hosts report it under many names.
    let placement_architecture = |architecture: String| {
        if architecture == "arm" {
            String::new()
        } else {
            architecture
        }
    };
    let platforms = found.platforms.into_iter();
    task.placement.platforms = platforms
        .map(|platform| model::Platform {
            architecture: placement_architecture(platform.architecture),
            os: platform.os,
        })
        .collect();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_desired_states() {
        assert_eq!(desired_state("Running").unwrap(), TaskState::Running);
        assert!(desired_state("walking").unwrap_err().message.contains("walking"));
    }

    #[test]
    fn credentials_are_hidden() {
        let auth = AuthConfig {
            username: "u".into(),
            password: "geheim".into(),
            ..AuthConfig::default()
        };
        let encoded = credentials(&auth);
        assert!(!format!("{encoded:?}").contains("geheim"));
        let json = base64::engine::general_purpose::URL_SAFE
            .decode(encoded.registry_auth.0)
            .unwrap();
        let back: AuthConfig = shoal_api::types::decode(&json).unwrap();
        assert_eq!(back.password, "geheim");
    }
}
