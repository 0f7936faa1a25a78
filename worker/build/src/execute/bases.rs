//! Finds or pulls the images that a Dockerfile uses, and plans the build with their configurations.

use std::collections::HashMap;

use futures_util::future::{join, try_join_all};
use shoal_image::{ImageConfig, ImageId, ImageStore, PullOptions, Reference};
use tokio::sync::mpsc;

use super::job::{Base, Client};
use crate::dockerfile::Dockerfile;
use crate::error::BuildError;
use crate::events::Event;
use crate::limits::RELAY_QUEUE;
use crate::plan::{ImageName, Plan, Planned, plan};
use crate::request::BuildRequest;

/// Dropping the future cancels the pulls.
pub(super) async fn resolve(
    images: &ImageStore,
    file: &Dockerfile,
    request: &BuildRequest,
    client: &Client,
) -> Result<(Plan, HashMap<ImageName, Base>), BuildError> {
    let (mut configs, mut bases) = (HashMap::new(), HashMap::new());
    loop {
        let missing = match plan(file, request, &configs)? {
            Planned::Ready(plan) => return Ok((plan, bases)),
            Planned::Needs(missing) => missing,
        };
        let opened = missing.into_iter().map(|(name, line)| async move {
            let (base, config) = open(images, &name, request.pull, client).await.map_err(|error| error.at(line))?;
            Ok::<_, BuildError>((name, base, config))
        });
        for (name, base, config) in try_join_all(opened).await? {
            configs.insert(name.clone(), config);
            bases.insert(name, base);
        }
    }
}

async fn open(
    images: &ImageStore,
    image: &ImageName,
    always_pull: bool,
    client: &Client,
) -> Result<(Base, ImageConfig), BuildError> {
    let reference = Reference::parse(&image.name);
    let named = reference.as_ref().ok().and_then(|reference| images.resolve_local(reference));
    // An image that is given by its ID cannot be pulled.
    let local = match named {
        Some(record) => Some(record).filter(|_| !always_pull),
        None => images.inspect(&image.name).ok(),
    };
    let id = match local.filter(|record| image.platform.iter().all(|wanted| wanted.rank(&record.platform).is_some())) {
        Some(record) => record.id,
        None => {
            pull(images, &reference.map_err(|error| BuildError::invalid(error.to_string()))?, image, client).await?
        }
    };
    let (chain, config) = images.open_image(&id).await?;
    Ok((Base { id: Some(id), chain }, config))
}

async fn pull(
    images: &ImageStore,
    reference: &Reference,
    image: &ImageName,
    client: &Client,
) -> Result<ImageId, BuildError> {
    let auth = client.session.credentials(reference.registry()).await?;
    let options = PullOptions { auth, platform: image.platform.clone(), ..PullOptions::default() };
    let (sender, mut receiver) = mpsc::channel(RELAY_QUEUE);
    let relay = async {
        while let Some(progress) = receiver.recv().await {
            client.send(Event::Pull { image: reference.familiar(), progress }).await;
        }
    };
    let (pulled, ()) = join(images.pull(reference, options, Some(sender)), relay).await;
    Ok(pulled?.id)
}
