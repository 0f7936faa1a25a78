//! Reads a container's writable layer: lists its changes, or commits it as a new image.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use shoal_image::archive::{Change, Root, changes, write_layer};
use shoal_image::{HistoryEntry, ImageConfig, ImageId, LayerChain, NewImage, Reference, timestamp_now};

use super::Files;
use super::access::Access;
use super::view::Scope;
use crate::ContainerError;
use crate::threads::unbounded;

/// Describes the image that [`Files::commit`] creates.
#[derive(Debug)]
pub struct CommitOptions {
    /// The layers of the container's image.
    pub base: LayerChain,
    /// Includes the author and the comment. The engine adds the time and the history of the new layer.
    pub config: ImageConfig,
    pub name: Option<Reference>,
    /// Pauses a running container while its files are read.
    pub pause: bool,
}

impl Files {
    /// Lists how a container's root file system differs from its image.
    pub async fn changes(self: &Arc<Self>, reference: &str) -> Result<BTreeMap<PathBuf, Change>, ContainerError> {
        let access = self.open_files(reference, Scope::RootOnly).await?;
        let this = self.clone();
        unbounded(move || {
            let record = &access.record;
            let images = &this.images;
            let mut layers = images.layers(&images.inspect(&record.image_id)?.id)?;
            layers.push(this.rootfs.lowest_layer());
            let image = Root::overlay(&layers, None);
            let image = image.map_err(|error| ContainerError::file("mount the image of", &record.name, error))?;
            changes(&this.upper(&record.id), access.root(), &image).map_err(|error| access.archive_error(error))
        })
        .await
    }

    /// Creates an image from a container's image and its writable layer. The future must not be dropped, or the
    /// container may stay paused.
    pub async fn commit(self: &Arc<Self>, reference: &str, options: CommitOptions) -> Result<ImageId, ContainerError> {
        let CommitOptions {
            base,
            mut config,
            name,
            pause,
        } = options;
        let record = self.containers.inspect(reference)?.record;
        let images = &self.images;
        let id = record.id.as_str();
        let parent = images.inspect(&record.image_id)?.id.clone();
        let layer = self.commit_layer(id, &base);
        let committed = if pause {
            self.freezer.while_paused(id, layer).await?
        } else {
            layer.await
        };
        let chain = committed?;
        config.created = Some(timestamp_now());
        config.history.push(HistoryEntry {
            created: config.created.clone(),
            created_by: record.config.cmd.clone().unwrap_or_default().join(" "),
            author: config.author.clone(),
            comment: config.comment.clone(),
            empty_layer: false,
        });
        let comment = config.comment.clone();
        let familiar = name.as_ref().map(Reference::familiar).unwrap_or_default();
        let image = NewImage {
            chain,
            config,
            parent: Some(parent),
            names: name.into_iter().collect(),
        };
        let image = images.create_image(image).await?;
        let attributes = [
            ("comment", comment),
            ("imageID", image.to_string()),
            ("imageRef", familiar),
        ];
        self.containers.publish_for(
            &record,
            "commit",
            attributes.map(|(key, value)| (key.to_owned(), value)).into(),
        );
        Ok(image)
    }

    async fn commit_layer(self: &Arc<Self>, id: &str, base: &LayerChain) -> Result<LayerChain, ContainerError> {
        let access = self.open_files(id, Scope::RootOnly).await?;
        let upper = self.upper(id);
        let write = move |out: &mut dyn Write| {
            write_layer(&upper, Some(access.root()), Cancellable { access: &access, out }).map(drop)
        };
        Ok(self.images.commit_tar(base, write).await?)
    }

    /// Returns the directory of the container's writable layer. If that is a kept layer, `upper` is a symlink to it.
    fn upper(&self, id: &str) -> PathBuf {
        let upper = self.containers.dir(id).file("upper");
        std::fs::read_link(&upper).unwrap_or(upper)
    }
}

/// A writer that fails once the request has been cancelled.
struct Cancellable<'a, W> {
    access: &'a Access,
    out: W,
}

impl<W: Write> Write for Cancellable<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.access.check_cancelled()?;
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
