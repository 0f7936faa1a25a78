//! API backend for push, save, load, import and search.

use std::io;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use shoal_api::types::{ProgressMessage, SearchResult};
use shoal_api::{ApiError, ImageTransferBackend, ImportRequest, PushRequest, SearchQuery};
use shoal_boxed_async::boxed_async;
use shoal_image::{
    HistoryEntry, ImageConfig, ImageStore, ImportSource, LoadedImage, Platform, Progress, PushOptions, Reference,
    Status,
};
use tokio_util::io::StreamReader;

use super::images::{Messages, image_error, new_name, parse, parse_platform, registry_auth, with_progress, with_tag};

/// Moves images into and out of the image store.
pub(super) struct ImageTransfer {
    pub(super) store: ImageStore,
}

#[boxed_async]
impl ImageTransferBackend for ImageTransfer {
    async fn push_image(&self, request: PushRequest) -> Result<Messages, ApiError> {
        let name = with_tag(&request.image, &request.tag);
        let reference = parse(&name)?;
        let images = self.store.clone();
        let options = PushOptions {
            auth: registry_auth(request.auth),
            all_tags: Reference::is_repository(&name),
            platform: parse_platform(&request.platform)?,
        };
        Ok(with_progress(move |progress| async move {
            images
                .push(&reference, options, Some(progress))
                .await
                .map(|()| Vec::new())
        }))
    }

    async fn save_images(
        &self,
        names: Vec<String>,
        platform: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        let platform = parse_platform(platform)?;
        let chunks = self
            .store
            .save(&names, platform.as_ref())
            .await
            .map_err(|error| image_error(&error))?;
        Ok(chunks.map_err(|error| image_error(&error)).boxed())
    }

    async fn load_image(
        &self,
        archive: BoxStream<'static, io::Result<Bytes>>,
        platform: &str,
        quiet: bool,
    ) -> Result<Messages, ApiError> {
        let platform = parse_platform(platform)?;
        let images = self.store.clone();
        Ok(with_progress(move |progress| async move {
            let loaded = images
                .load_with(StreamReader::new(archive), platform, (!quiet).then_some(progress))
                .await?;
            Ok(loaded
                .iter()
                .flat_map(loaded_lines)
                .map(ProgressMessage::stream)
                .collect())
        }))
    }

    async fn import_image(
        &self,
        request: ImportRequest,
        body: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<Messages, ApiError> {
        let name = new_name(&request.repository, &request.tag)?;
        let config = import_config(&request)?;
        let (source, note) = match request.source.as_str() {
            "-" => (ImportSource::Stream(Box::pin(StreamReader::new(body))), None),
            url => {
                let url = if url.contains("://") {
                    url.to_owned()
                } else {
                    format!("http://{url}")
                };
                let note = Status::Note(format!("Downloading from {}", without_secrets(&url)));
                (ImportSource::Url(url), Some(Progress { id: None, status: note }))
            }
        };
        let images = self.store.clone();
        Ok(with_progress(move |progress| async move {
            // The note is sent only after the import, because the first message fixes the response's status, and a
            // failed download must still get an error status.
            let id = images.import(source, config, name).await?;
            if let Some(note) = note {
                // The channel is empty, and closes only if the client is gone.
                drop(progress.try_send(note));
            }
            Ok(vec![ProgressMessage::status(id.to_string())])
        }))
    }

    async fn search_images(&self, query: SearchQuery) -> Result<Vec<SearchResult>, ApiError> {
        let found = self
            .store
            .search(&query.term, query.limit, registry_auth(query.auth))
            .await;
        let results = found
            .map_err(|error| image_error(&error))?
            .into_iter()
            .map(|result| SearchResult {
                name: result.name,
                description: result.description,
                star_count: result.star_count,
                is_official: result.is_official,
                is_automated: false,
            });
        Ok(results.collect())
    }
}

fn loaded_lines(image: &LoadedImage) -> Vec<String> {
    if image.names.is_empty() {
        return vec![format!("Loaded image ID: {}\n", image.id)];
    }
    image
        .names
        .iter()
        .map(|name| format!("Loaded image: {}\n", name.familiar()))
        .collect()
}

fn import_config(request: &ImportRequest) -> Result<ImageConfig, ApiError> {
    let platform = parse_platform(&request.platform)?.unwrap_or_else(Platform::host);
    if platform.os != "linux" {
        return Err(ApiError::invalid_parameter(format!(
            "operating system is not supported: use linux, not {:?}",
            request.platform
        )));
    }
    let mut config = ImageConfig::scratch(platform);
    shoal_build::apply_changes(&mut config, &request.changes)
        .map_err(|error| ApiError::invalid_parameter(shoal_fs::chain(&error)))?;
    config.created = Some(shoal_image::timestamp_now());
    config.comment = match request.message.as_str() {
        "" => format!("Imported from {}", without_secrets(&request.source)),
        message => message.to_owned(),
    };
    let created = config.created.clone();
    let comment = config.comment.clone();
    config.history = vec![HistoryEntry {
        created,
        comment,
        ..HistoryEntry::default()
    }];
    Ok(config)
}

/// Strips the credentials and the query from a URL, which would otherwise be published with the image.
fn without_secrets(url: &str) -> String {
    let url = url.split(['?', '#']).next().unwrap_or_default();
    let host_start = url.find("://").map_or(0, |at| at + "://".len());
    let (scheme, rest) = url.split_at(host_start);
    let authority = rest.split('/').next().unwrap_or_default();
    let credentials_length = authority.rfind('@').map_or(0, |at| at + 1);
    format!("{scheme}{}", &rest[credentials_length..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_imported_image_does_not_record_the_secrets_of_its_url() {
        for (source, expected) in [
            ("-", "-"),
            (
                "https://ann:p@ss@files.test/a@b.tar?signature=x",
                "https://files.test/a@b.tar",
            ),
            ("ann:secret@files.test/a.tar", "files.test/a.tar"),
        ] {
            let config = import_config(&ImportRequest {
                source: source.into(),
                ..ImportRequest::default()
            })
            .unwrap();
            assert_eq!(config.history[0].comment, format!("Imported from {expected}"));
        }
    }
}
