//! A single fake image, and a fake registry that has almost every name.

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use shoal_api::types::{
    AuthConfig, Descriptor, DistributionInspect, ImageConfig, ImageDeleteItem, ImageHistoryItem, ImageInspect,
    ImageSummary, OciPlatform, ProgressMessage, ProjectFiles, RootFs, SearchResult,
};
use shoal_api::{
    ApiError, ImageBackend, ImageListQuery, ImageRemoveQuery, ImageTransferBackend, ImportRequest, PullRequest,
    PushRequest, SearchQuery,
};
use shoal_boxed_async::boxed_async;

use super::{Fake, time};

const DIGEST: &str = "sha256:ab00000000000000000000000000000000000000000000000000000000000000";

type Messages = BoxStream<'static, Result<ProgressMessage, ApiError>>;

#[boxed_async]
impl ImageBackend for Fake {
    async fn pull_image(&self, request: PullRequest) -> Result<Messages, ApiError> {
        self.record(format!("pull_image({}, {:?})", request.reference(), request.auth));
        if request.image.contains("missing") {
            return Err(ApiError::not_found(format!("pull access denied for {}", request.image)));
        }
        let mut messages = vec![
            Ok(ProgressMessage {
                id: request.tag.clone(),
                ..ProgressMessage::status("Pulling from library/web")
            }),
            Ok(ProgressMessage::layer("0a1b2c3d4e5f", "Pulling fs layer")),
            Ok(ProgressMessage::layer_progress(
                "0a1b2c3d4e5f",
                "Downloading",
                512,
                1024,
            )),
        ];
        if request.image.contains("broken") {
            messages.push(Err(ApiError::system("the registry went away")));
        } else {
            messages.push(Ok(ProgressMessage::layer("0a1b2c3d4e5f", "Pull complete")));
            messages.push(Ok(ProgressMessage::status(format!("Digest: {DIGEST}"))));
        }
        Ok(futures_util::stream::iter(messages).boxed())
    }

    async fn list_images(&self, query: ImageListQuery) -> Result<Vec<ImageSummary>, ApiError> {
        self.record(format!("list_images({}, all: {})", query.filters.to_json(), query.all));
        Ok(vec![ImageSummary {
            id: DIGEST.into(),
            repo_tags: vec!["web:1".into()],
            created: 3,
            size: 7_000_000,
            shared_size: -1,
            containers: -1,
            ..ImageSummary::default()
        }])
    }

    async fn inspect_image(&self, name: &str) -> Result<ImageInspect, ApiError> {
        self.record(format!("inspect_image({name})"));
        if !name.contains("web") {
            return Err(ApiError::not_found(format!("No such image: {name}")));
        }
        Ok(ImageInspect {
            id: DIGEST.into(),
            repo_tags: vec!["web:1".into()],
            created: Some(time(3)),
            config: ImageConfig {
                cmd: Some(vec!["serve".into()]),
                ..ImageConfig::default()
            },
            architecture: "amd64".into(),
            os: "linux".into(),
            size: 7_000_000,
            root_fs: RootFs {
                kind: "layers".into(),
                layers: vec![DIGEST.into()],
            },
            ..ImageInspect::default()
        })
    }

    async fn check_image_platform(&self, name: &str, platform: &str) -> Result<(), ApiError> {
        self.record(format!("check_image_platform({name}, {platform})"));
        if platform == "linux/amd64" {
            Ok(())
        } else {
            Err(ApiError::not_found("the image is for linux/amd64"))
        }
    }

    async fn remove_image(&self, name: &str, query: ImageRemoveQuery) -> Result<Vec<ImageDeleteItem>, ApiError> {
        self.record(format!("remove_image({name}, {query:?})"));
        Ok(vec![ImageDeleteItem {
            untagged: name.into(),
            ..ImageDeleteItem::default()
        }])
    }

    async fn tag_image(&self, name: &str, repository: &str, tag: &str) -> Result<(), ApiError> {
        self.record(format!("tag_image({name}, {repository}, {tag})"));
        Ok(())
    }

    async fn image_history(&self, name: &str) -> Result<Vec<ImageHistoryItem>, ApiError> {
        self.record(format!("image_history({name})"));
        let step = ImageHistoryItem {
            id: DIGEST.into(),
            created_by: "COPY web /".into(),
            ..ImageHistoryItem::default()
        };
        Ok(vec![step])
    }

    async fn image_volumes(&self, name: &str, digest: &str, _auth: AuthConfig) -> Option<Vec<String>> {
        self.record(format!("image_volumes({name}, {digest})"));
        Some(vec!["/data".to_owned()])
    }

    async fn project_files(
        &self,
        stack: &str,
        digest: &str,
        archive: Option<BoxStream<'static, std::io::Result<Bytes>>>,
    ) -> Result<ProjectFiles, ApiError> {
        self.record(format!("project_files({stack}, {digest})"));
        Ok(ProjectFiles {
            image: format!("files@{DIGEST}"),
            present: archive.is_some(),
        })
    }

    async fn inspect_distribution(&self, name: &str, auth: AuthConfig) -> Result<DistributionInspect, ApiError> {
        self.record(format!("inspect_distribution({name}, {auth:?})"));
        let media_type = "application/vnd.oci.image.manifest.v1+json".into();
        let platform = OciPlatform {
            architecture: "amd64".into(),
            os: "linux".into(),
            ..OciPlatform::default()
        };
        Ok(DistributionInspect {
            volumes: None,
            descriptor: Descriptor {
                media_type,
                digest: DIGEST.into(),
                size: 528,
                ..Descriptor::default()
            },
            platforms: vec![platform],
        })
    }
}

#[boxed_async]
impl ImageTransferBackend for Fake {
    async fn push_image(&self, request: PushRequest) -> Result<Messages, ApiError> {
        let PushRequest {
            image,
            tag,
            platform,
            auth,
        } = request;
        self.record(format!(
            "push_image({image}, {tag:?}, {platform:?}, {:?})",
            auth.username
        ));
        Ok(futures_util::stream::iter([Ok(ProgressMessage::layer("0a1b2c3d4e5f", "Pushed"))]).boxed())
    }

    async fn save_images(
        &self,
        names: Vec<String>,
        platform: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        self.record(format!("save_images({names:?}, {platform:?})"));
        Ok(futures_util::stream::iter([Ok(Bytes::from("an archive"))]).boxed())
    }

    async fn load_image(
        &self,
        mut archive: BoxStream<'static, std::io::Result<Bytes>>,
        platform: &str,
        quiet: bool,
    ) -> Result<Messages, ApiError> {
        self.record(format!("load_image({platform:?}, quiet: {quiet})"));
        let mut read = Vec::new();
        while let Some(chunk) = archive.next().await {
            read.extend_from_slice(&chunk.map_err(|error| ApiError::from_source(&error))?);
            if read.starts_with(b"garbage") {
                return Err(ApiError::invalid_parameter("the archive is not a tar file"));
            }
        }
        self.lock().loaded = read;
        let line = ProgressMessage::stream("Loaded image: web:1\n");
        Ok(futures_util::stream::iter([Ok(line)]).boxed())
    }

    async fn import_image(
        &self,
        request: ImportRequest,
        _: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Messages, ApiError> {
        let ImportRequest {
            source,
            repository,
            changes,
            ..
        } = request;
        self.record(format!("import_image({source}, {repository}, {changes:?})"));
        Ok(futures_util::stream::iter([Ok(ProgressMessage::status(DIGEST))]).boxed())
    }

    async fn search_images(&self, query: SearchQuery) -> Result<Vec<SearchResult>, ApiError> {
        self.record(format!("search_images({}, {})", query.term, query.limit));
        let result = |name: &str, star_count| SearchResult {
            name: name.into(),
            star_count,
            ..SearchResult::default()
        };
        Ok(vec![result("web", 5), result("team/web", 1)])
    }
}
