//! API backend for local images and registries.

mod pinning;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use shoal_api::types::{
    self, AuthConfig, DistributionInspect, ImageDeleteItem, ImageHistoryItem, ImageInspect, ImageSummary,
    ProgressMessage, ProjectFiles,
};
use shoal_api::{ApiError, ErrorKind, ImageBackend, ImageListQuery, ImageRemoveQuery, PullRequest};
use shoal_boxed_async::boxed_async;
use shoal_fs::chain;
use shoal_image::{
    self as image, ImageError, ImageFilters, ImageId, ImageRecord, PullOptions, Reference, RegistryAuth, Removed,
};
use shoal_proto::model::{ControlRequest, ImageDigest};
use shoal_syntax::reason::ErrorCode;
use shoal_worker::WorkerHandle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::StreamReader;

use crate::convert::clean_path;
use crate::limits::PROGRESS_MESSAGES;
use crate::swarm::SwarmHandle;

pub(super) type Messages = BoxStream<'static, Result<ProgressMessage, ApiError>>;

/// Manages this node's images, and pins those of services to digests.
pub(super) struct Images {
    pub(super) swarm: SwarmHandle,
    pub(super) worker: WorkerHandle,
}

#[boxed_async]
impl ImageBackend for Images {
    async fn pull_image(&self, request: PullRequest) -> Result<Messages, ApiError> {
        let name = request.reference();
        let reference = parse(&name)?;
        let images = self.worker.images().clone();
        if reference.familiar_name() == "scratch" {
            return Err(ApiError::forbidden("'scratch' is a reserved name"));
        }
        let platform = parse_platform(&request.platform)?;
        let options = PullOptions {
            auth: registry_auth(request.auth),
            platform,
            ..PullOptions::default()
        };
        Ok(with_progress(move |progress| async move {
            if Reference::is_repository(&name) {
                images.pull_all_tags(&reference, options, Some(progress)).await?;
            } else {
                images.pull(&reference, options, Some(progress)).await?;
            }
            Ok(Vec::new())
        }))
    }

    async fn list_images(&self, query: ImageListQuery) -> Result<Vec<ImageSummary>, ApiError> {
        let filters = image_filters(&query)?;
        let records = self
            .worker
            .images()
            .list(&filters)
            .map_err(|error| image_error(&error))?;
        let shared_sizes = if query.shared_size {
            self.worker.images().shared_sizes()
        } else {
            BTreeMap::new()
        };
        let containers = self.worker.containers().list();
        let summaries = records.into_iter().map(|record| {
            let container_count = containers
                .iter()
                .filter(|view| view.record.image_id == record.id.as_str())
                .count();
            // As in Docker, -1 means that the shared size was not calculated.
            let shared_size = shared_sizes.get(&record.id).copied().map_or(-1, bytes);
            ImageSummary {
                shared_size,
                containers: i64::try_from(container_count).unwrap_or(i64::MAX),
                ..summary(record)
            }
        });
        Ok(summaries.collect())
    }

    async fn inspect_image(&self, name: &str) -> Result<ImageInspect, ApiError> {
        let record = self
            .worker
            .images()
            .inspect(name)
            .map_err(|error| image_error(&error))?;
        let layers = self
            .worker
            .images()
            .layers(&record.id)
            .map_err(|error| image_error(&error))?;
        Ok(ImageInspect {
            graph_driver: graph_driver(&layers),
            ..inspect(record)
        })
    }

    async fn check_image_platform(&self, name: &str, platform: &str) -> Result<(), ApiError> {
        let images = self.worker.images();
        let platform = parse_platform(platform)?;
        let checked = images
            .inspect(name)
            .and_then(|image| images.check_platform(name, &image.id, platform.as_ref()));
        checked.map_err(|error| image_error(&error))
    }

    async fn remove_image(&self, name: &str, query: ImageRemoveQuery) -> Result<Vec<ImageDeleteItem>, ApiError> {
        let removed = self
            .worker
            .images()
            .remove_except(name, query.force, self.kept_for_swarm())
            .await;
        let removed = removed.map_err(|error| self.removal_error(&error))?;
        Ok(removed.into_iter().map(delete_item).collect())
    }

    async fn tag_image(&self, name: &str, repository: &str, tag: &str) -> Result<(), ApiError> {
        let reference = parse(&with_tag(repository, tag))?;
        check_unambiguous(&reference)?;
        self.worker
            .images()
            .tag(name, &reference)
            .await
            .map_err(|error| image_error(&error))
    }

    async fn image_history(&self, name: &str) -> Result<Vec<ImageHistoryItem>, ApiError> {
        let image = self
            .worker
            .images()
            .inspect(name)
            .map_err(|error| image_error(&error))?;
        let mut steps = history(&image);
        // Only `docker commit` records a parent, and it adds exactly one step. So the steps, newest first, belong to
        // the image, its parent, its grandparent and so on.
        let parent = |child: &ImageRecord| self.worker.images().inspect(child.parent.as_ref()?.as_str()).ok();
        for (step, image) in steps.iter_mut().zip(std::iter::successors(Some(image), parent)) {
            step.id = image.id.to_string();
            step.tags = image.repo_tags;
        }
        Ok(steps)
    }

    async fn inspect_distribution(&self, name: &str, auth: AuthConfig) -> Result<DistributionInspect, ApiError> {
        let reference = parse(name)?;
        let found = self.worker.images().distribution(&reference, registry_auth(auth)).await;
        found.map(distribution).map_err(|error| image_error(&error))
    }

    async fn resolve_service_image(&self, name: &str, auth: AuthConfig) -> Result<DistributionInspect, ApiError> {
        self.find_pin(&parse(name)?, registry_auth(auth))
            .await
            .map(distribution)
            .map_err(|error| image_error(&error))
    }

    async fn image_volumes(&self, name: &str, digest: &str, auth: AuthConfig) -> Option<Vec<String>> {
        let reference = parse(name).ok()?;
        let found = self
            .worker
            .images()
            .declared_volumes(&reference, &digest.parse().ok()?, registry_auth(auth))
            .await;
        let declared = found
            .inspect_err(|error| tracing::warn!(name, %error, "failed to read an image's volumes"))
            .ok()?;
        let paths: BTreeSet<String> = declared.iter().map(|path| clean_path(&format!("/{path}"))).collect();
        Some(paths.into_iter().filter(|path| path != "/").collect())
    }

    /// A stack's project files are distributed as an image. `digest` is that of their archive, and the image has its
    /// own. Without an `archive`, this only reports whether the swarm has the image.
    async fn project_files(
        &self,
        stack: &str,
        digest: &str,
        archive: Option<BoxStream<'static, std::io::Result<bytes::Bytes>>>,
    ) -> Result<ProjectFiles, ApiError> {
        let invalid = |error| ApiError::invalid_parameter(chain(&error));
        digest.parse::<ImageDigest>().map_err(invalid)?;
        let archive_digest = digest
            .parse()
            .map_err(|error| image_error(&ImageError::Digest(error)))?;
        let files = image::ProjectFiles {
            stack: stack.to_owned(),
            archive: archive_digest,
        };
        let image = files.reference();
        let image_digest =
            ImageDigest::of_reference(&image).ok_or_else(|| ApiError::system("the image has no digest"))?;
        let request = ControlRequest::FindKeptImage {
            stack: stack.to_owned(),
            digest: image_digest,
        };
        // The leader says whether the swarm already keeps these files. It also checks the caller's role for the stack.
        let mut present = match self.swarm.control()?.execute(request).await {
            Ok(()) => true,
            Err(error) if error.kind == ErrorKind::NotFound => false,
            Err(error) => return Err(error),
        };
        if let Some(archive) = archive {
            let keep = self.worker.assignments().kept_images.iter().cloned().collect();
            let added = self
                .worker
                .images()
                .add_project_files(files, StreamReader::new(archive), keep)
                .await;
            added.map_err(|error| image_error(&error))?;
            present = true;
        }
        Ok(ProjectFiles { image, present })
    }
}

impl Images {
    /// Returns the images that the leader relies on this node to keep.
    pub(super) fn kept_for_swarm(&self) -> BTreeSet<ImageId> {
        let find_image = |name: &String| {
            let reference = Reference::parse(name).ok()?;
            self.worker.images().find_by_digest(reference.digest()?)
        };
        self.worker
            .assignments()
            .kept_images
            .iter()
            .filter_map(find_image)
            .collect()
    }

    /// Converts the error of a removal. For an image in use, it adds whether the container is running or stopped,
    /// because clients match on that text and the image store does not know it.
    fn removal_error(&self, error: &ImageError) -> ApiError {
        let ImageError::InUse { image, container } = error else {
            return image_error(error);
        };
        let is_running = self
            .worker
            .containers()
            .inspect(container)
            .is_ok_and(|view| view.is_active());
        let state = if is_running { "running" } else { "stopped" };
        let reason = format!("image is being used by {state} container {container}");
        ApiError::new(
            ErrorKind::Conflict,
            format!("conflict: unable to delete {image} (must be forced) - {reason}"),
        )
    }

    /// Checks credentials against a registry. Clients give the registry as a host or a URL; empty means the default
    /// registry.
    pub(super) async fn log_in(&self, auth: AuthConfig) -> Result<(), ApiError> {
        let without_scheme = auth.server_address.rsplit("://").next().unwrap_or_default();
        let host = without_scheme.split('/').next().unwrap_or_default();
        // In an image reference, a host without a dot or a port would be parsed as part of the repository name.
        if !host.is_empty() && !host.contains(['.', ':']) && host != "localhost" {
            return Err(ApiError::invalid_parameter(format!(
                "{host} is not a valid registry name: add its domain or port"
            )));
        }
        // The store takes the registry from an image reference, so this makes one with a placeholder for the
        // repository.
        let reference = parse(format!("{host}/any").trim_start_matches('/'))?;
        self.worker
            .images()
            .log_in(&reference, registry_auth(auth))
            .await
            .map_err(|error| image_error(&error))
    }
}

/// Runs an operation and streams its progress, followed by the messages that it returns or by its error. Dropping the
/// stream cancels the operation.
pub(super) fn with_progress<F>(start: impl FnOnce(mpsc::Sender<image::Progress>) -> F) -> Messages
where
    F: Future<Output = Result<Vec<ProgressMessage>, ImageError>> + Send + 'static,
{
    let (progress, updates) = mpsc::channel(PROGRESS_MESSAGES);
    relay_progress(Box::pin(start(progress)), updates)
}

fn relay_progress(
    work: BoxFuture<'static, Result<Vec<ProgressMessage>, ImageError>>,
    mut updates: mpsc::Receiver<image::Progress>,
) -> Messages {
    let (out, messages) = mpsc::channel(PROGRESS_MESSAGES);
    // Sending cannot fail, because the receiver and this future are dropped together.
    let relay = async move {
        let forward = async {
            while let Some(update) = updates.recv().await {
                drop(out.send(Ok(progress_message(&update))).await);
                if let Some(result) = push_result(&update) {
                    drop(out.send(Ok(result)).await);
                }
            }
        };
        let (outcome, ()) = tokio::join!(work, forward);
        let final_messages = match outcome {
            Ok(messages) => messages.into_iter().map(Ok).collect(),
            // This becomes status 500, because after a 401 Docker's client asks for a user name, even without a
            // terminal.
            Err(error @ ImageError::Unauthorized { .. }) => vec![Err(ApiError::system(chain(&error)))],
            Err(error) => vec![Err(image_error(&error))],
        };
        for message in final_messages {
            drop(out.send(message).await);
        }
    };
    super::with_producer(ReceiverStream::new(messages), relay)
}

/// Combines a name with a tag or digest, which replaces the name's own unless it is empty.
pub(super) fn with_tag(name: &str, tag: &str) -> String {
    PullRequest {
        image: name.to_owned(),
        tag: tag.to_owned(),
        ..PullRequest::default()
    }
    .reference()
}

/// Parses the `repo` and `tag` parameters that name a new image. Without a repository, the image has no name.
pub(super) fn new_name(repository: &str, tag: &str) -> Result<Option<Reference>, ApiError> {
    if repository.is_empty() {
        return Ok(None);
    }
    let name = parse(&with_tag(repository, tag))?;
    if name.digest().is_some() || repository.contains('@') {
        return Err(ApiError::invalid_parameter(format!(
            "cannot import digest reference {repository}: use a tag"
        )));
    }
    check_unambiguous(&name)?;
    Ok(Some(name))
}

/// Refuses the repository `sha256`, because a name such as `sha256:0123` would hide the image whose ID begins that way.
fn check_unambiguous(name: &Reference) -> Result<(), ApiError> {
    if name.familiar_name() == "sha256" {
        return Err(ApiError::invalid_parameter(
            "refusing to create an ambiguous tag using digest algorithm as name: use a repository other than sha256",
        ));
    }
    Ok(())
}

pub(super) fn parse_platform(text: &str) -> Result<Option<image::Platform>, ApiError> {
    if text.is_empty() {
        return Ok(None);
    }
    text.parse::<image::Platform>()
        .map(Some)
        .map_err(|error| ApiError::invalid_parameter(chain(&error)))
}

pub(super) fn parse(text: &str) -> Result<Reference, ApiError> {
    Reference::parse(text).map_err(|error| ApiError::invalid_parameter(chain(&error)))
}

pub(super) fn registry_auth(auth: AuthConfig) -> Option<RegistryAuth> {
    let credentials = RegistryAuth {
        username: auth.username,
        password: auth.password,
        identity_token: auth.identity_token,
        registry_token: auth.registry_token,
    };
    (!credentials.is_empty()).then_some(credentials)
}

/// Converts an image store or registry error to an API error with the status that Docker uses.
pub(super) fn image_error(error: &ImageError) -> ApiError {
    let kind = match error.kind() {
        image::ErrorKind::InvalidArgument => ErrorKind::InvalidParameter,
        image::ErrorKind::Unauthorized => ErrorKind::Unauthorized,
        image::ErrorKind::NotFound => ErrorKind::NotFound,
        image::ErrorKind::Conflict => ErrorKind::Conflict,
        image::ErrorKind::Registry | image::ErrorKind::Storage | image::ErrorKind::Cancelled => ErrorKind::System,
    };
    let is_missing = matches!(error, ImageError::NoSuchImage(_) | ImageError::PlatformMismatch { .. });
    ApiError {
        kind,
        message: chain(error),
        code: is_missing.then_some(ErrorCode::NoSuchImage),
    }
}

pub(super) fn progress_message(progress: &image::Progress) -> ProgressMessage {
    let status = progress.to_string();
    match (&progress.id, progress.counter()) {
        (Some(id), Some(counter)) => ProgressMessage::layer_progress(id, status, counter.current, counter.total),
        (Some(id), None) if progress.has_detail() => ProgressMessage::layer(id, status),
        (Some(id), None) => ProgressMessage {
            id: id.clone(),
            ..ProgressMessage::status(status)
        },
        (None, _) => ProgressMessage::status(status),
    }
}

/// Returns the message in which clients find the digest of a pushed tag.
fn push_result(progress: &image::Progress) -> Option<ProgressMessage> {
    let image::Status::PushedTag { tag, digest, size } = &progress.status else {
        return None;
    };
    Some(ProgressMessage {
        progress_detail: Some(types::ProgressDetail::default()),
        aux: Some(serde_json::json!({"Tag": tag, "Digest": digest.as_str(), "Size": size})),
        ..ProgressMessage::default()
    })
}

fn image_filters(ImageListQuery { filters, until, .. }: &ImageListQuery) -> Result<ImageFilters, ApiError> {
    let values_of = |key: &str| filters.values(key).map(str::to_owned).collect::<Vec<_>>();
    let dangling = match filters.values("dangling").next() {
        None => None,
        Some("true" | "1") => Some(true),
        Some("false" | "0") => Some(false),
        Some(other) => {
            let text = format!("invalid filter 'dangling={other}': expected true or false");
            return Err(ApiError::invalid_parameter(text));
        }
    };
    Ok(ImageFilters {
        reference: values_of("reference"),
        dangling,
        label: values_of("label"),
        before: values_of("before"),
        since: values_of("since"),
        until: until.map(|time| time.unix_nanos()),
    })
}

/// Converts an untagged name or a deleted image to its API form.
pub(super) fn delete_item(removed: Removed) -> ImageDeleteItem {
    match removed {
        Removed::Untagged(name) => ImageDeleteItem {
            untagged: name,
            ..ImageDeleteItem::default()
        },
        Removed::Deleted(id) => ImageDeleteItem {
            deleted: id.to_string(),
            ..ImageDeleteItem::default()
        },
    }
}

/// Returns the image's build steps, newest first. Only some steps create a layer.
fn history(image: &ImageRecord) -> Vec<ImageHistoryItem> {
    let mut sizes = image.layer_sizes.iter();
    let mut steps = Vec::with_capacity(image.history.len());
    for step in &image.history {
        let layer_size = if step.empty_layer { None } else { sizes.next() };
        steps.push(ImageHistoryItem {
            id: "<missing>".to_owned(),
            created: step.created_seconds(),
            created_by: step.created_by.clone(),
            size: layer_size.copied().map_or(0, bytes),
            comment: step.comment.clone(),
            ..ImageHistoryItem::default()
        });
    }
    steps.reverse();
    steps
}

fn summary(record: ImageRecord) -> ImageSummary {
    ImageSummary {
        created: record.created_seconds(),
        id: record.id.to_string(),
        repo_tags: record.repo_tags,
        repo_digests: record.repo_digests,
        size: bytes(record.size),
        parent_id: record.parent.as_ref().map(ToString::to_string).unwrap_or_default(),
        labels: record.config.labels.into_iter().collect(),
        ..ImageSummary::default()
    }
}

fn inspect(record: ImageRecord) -> ImageInspect {
    let last_tag_time = types::Timestamp::from_unix_nanos(i128::from(record.last_tag_time) * 1_000_000_000);
    ImageInspect {
        id: record.id.to_string(),
        repo_tags: record.repo_tags,
        repo_digests: record.repo_digests,
        parent: record.parent.as_ref().map(ToString::to_string).unwrap_or_default(),
        comment: record.comment,
        created: record.created.and_then(|text| text.parse().ok()),
        author: record.author,
        config: image_config(record.config),
        architecture: record.platform.architecture,
        variant: record.platform.variant,
        os: record.platform.os,
        size: bytes(record.size),
        root_fs: types::RootFs {
            kind: "layers".to_owned(),
            layers: record.diff_ids.iter().map(ToString::to_string).collect(),
        },
        metadata: types::ImageMetadata { last_tag_time },
        descriptor: record.manifest.map(descriptor),
        ..ImageInspect::default()
    }
}

/// Describes an image's layers as Docker's `overlay2` driver does. `layers` has their directories, top first.
fn graph_driver(layers: &[PathBuf]) -> types::GraphDriver {
    let mut paths = layers.iter().map(|path| path.display().to_string());
    let directories = [
        ("UpperDir", paths.next().unwrap_or_default()),
        ("LowerDir", Vec::from_iter(paths).join(":")),
    ];
    let data = directories
        .into_iter()
        .filter(|(_, path)| !path.is_empty())
        .map(|(key, path)| (key.to_owned(), path));
    types::GraphDriver {
        name: "overlay2".to_owned(),
        data: data.collect(),
    }
}

fn image_config(config: image::ContainerConfig) -> types::ImageConfig {
    let keys = |names: Vec<String>| names.into_iter().map(|name| (name, types::Empty {})).collect();
    let healthcheck = config.healthcheck.map(crate::convert::health_config);
    types::ImageConfig {
        user: config.user,
        exposed_ports: keys(config.exposed_ports),
        env: (!config.env.is_empty()).then_some(config.env),
        entrypoint: config.entrypoint,
        cmd: config.cmd,
        healthcheck,
        volumes: (!config.volumes.is_empty()).then(|| keys(config.volumes)),
        working_dir: config.working_dir,
        labels: config.labels.into_iter().collect(),
        stop_signal: config.stop_signal,
        shell: config.shell.unwrap_or_default(),
        on_build: config.on_build,
    }
}

fn distribution(found: image::Distribution) -> DistributionInspect {
    DistributionInspect {
        volumes: None,
        descriptor: descriptor(found.descriptor),
        platforms: found.platforms.into_iter().map(platform).collect(),
    }
}

fn descriptor(found: image::Descriptor) -> types::Descriptor {
    types::Descriptor {
        media_type: found.media_type,
        digest: found.digest.to_string(),
        size: bytes(found.size),
        ..types::Descriptor::default()
    }
}

fn platform(platform: image::Platform) -> types::OciPlatform {
    types::OciPlatform {
        architecture: platform.architecture,
        os: platform.os,
        variant: platform.variant,
        ..types::OciPlatform::default()
    }
}

/// Converts a size or a count to the API's signed type.
pub(super) fn bytes(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
