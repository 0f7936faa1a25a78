//! API backend for stack revisions and one-off tasks.

use std::sync::Arc;

use serde_json::Value;
use shoal_api::types::{
    Home, NetworkCreateRequest, OneOffSpec, ReleaseOptions, ReleaseRequest, ReleaseService, Revision, RollbackRequest,
    VolumeForgetResponse,
};
use shoal_api::{ApiError, Caller, ErrorKind, ReleaseBackend, RunGuard};
use shoal_boxed_async::boxed_async;
use shoal_proto::model::{
    ControlRequest, Id, NetworkSpec, OneOff, Release, ReleaseTarget, RevisionId, SecretOrConfigId, SecretOrConfigKind,
    ServiceSpec, StackSpecs, Version,
};
use shoal_worker::WorkerHandle;
use tokio::sync::oneshot;

use super::control::bad_request;
use super::images::Images;
use super::networks::check_name_unused;
use super::plugins::check_log_plugin;
use super::services::{credentials, kept_credentials};
use crate::settings::Settings;
use crate::swarm::SwarmHandle;
use crate::{convert, labels};

/// Converts releases and one-off tasks, and passes them to the leader.
pub(super) struct Releases {
    pub(super) images: Arc<Images>,
    pub(super) settings: Arc<Settings>,
    pub(super) swarm: SwarmHandle,
    pub(super) worker: WorkerHandle,
}

#[boxed_async]
impl ReleaseBackend for Releases {
    async fn release(&self, stack: &str, request: ReleaseRequest) -> Result<Revision, ApiError> {
        let ReleaseRequest {
            options,
            services,
            networks,
            secrets,
            configs,
            prune,
            keep,
            external_volumes,
            rerun,
            fail_fast,
        } = request;
        if services.is_empty() {
            return Err(ApiError::invalid_parameter(
                "the release has no services: list them in Services",
            ));
        }
        let mut specs = StackSpecs {
            prune: prune.then_some(keep),
            external_volumes,
            recreate: options.recreate.clone(),
            reruns: rerun,
            fail_fast,
            ..StackSpecs::default()
        };
        for network in networks {
            specs.networks.push(self.stack_network(network)?);
        }
        if let Some(config) = configs.iter().find(|config| config.driver.is_some()) {
            return Err(ApiError::invalid_parameter(format!(
                "config {} has a Driver: only secrets can",
                config.name
            )));
        }
        for secret in secrets {
            let spec = convert::secret_spec(secret).map_err(bad_request)?;
            specs.secrets_and_configs.push((SecretOrConfigKind::Secret, spec));
        }
        for config in configs {
            let spec = convert::secret_spec(config).map_err(bad_request)?;
            specs.secrets_and_configs.push((SecretOrConfigKind::Config, spec));
        }
        let stored_services = self.swarm.control()?.services().await?;
        let mut warnings = Vec::new();
        for service in services {
            let name = service.spec.name.clone();
            let current = stored_services
                .iter()
                .map(|view| &view.service.spec)
                .find(|spec| spec.name == name);
            let converted = self.stack_service(service, current).await;
            let (mut spec, pre_start) =
                converted.map_err(|error| ApiError::new(error.kind, format!("service {name}: {error}")))?;
            let current_container = current.map(|current| &current.task.container);
            warnings.extend(
                self.images
                    .pin_mounts(&mut spec.task.container, current_container)
                    .await,
            );
            warnings.extend(labels::service_warnings(&spec));
            specs.services.push((spec, pre_start));
        }
        let mut revision = self
            .submit_release(stack, &options, ReleaseTarget::Specs(specs))
            .await?;
        revision.warnings.extend(warnings);
        Ok(revision)
    }

    async fn roll_back_stack(&self, stack: &str, request: RollbackRequest) -> Result<Revision, ApiError> {
        if !request.options.recreate.is_empty() {
            return Err(ApiError::invalid_parameter(
                "a rollback cannot recreate tasks: remove Options.Recreate",
            ));
        }
        self.submit_release(stack, &request.options, ReleaseTarget::Revision(request.revision))
            .await
    }

    async fn revisions(&self, stack: &str, number: Option<u64>, with_changes: bool) -> Result<Vec<Revision>, ApiError> {
        let views = self
            .swarm
            .control()?
            .revisions(ControlRequest::ListRevisions {
                stack: stack.to_owned(),
                number,
            })
            .await?;
        Ok(views
            .into_iter()
            .map(|view| convert::api_revision(view, with_changes))
            .collect())
    }

    async fn remove_revisions(&self, stack: &str) -> Result<(), ApiError> {
        self.swarm
            .control()?
            .execute(ControlRequest::RemoveRevisions {
                stack: stack.to_owned(),
            })
            .await
    }

    async fn homes(&self, stack: &str) -> Result<Vec<Home>, ApiError> {
        Ok(self
            .swarm
            .control()?
            .homes(stack)
            .await?
            .into_iter()
            .map(convert::api_home)
            .collect())
    }

    async fn project_directories(&self, stack: &str) -> Result<Vec<Value>, ApiError> {
        let Some(stored) = self.swarm.control()?.project_directories(stack).await? else {
            return Ok(Vec::new());
        };
        serde_json::from_str(&stored)
            .map_err(|error| ApiError::system(format!("the record of stack {stack}'s directories is damaged: {error}")))
    }

    async fn set_project_directories(&self, stack: &str, directories: Vec<Value>) -> Result<(), ApiError> {
        let request = ControlRequest::SetProjectDirectories {
            stack: stack.to_owned(),
            directories: Value::Array(directories).to_string(),
        };
        self.swarm.control()?.execute(request).await
    }

    async fn forget_home(&self, service: &str, node: &str) -> Result<VolumeForgetResponse, ApiError> {
        Ok(VolumeForgetResponse {
            notes: self.swarm.control()?.forget_home(service, node).await?,
        })
    }

    async fn create_one_off(&self, service: &str, spec: OneOffSpec) -> Result<(String, RunGuard), ApiError> {
        let control = self.swarm.control()?;
        let suffix = format!("run-{:08x}", rand::random::<u32>());
        let request = ControlRequest::RunTask {
            reference: service.to_owned(),
            suffix,
            one_off: Box::new(convert::one_off(spec)),
        };
        let (id, _) = control.create_service(request).await?;
        // The job is removed when the caller drops the guard, which closes this channel.
        let (guard, dropped) = oneshot::channel::<()>();
        let job = id.clone();
        shoal_spawn::spawn(async move {
            let _closed = dropped.await;
            if let Err(error) = control.with_all_rights().remove_service(&job).await
                && error.kind != ErrorKind::NotFound
            {
                tracing::warn!(job, %error, "failed to remove a one-off job; it stays until its task has ended");
            }
        });
        Ok((id, Box::new(guard)))
    }

    async fn promote(&self, service: &str, version: Option<u64>) -> Result<(), ApiError> {
        let request = ControlRequest::PromoteService {
            reference: service.to_owned(),
            version: version.map(Version),
        };
        self.swarm.control()?.execute(request).await
    }

    async fn start_one_off(&self, job: &str) -> Result<(), ApiError> {
        self.swarm
            .control()?
            .execute(ControlRequest::StartTask {
                reference: job.to_owned(),
            })
            .await
    }
}

/// Describes a release in the request's audit entry.
fn note_release(revision: &Revision, options: &ReleaseOptions) {
    Caller::note(|entry| {
        entry.detail = if options.dry_run {
            "dry run".to_owned()
        } else {
            format!("revision {}", revision.number)
        };
        for service in &revision.services {
            if service.action == "update" {
                for change in &service.changes {
                    entry.fields.push(format!("{}.{}", service.name, change.field));
                }
            } else {
                entry.fields.push(format!("{} ({})", service.name, service.action));
            }
        }
        entry.fields.extend_from_slice(&revision.actions);
    });
}

impl Releases {
    async fn submit_release(
        &self,
        stack: &str,
        options: &ReleaseOptions,
        target: ReleaseTarget,
    ) -> Result<Revision, ApiError> {
        let release = Box::new(Release {
            id: RevisionId::from_random(rand::random()),
            stack: stack.to_owned(),
            policy: convert::release_policy(options),
            target,
        });
        let request = if options.dry_run {
            ControlRequest::CheckRelease { release }
        } else {
            ControlRequest::Release { release }
        };
        let view = self
            .swarm
            .control()?
            .revisions(request)
            .await?
            .pop()
            .ok_or_else(|| ApiError::system("the leader returned no revision"))?;
        let tables = self.swarm.control()?.tables().await?;
        // Warn about each service whose new spec weakens its backups or its standby copy.
        let changes = view
            .entries
            .iter()
            .filter_map(|(entry, _)| entry.before.as_ref().zip(entry.after.as_ref()));
        let weakened: Vec<String> = changes
            .flat_map(|(before, after)| shoal_manager::backups::warnings::of_change(&tables, before, after))
            .collect();
        let with_changes = true;
        let mut revision = convert::api_revision(view, with_changes);
        revision.warnings.extend(weakened);
        note_release(&revision, options);
        Ok(revision)
    }

    fn stack_network(&self, mut request: NetworkCreateRequest) -> Result<NetworkSpec, ApiError> {
        let NetworkCreateRequest {
            name, driver, scope, ..
        } = &request;
        if driver != "overlay" && scope != "swarm" {
            return Err(ApiError::invalid_parameter(format!(
                "network {name} has the driver {driver:?}, so it cannot be used with services: use overlay"
            )));
        }
        check_name_unused(
            name,
            self.worker.networks().list().iter().map(|view| &view.record.spec.name),
        )?;
        self.settings.network_defaults.apply(&mut request);
        convert::network_spec(request).map_err(bad_request)
    }

    /// Converts a service of a release. Returns its spec, and the one-off tasks that run before it starts.
    async fn stack_service(
        &self,
        service: ReleaseService,
        current: Option<&ServiceSpec>,
    ) -> Result<(ServiceSpec, Vec<OneOff>), ApiError> {
        let ReleaseService {
            mut spec,
            pre_start,
            registry_auth,
        } = service;
        // The leader looks up secrets and configs by name, because the release may create them. The conversion still
        // needs a valid ID, so each gets a placeholder.
        let placeholder_id = SecretOrConfigId::from_random(0).to_string();
        let container = spec.task_template.container_spec.get_or_insert_default();
        for secret in &mut container.secrets {
            secret.secret_id.clone_from(&placeholder_id);
        }
        for config in &mut container.configs {
            config.config_id.clone_from(&placeholder_id);
        }
        if let Some(current) = current {
            convert::keep_bindings(&mut spec, &current.endpoint);
        }
        let mut spec = convert::service_spec(spec).map_err(bad_request)?;
        check_log_plugin(
            &self.swarm.control()?,
            &self.worker,
            spec.task.log_driver.as_ref(),
            current.and_then(|current| current.task.log_driver.as_ref()),
        )
        .await?;
        spec.task.container.pull_credentials = registry_auth
            .as_ref()
            .map(credentials)
            .or_else(|| kept_credentials(current?, &spec));
        Ok((spec, pre_start.into_iter().map(convert::one_off).collect()))
    }
}
