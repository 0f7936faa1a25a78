//! `shoal service update`: merges the flags into the existing spec, following Docker's merge rules.

use clap::Args;
use shoal_api::types::{CredentialSpec, Privileges, ServiceSpec};
use shoal_client::Client;
use shoal_client::images::pin_image;
use shoal_client::services::{Credentials, UpdateOptions, fetch, send, set_replicas};
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::print_line;
use shoal_syntax::label::AUTOSCALE;

use super::create::credential_spec;
use super::flags::SharedFlags;
use super::host_access::check_host_access;
use super::merge::MergeFlags;
use super::progress::Goal;
use super::references;
use super::spec::container;
use super::watch::watch_for;
use crate::failure::FlagError;
use crate::flags::attachment::{FileFlag, NetworkFlag};
use crate::flags::shell_split::ShellWords;

#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    shared: SharedFlags,
    #[command(flatten)]
    merge: MergeFlags,
    #[command(flatten)]
    references: ReferenceFlags,
    /// Service command args
    #[arg(long, value_name = "command")]
    args: Option<ShellWords>,
    /// Credential spec for managed service account (Windows only)
    #[arg(long, value_name = "credential-spec", value_parser = credential_spec)]
    credential_spec: Option<CredentialSpec>,
    /// Force update even if no changes require it
    #[arg(long)]
    force: bool,
    /// Service image tag
    #[arg(long, value_name = "string")]
    image: Option<String>,
    /// Rollback to previous specification
    #[arg(long)]
    rollback: bool,
    /// The service's name or ID
    #[arg(value_name = "SERVICE")]
    service: String,
}

/// Flags with names that must be resolved in the swarm.
#[derive(Args, Debug, Default)]
struct ReferenceFlags {
    /// Add or update a config file on a service
    #[arg(long, value_name = "config", value_parser = FileFlag::config)]
    config_add: Vec<FileFlag>,
    /// Remove a configuration file
    #[arg(long, value_name = "list")]
    config_rm: Vec<String>,
    /// Add a network
    #[arg(long, value_name = "network")]
    network_add: Vec<NetworkFlag>,
    /// Remove a network
    #[arg(long, value_name = "list")]
    network_rm: Vec<String>,
    /// Add or update a secret on a service
    #[arg(long, value_name = "secret", value_parser = FileFlag::secret)]
    secret_add: Vec<FileFlag>,
    /// Remove a secret
    #[arg(long, value_name = "list")]
    secret_rm: Vec<String>,
}

/// Updates the service and waits for it to converge, unless `--detach` is set.
pub(crate) async fn update(args: UpdateArgs, client: &Client) -> Result<u8, Error> {
    let service = fetch(client, &args.service).await?;
    let mut spec = service.spec.clone();
    if args.rollback {
        args.check_rollback_only(&spec)?;
    }
    args.apply(&mut spec)?;
    let stays_autoscaled = service.autoscale.is_some() && spec.labels.contains_key(AUTOSCALE);
    if stays_autoscaled && args.shared.scale.replicas.is_some() {
        return Err(FlagError::Autoscaled(spec.name).into());
    }
    check_host_access(client, std::slice::from_ref(&spec)).await?;
    args.references.apply(client, &mut spec).await?;
    if args.image.is_some() {
        pin_image(client, args.shared.registry.into(), &mut spec).await?;
    }
    let sends_auth = args.shared.registry.with_registry_auth;
    let credentials = if sends_auth {
        Credentials::FromClient
    } else {
        Credentials::FromSpec
    };
    let options = UpdateOptions {
        rollback: args.rollback,
        keep_secrets: false,
        credentials,
    };
    send(client, &service, &spec, options).await?;
    print_line(&args.service)?;
    let wait = args.shared.wait;
    if wait.detach {
        return Ok(EXIT_SUCCESS);
    }
    let goal = if args.rollback {
        Goal::Rollback
    } else if args.force {
        Goal::of_forced_update(&spec)
    } else {
        Goal::Update
    };
    watch_for(client, &args.service, wait.quiet, goal).await
}

impl UpdateArgs {
    /// Applies all flags that need no name resolution.
    fn apply(&self, spec: &mut ServiceSpec) -> Result<(), FlagError> {
        self.shared.apply(spec)?;
        self.merge.apply(spec, &self.shared.container)?;
        if let Some(replicas) = self.shared.scale.replicas {
            set_replicas(&mut spec.mode, &spec.name, replicas).map_err(|_| FlagError::NotReplicated)?;
        }
        if let Some(concurrent) = self.shared.scale.max_concurrent {
            let job = spec.mode.replicated_job.as_mut().ok_or(FlagError::MaxConcurrent)?;
            job.max_concurrent = Some(concurrent);
        }
        if let Some(count) = self.shared.scale.replicas_max_per_node {
            spec.task_template.placement.get_or_insert_default().max_replicas = count;
        }
        let container = container(&mut spec.task_template);
        if let Some(image) = &self.image {
            container.image.clone_from(image);
        }
        if let Some(words) = &self.args {
            container.args.clone_from(&words.0);
        }
        if let Some(credentials) = &self.credential_spec {
            let privileges: &mut Privileges = container.privileges.get_or_insert_default();
            // An empty value of the flag removes the credential spec.
            let is_empty = *credentials == CredentialSpec::default();
            privileges.credential_spec = if is_empty { None } else { Some(credentials.clone()) };
        }
        if self.force {
            spec.task_template.force_update += 1;
        }
        Ok(())
    }

    /// Rejects other flags together with `--rollback`, because their changes would be lost.
    fn check_rollback_only(&self, spec: &ServiceSpec) -> Result<(), FlagError> {
        let mut changed = spec.clone();
        self.apply(&mut changed)?;
        let registry = self.shared.registry;
        if changed != *spec || self.references.any_given() || registry.no_resolve_image || registry.with_registry_auth {
            return Err(FlagError::RollbackAlone);
        }
        Ok(())
    }
}

impl ReferenceFlags {
    fn any_given(&self) -> bool {
        let files = self.config_add.len() + self.secret_add.len() + self.config_rm.len() + self.secret_rm.len();
        files + self.network_add.len() + self.network_rm.len() > 0
    }

    async fn apply(&self, client: &Client, spec: &mut ServiceSpec) -> Result<(), Error> {
        if !self.network_add.is_empty() || !self.network_rm.is_empty() {
            self.apply_networks(client, spec).await?;
        }
        let container = container(&mut spec.task_template);
        container
            .secrets
            .retain(|secret| !self.secret_rm.contains(&secret.secret_name));
        // A config without a file target belongs to the credential spec.
        container
            .configs
            .retain(|config| config.file.is_none() || !self.config_rm.contains(&config.config_name));
        references::attach_files(client, &self.secret_add, &self.config_add, spec).await
    }

    async fn apply_networks(&self, client: &Client, spec: &mut ServiceSpec) -> Result<(), Error> {
        let mut removed = Vec::new();
        for name in &self.network_rm {
            removed.push(references::network_id(client, name).await?);
        }
        // Legacy specs have their networks outside the task template, so migrate them now.
        let legacy_networks = std::mem::take(&mut spec.networks);
        let networks = &mut spec.task_template.networks;
        if networks.is_empty() {
            *networks = legacy_networks;
        }
        networks.retain(|network| !removed.contains(&network.target));
        for flag in &self.network_add {
            let id = references::network_id(client, &flag.target).await?;
            if networks.iter().any(|network| network.target == id) {
                return Err(FlagError::Attached(flag.target.clone()).into());
            }
            networks.push(references::attachment(flag, id));
        }
        networks.sort_by(|left, right| left.target.cmp(&right.target));
        Ok(())
    }
}
