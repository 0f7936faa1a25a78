//! Finds or pulls the images that a Dockerfile uses, and plans the build with their configurations.

use std::collections::HashMap;

use futures_util::future::{join, try_join_all};
use shoal_image::{ImageConfig, ImageId, ImageStore, Platform, PullOptions, Reference};
use tokio::sync::mpsc;

use super::job::{Base, Client};
use crate::dockerfile::Dockerfile;
use crate::error::{BuildError, printable};
use crate::events::Event;
use crate::limits::RELAY_QUEUE;
use crate::plan::{ImageName, Plan, Planned, plan};
use crate::request::{BuildRequest, Source};

/// Dropping the future cancels the pulls.
pub(super) async fn resolve(
    images: &ImageStore,
    file: &Dockerfile,
    request: &BuildRequest,
    client: &Client,
) -> Result<(Plan, HashMap<ImageName, Base>), BuildError> {
    let mut configs = HashMap::new();
    let mut bases = HashMap::new();
    loop {
        let missing = match plan(file, request, &configs)? {
            Planned::Ready(plan) => return Ok((plan, bases)),
            Planned::Needs(missing) => missing,
        };
        let opened = missing.into_iter().map(|(name, line)| async move {
            let (base, config) = open(images, &name, request.pull, client)
                .await
                .map_err(|error| error.at(line))?;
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
    let id = find(images, image, always_pull, client).await?;
    let (chain, config) = images.open_image(&id).await?;
    Ok((Base { id: Some(id), chain }, config))
}

async fn find(
    images: &ImageStore,
    image: &ImageName,
    always_pull: bool,
    client: &Client,
) -> Result<ImageId, BuildError> {
    let platform = image.platform.clone().unwrap_or_else(Platform::host);
    let fits = |offered: &Platform| platform.rank(offered).is_some();
    let reference = Reference::parse(&image.name);
    let full_name = reference
        .as_ref()
        .map_or_else(|_| image.name.clone(), Reference::to_string);
    client
        .session
        .check_policy(Source::Image {
            reference: &full_name,
            platform: &platform,
        })
        .await?;

    let local = reference
        .as_ref()
        .ok()
        .and_then(|reference| images.resolve_local(reference));
    // An image that is given by its ID cannot be pulled.
    if local.is_none()
        && let Ok(record) = images.inspect(&image.name)
        && (image.platform.is_none() || fits(&record.platform))
    {
        return Ok(record.id);
    }
    let reference = reference.map_err(|error| BuildError::invalid(error.to_string()))?;
    // Containers and later builds go by the name, so a build never points it at another platform.
    let mut options = PullOptions {
        platform: image.platform.clone(),
        ..PullOptions::default()
    };
    let Some(local) = local else {
        options.is_unnamed = Platform::host().rank(&platform) != Some(0);
        return pull(images, &reference, options, client).await;
    };
    if fits(&local.platform) {
        return if always_pull {
            pull(images, &reference, options, client).await
        } else {
            Ok(local.id)
        };
    }
    options.is_unnamed = true;
    match pull(images, &reference, options, client).await {
        Err(error) if image.platform.is_none() && !always_pull => {
            let warning = format!(
                "the base image {full_name} is for {}, and none for {platform} could be pulled: {error}",
                local.platform
            );
            client.send(Event::Warning(printable(&warning))).await;
            Ok(local.id)
        }
        pulled => pulled,
    }
}

async fn pull(
    images: &ImageStore,
    reference: &Reference,
    mut options: PullOptions,
    client: &Client,
) -> Result<ImageId, BuildError> {
    options.auth = client.session.credentials(reference.registry()).await?;
    let (sender, mut receiver) = mpsc::channel(RELAY_QUEUE);
    let relay = async {
        while let Some(progress) = receiver.recv().await {
            client
                .send(Event::Pull {
                    image: reference.familiar(),
                    progress,
                })
                .await;
        }
    };
    let (pulled, ()) = join(images.pull(reference, options, Some(sender)), relay).await;
    Ok(pulled?.id)
}
