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

/// Plans the build, opens the images that the planner asks for, and repeats until the plan is complete. Returns the
/// plan and those images. Dropping the future cancels the pulls.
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
    let id = find_or_pull(images, image, always_pull, client).await?;
    let (chain, config) = images.open_image(&id).await?;
    Ok((Base { id: Some(id), chain }, config))
}

/// Returns the ID of the image for the wanted platform, and pulls it if the store lacks it or `always_pull` is set.
///
/// If the local image of that name is for another platform and the pull fails, the local image is used with a warning,
/// unless the build asked for a platform or for a pull.
async fn find_or_pull(
    images: &ImageStore,
    image: &ImageName,
    always_pull: bool,
    client: &Client,
) -> Result<ImageId, BuildError> {
    let platform = image.platform.clone().unwrap_or_else(Platform::host);
    let fits = |offered: &Platform| platform.rank(offered).is_some();
    // The name may be an image ID, so a parse error counts only after the lookup by ID.
    let parsed = Reference::parse(&image.name);
    let full_name = parsed
        .as_ref()
        .map_or_else(|_| image.name.clone(), Reference::to_string);
    client
        .session
        .check_policy(Source::Image {
            reference: &full_name,
            platform: &platform,
        })
        .await?;

    let local = parsed
        .as_ref()
        .ok()
        .and_then(|reference| images.resolve_local(reference));
    // An image ID cannot be pulled, so it is looked up in the store.
    if local.is_none()
        && let Ok(record) = images.inspect(&image.name)
        && (image.platform.is_none() || fits(&record.platform))
    {
        return Ok(record.id);
    }
    let reference = parsed.map_err(|error| BuildError::invalid(error.to_string()))?;
    if let Some(local) = &local
        && fits(&local.platform)
        && !always_pull
    {
        return Ok(local.id.clone());
    }

    // Containers and later builds find an image by its name, so a build must not point the name at another platform.
    let may_take_name = match &local {
        Some(local) => fits(&local.platform),
        None => is_host_platform(&platform),
    };
    let options = PullOptions {
        platform: image.platform.clone(),
        is_unnamed: !may_take_name,
        ..PullOptions::default()
    };
    let pulled = pull(images, &reference, options, client).await;

    let may_fall_back = image.platform.is_none() && !always_pull;
    if may_fall_back
        && let Some(local) = local
        && let Err(error) = pulled
    {
        let warning = format!(
            "the base image {full_name} is for {}, and none for {platform} could be pulled: {error}",
            local.platform
        );
        client.send(Event::Warning(printable(&warning))).await;
        return Ok(local.id);
    }
    pulled
}

fn is_host_platform(platform: &Platform) -> bool {
    // Rank 0 is the best possible fit.
    Platform::host().rank(platform) == Some(0)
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
