//! The [`Builder`] handle: starts builds, turns their results into images, and reads contexts from archives.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use shoal_engine::{DiskReserve, Engine};
use shoal_image::{ImageId, ImageStore, NewImage, Reference};
use shoal_spawn::boxed;
use tokio::sync::mpsc;
use tokio_util::io::{StreamReader, SyncIoBridge};
use tokio_util::sync::CancellationToken;

use crate::context::Context;
use crate::error::{BuildError, ErrorKind};
use crate::events::Event;
use crate::execute::{self, Built};
use crate::git::{self, GitSource};
use crate::remote::is_http;
use crate::request::{BuildRequest, ClientServices, Session};
use crate::resources::{BuildResources, blocking, joined};
use crate::{dockerfile, plan, spool};

/// Builds images. Clones are handles to the same builder.
#[derive(Debug, Clone)]
pub struct Builder {
    resources: Arc<BuildResources>,
    stop: CancellationToken,
}

impl Builder {
    #[must_use]
    pub fn new(engine: Engine, images: ImageStore) -> Self {
        Self {
            resources: Arc::new(BuildResources::new(engine, images)),
            stop: CancellationToken::new(),
        }
    }

    #[must_use]
    pub fn images(&self) -> &ImageStore {
        &self.resources.images
    }

    /// Cancels all builds, including later ones, and waits for their cleanup.
    pub async fn close(&self) {
        self.stop.cancel();
        self.resources.tasks.close();
        self.resources.tasks.wait().await;
    }

    /// Makes the checks of a request that need no image, which [`Self::build`] repeats. Does no I/O.
    pub fn check(request: &BuildRequest) -> Result<(), BuildError> {
        let planned =
            dockerfile::parse(&request.dockerfile).and_then(|file| plan::plan(&file, request, &HashMap::new()));
        planned
            .map(drop)
            .map_err(|error| error.in_file(&request.dockerfile_name))
    }

    /// Runs a build. The caller must receive the events meanwhile, or close the channel.
    ///
    /// Dropping the future cancels the build, whose steps are then killed and cleaned up in the background. The steps
    /// that succeeded are cached whatever the outcome is. The build is stopped before it fills the disk.
    pub async fn build(
        &self,
        request: BuildRequest,
        session: Arc<dyn Session>,
        events: mpsc::Sender<Event>,
    ) -> Result<Built, BuildError> {
        let name = request.dockerfile_name.clone();
        let cancel = self.stop.child_token();
        let _cancel_on_drop = cancel.clone().drop_guard();
        let reserve = self.disk_reserve()?;
        let build = execute::build(Arc::clone(&self.resources), request, session, events, cancel.clone());
        let mut build = self.resources.tasks.spawn(boxed(build));
        let outcome = tokio::select! {
            outcome = &mut build => joined(outcome),
            shortage = reserve.until_reached() => {
                cancel.cancel();
                joined(build.await).map_err(|_cancelled| BuildError::new(ErrorKind::System, stopped_for(&shortage)))
            }
        };
        outcome.map_err(|error| error.in_file(&name))
    }

    fn disk_reserve(&self) -> Result<DiskReserve, BuildError> {
        DiskReserve::for_build(&self.resources.images.ingest_directory()).map_err(BuildError::io("measure the disk"))
    }

    /// Stores a build's result as an image with these names. Equal results have the same ID.
    pub async fn export(&self, built: Built, tags: Vec<Reference>) -> Result<ImageId, BuildError> {
        let images = &self.resources.images;
        let Built {
            chain,
            config,
            unchanged: unchanged_base,
        } = built;
        // A build that changed nothing only gives its base image more names.
        if let Some(id) = unchanged_base {
            for tag in &tags {
                images.tag(id.as_str(), tag).await?;
            }
            return Ok(id);
        }
        if config.history.is_empty() {
            return Err(BuildError::invalid("No image was generated. Is your Dockerfile empty?"));
        }
        let image = NewImage {
            chain,
            config,
            parent: None,
            names: tags,
        };
        Ok(images.create_image(image).await?)
    }

    /// Reads a context from a tar archive, which may be compressed. Any other content becomes the file `Dockerfile`.
    pub async fn read_context(&self, archive: BoxStream<'static, io::Result<Bytes>>) -> Result<Context, BuildError> {
        let reserve = self.disk_reserve()?;
        let archive = archive.map(move |chunk| match reserve.check() {
            Ok(_) => chunk,
            Err(shortage) => Err(io::Error::other(stopped_for(&shortage))),
        });
        let archive = archive.take_until(self.stop.clone().cancelled_owned()).boxed();
        let resources = Arc::clone(&self.resources);
        let input = SyncIoBridge::new(StreamReader::new(archive));
        blocking(move || spool::read(input, resources.temp_file()?)).await
    }

    /// Fetches a context from a Git repository, or as [`Self::read_context`] does from any other URL.
    pub async fn fetch_context(
        &self,
        url: &str,
        keep_git_dir: bool,
        client: Arc<dyn ClientServices>,
    ) -> Result<Context, BuildError> {
        // This URL stands for an archive that the client uploads through its session.
        if let Some(id) = url.strip_prefix("http://buildkit-session/") {
            return self.read_context(client.upload(id).await?).await;
        }
        if let Some(mut source) = GitSource::of_context(url)? {
            source.keep_git_dir |= keep_git_dir;
            let fetched = self
                .stop
                .run_until_cancelled(git::fetch(&self.resources, &source, client))
                .await;
            return fetched.unwrap_or_else(|| Err(BuildError::cancelled()));
        }
        if !is_http(url) {
            let remedy = "give the HTTP(S) URL of an archive, or a Git URL with http, https, ssh or git";
            return Err(BuildError::unsupported(format!(
                "unsupported remote build context {url:?}: {remedy}"
            )));
        }
        let (file, _) = self.resources.download(url).await?;
        let resources = Arc::clone(&self.resources);
        blocking(move || spool::read(file, resources.temp_file()?)).await
    }
}

fn stopped_for(shortage: &io::Error) -> String {
    format!(
        "the build was stopped to protect the host's containers: {shortage}; free some space, such as with \
         shoal builder prune, or build a smaller image"
    )
}
