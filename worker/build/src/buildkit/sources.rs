//! Supplies a build with its Dockerfile, contexts, secrets and credentials from the client's sessions.
//!
//! A session is the connection over which the daemon calls back into a BuildKit client. A mirror is the daemon's copy
//! of a client's directory, which lets the next build transfer only the changed files. A pack is one file that holds
//! the contents of all transferred files.

use std::sync::Arc;

use rustix::fs::{MemfdFlags, memfd_create};
use shoal_boxed_async::boxed_async;
use shoal_image::archive::EntryKind;
use shoal_image::{CacheKind, RegistryAuth};
use shoal_syntax::dockerignore;
use shoal_syntax::text::decode_lossy;

use super::client::{Client, call_error};
use super::file_sync::{STORE, Transfer};
use super::limits::DOCKERIGNORE_BYTES_MAX;
use super::listing::Listed;
use super::mirror::{IncompletePack, Mirrors, reserve};
use super::options::SourceOptions;
use super::policy;
use super::progress::{Progress, Vertex};
use super::rendezvous::Rendezvous;
use crate::git::GitSource;
use crate::limits::DOCKERFILE_BYTES_MAX;
use crate::resources::blocking;
use crate::select::split_at_wildcard;
use crate::{BuildError, Builder, ClientServices, Context, ErrorKind, Session, Source, is_url};

/// The client's names for its directories.
const CONTEXT: &str = "context";
const DOCKERFILE: &str = "dockerfile";

/// What all BuildKit builds share: the builder, the clients' sessions and the mirrors of their contexts.
#[derive(Clone, Debug)]
pub(super) struct BuildKitState {
    pub(super) builder: Builder,
    pub(super) sessions: Rendezvous<Client>,
    pub(super) mirrors: Arc<Mirrors>,
}

impl BuildKitState {
    pub(super) async fn session(&self, id: &str) -> Result<Client, BuildError> {
        self.sessions
            .find(id)
            .await
            .map_err(|status| call_error("reach the client", &status))
    }
}

/// The sources of one build.
pub(super) struct Sources {
    state: BuildKitState,
    client: Client,
    options: SourceOptions,
    progress: Progress,
    /// The session that evaluates the build policy.
    policy: Option<Client>,
    /// The patterns of `<Dockerfile>.dockerignore`, which replace those of the main context.
    excludes: Option<Vec<String>>,
}

impl Sources {
    /// Fetches the main context at once if it has a URL, because it may hold the Dockerfile.
    pub(super) async fn open(
        state: BuildKitState,
        client: Client,
        options: SourceOptions,
        progress: Progress,
    ) -> Result<Self, BuildError> {
        let policy = match options.policy_session_id.as_str() {
            "" => None,
            id => Some(state.session(id).await?),
        };
        let mut sources = Self {
            state,
            client,
            options,
            progress,
            policy,
            excludes: None,
        };
        if let Some(url) = &sources.options.url {
            sources.options.archive = Some(sources.fetch_url(url, sources.options.keep_git_dir).await?);
        }
        Ok(sources)
    }

    async fn fetch_url(&self, url: &str, keep_git_dir: bool) -> Result<Arc<Context>, BuildError> {
        let repository = GitSource::of_context(url)?;
        let source = repository.as_ref().map_or(Source::Url(url), GitSource::for_policy);
        self.check_policy(source).await?;
        let vertex = self
            .progress
            .start("[internal] load remote build context".to_owned())
            .await;
        let fetched = self
            .state
            .builder
            .fetch_context(url, keep_git_dir, self.services())
            .await;
        vertex.finish(fetched).await.map(Arc::new)
    }

    /// Returns the text of the Dockerfile, and notes its own `.dockerignore` file.
    pub(super) async fn read_dockerfile(&mut self, name: &str, vertex: &Vertex) -> Result<String, BuildError> {
        let ignore_file = format!("{name}.dockerignore");
        let directory = match &self.options.archive {
            Some(archive) if !self.options.has_local_dockerfile => Arc::clone(archive),
            _ => {
                self.check_policy(Source::Directory(DOCKERFILE)).await?;
                Arc::new(self.fetch_files(DOCKERFILE, &[name, &ignore_file], vertex).await?)
            }
        };
        let name = if directory.is_dockerfile { "Dockerfile" } else { name };
        let mut text = directory.read(name, DOCKERFILE_BYTES_MAX)?;
        if text.is_none() && name == "Dockerfile" {
            text = directory.read("dockerfile", DOCKERFILE_BYTES_MAX)?;
        }
        let text = text.ok_or_else(|| {
            let message = format!("failed to read dockerfile: open {name}: no such file or directory");
            BuildError::new(ErrorKind::NotFound, message)
        })?;
        self.excludes = read_patterns(&directory, &ignore_file)?;
        Ok(decode_lossy(&text))
    }

    /// Starts the transfer of a directory from the session that offers it.
    async fn list(&self, directory: &str, paths: &[String], excludes: &[String]) -> Result<Transfer, BuildError> {
        let client = match self.options.session_ids.get(directory) {
            Some(id) => self.state.session(id).await?,
            None => self.client.clone(),
        };
        Transfer::list(&client, directory, paths, excludes).await
    }

    /// Fetches a few small files into memory. Errors and the progress name only the first.
    async fn fetch_files(&self, directory: &str, names: &[&str], vertex: &Vertex) -> Result<Context, BuildError> {
        let name = names.first().unwrap_or(&directory);
        let paths: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut transfer = self.list(directory, &paths, &[]).await?;
        let total_bytes = reserve(0, &mut transfer.entries);
        if total_bytes > DOCKERFILE_BYTES_MAX + DOCKERIGNORE_BYTES_MAX {
            return Err(BuildError::invalid(format!(
                "{name} is larger than {DOCKERFILE_BYTES_MAX} bytes"
            )));
        }
        let pack = memfd_create("build-definition", MemfdFlags::CLOEXEC).map_err(std::io::Error::from);
        let pack = pack.map_err(BuildError::io(STORE))?;
        transfer
            .receive(pack.into(), vertex, &format!("transferring {name}:"))
            .await?
            .into_context()
    }

    /// Returns the key of the mirror that keeps these paths of a client's directory between builds. The paths are part
    /// of the key, so that builds of different parts of a directory do not evict each other.
    ///
    /// The session's shared key has only the last component of the directory's path, so it is the same for `a/app` and
    /// `b/app`. One Git checkout can give different files in those two the same size and time. The key therefore also
    /// has the directory's path in the checkout.
    fn mirror_key(&self, directory: &str, paths: &[String]) -> String {
        let name = format!("localdir:{directory}");
        let shared_key = self
            .options
            .shared_keys
            .get(&name)
            .map_or(&*self.client.shared_key, String::as_str);
        let parts = (shared_key, self.options.checkout.get(&name), directory, paths);
        shoal_image::Digest::sha256(format!("{parts:?}").as_bytes()).to_string()
    }

    /// Returns the directories that the client left out of `listed` because a wildcard matches nothing in them. They
    /// are added to the context, because `COPY dir/*.txt` succeeds if `dir` has no match, but fails if `dir` does not
    /// exist.
    async fn unmatched_directories(
        &self,
        directory: &str,
        paths: &[String],
        excludes: &[String],
        listed: &[Listed],
    ) -> Result<Vec<Listed>, BuildError> {
        let is_listed = |path: &str| {
            path.is_empty()
                || listed
                    .iter()
                    .any(|item| is_directory(item) && item.entry.path == path.as_bytes())
        };
        let parents = paths
            .iter()
            .filter_map(|path| split_at_wildcard(path))
            .map(|(parent, _)| parent);
        let missing: Vec<String> = parents.filter(|parent| !is_listed(parent)).map(str::to_owned).collect();
        if missing.is_empty() {
            return Ok(Vec::new());
        }
        let transfer = self.list(directory, &missing, excludes).await?;
        Ok(transfer.entries.into_iter().filter(is_directory).collect())
    }

    /// Fetches `paths` of a context, transferring only the files that its mirror lacks.
    async fn fetch_context(&self, directory: &str, paths: &[String], vertex: &Vertex) -> Result<Context, BuildError> {
        self.check_policy(Source::Directory(directory)).await?;
        let excludes = match &self.excludes {
            Some(excludes) if directory == CONTEXT => excludes.clone(),
            _ => {
                let files = self.fetch_files(directory, &[".dockerignore"], vertex).await?;
                read_patterns(&files, ".dockerignore")?.unwrap_or_default()
            }
        };
        let mut transfer = self.list(directory, paths, &excludes).await?;

        let directories = self
            .unmatched_directories(directory, paths, &excludes, &transfer.entries)
            .await?;
        let key = self.mirror_key(directory, paths);
        let mut mirror = self.state.mirrors.get(&key).lock_owned().await;
        if self.options.ignores_mirrors {
            mirror.forget();
        }
        let images = self.state.builder.images();
        let cache = images
            .cache_directory(CacheKind::Context, &mirror.number.to_string(), "build context")
            .await?;
        // Opening the pack blocks, so the mirror and the entries move to another thread and come back with the pack.
        let mut entries = transfer.entries;
        let path = cache.path().to_owned();
        let open_key = key.clone();
        let pack;
        (mirror, pack, transfer.entries) = blocking(move || {
            let pack = mirror
                .open(&path, &open_key, &mut entries)
                .map_err(BuildError::io(STORE))?;
            Ok((mirror, pack, entries))
        })
        .await?;

        let incomplete = IncompletePack::new(cache.path());
        let mut received = transfer.receive(pack, vertex, "transferring context:").await?;
        incomplete.keep();
        blocking(move || {
            mirror.remember(&key, &received.entries);
            received.entries.extend(directories);
            received.into_context()
        })
        .await
    }
}

fn is_directory(item: &Listed) -> bool {
    item.entry.kind == EntryKind::Directory
}

/// Returns the patterns of a `.dockerignore` file, or `None` if it does not exist.
fn read_patterns(directory: &Context, name: &str) -> Result<Option<Vec<String>>, BuildError> {
    let text = directory.read(name, DOCKERIGNORE_BYTES_MAX)?;
    Ok(text.map(|text| dockerignore::parse(&decode_lossy(&text))))
}

#[boxed_async]
impl Session for Sources {
    async fn context(&self, name: Option<&str>, paths: &[String]) -> Result<Arc<Context>, BuildError> {
        let title = match (name, &self.options.archive) {
            (Some(url), _) if is_url(url) => {
                let keep_git_dir = false;
                return self.fetch_url(url, keep_git_dir).await;
            }
            (None, Some(archive)) => return Ok(Arc::clone(archive)),
            (None, None) => "[internal] load build context".to_owned(),
            (Some(name), _) => format!("[context {name}] load from client"),
        };
        let vertex = self.progress.start(title).await;
        let fetched = self.fetch_context(name.unwrap_or(CONTEXT), paths, &vertex).await;
        vertex.finish(fetched).await.map(Arc::new)
    }

    fn services(&self) -> Arc<dyn ClientServices> {
        Arc::new(self.client.clone())
    }

    async fn check_policy(&self, source: Source<'_>) -> Result<(), BuildError> {
        match &self.policy {
            Some(client) => policy::check(client, source).await,
            None => Ok(()),
        }
    }

    async fn credentials(&self, registry: &str) -> Result<Option<RegistryAuth>, BuildError> {
        self.client.credentials(registry).await
    }
}
