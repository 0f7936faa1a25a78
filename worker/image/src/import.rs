//! Creates an image with one layer from a tar of a root filesystem, as `docker import` does.

use std::{fmt, pin::Pin};

use tokio::io::AsyncRead;

use super::{
    commit::NewImage, digest::ImageId, error::ImageError, files::TempPath, image_config::ImageConfig, install::Blob,
    reference::Reference, store::ImageStore,
};

/// Where the tar comes from. It may be compressed.
pub enum ImportSource {
    Stream(Pin<Box<dyn AsyncRead + Send>>),
    Url(String),
}

impl fmt::Debug for ImportSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A URL may contain credentials.
        f.write_str("ImportSource")
    }
}

impl ImageStore {
    /// Imports a root filesystem. Dropping the future cancels the import.
    ///
    /// # Errors
    /// Fails if the download fails, the tar is not a valid layer or a disk operation fails.
    pub async fn import(
        &self,
        source: ImportSource,
        config: ImageConfig,
        name: Option<Reference>,
    ) -> Result<ImageId, ImageError> {
        self.run_job(move |installer| async move {
            let store = &installer.store;
            let file = match source {
                ImportSource::Stream(stream) => installer.receive(stream).await?,
                ImportSource::Url(url) => {
                    let temp = TempPath::new(store.inner.paths.temp_path("download"));
                    let size = store.download(&url, temp.path()).await?.size;
                    Blob::whole(temp, size)
                }
            };
            let chain = installer
                .add_tar(&store.empty_chain(), installer.decompress(file).await?)
                .await?;
            let image = NewImage {
                chain,
                config,
                parent: None,
                names: Vec::from_iter(name),
            };
            installer.create_image(image, "import").await
        })
        .await
    }
}
