//! `shoal compose down --rmi`: removes images from the manager, which builds and pulls them. The other nodes need no
//! request, because they delete unused images automatically.

use std::collections::BTreeSet;

use shoal_client::Client;
use shoal_compose::{IMAGE_LABEL, texts};
use shoal_console::error::Error;
use shoal_console::screen::Screen;
use shoal_console::streams::note;
use shoal_plan::Names;

use super::Removal;
use crate::stack::outline::Outline;
use crate::stack::select;

// The value of `--rmi`. `Local` takes only the images with the default name, `PROJECT-SERVICE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Images {
    Local,
    All,
}

impl Images {
    /// Returns the names of the images to remove, except those that a remaining service of the stack uses.
    pub(super) fn of(self, outline: Option<&Outline>, named: &Names, removal: &Removal) -> BTreeSet<String> {
        let stack = &removal.down.stack;
        let default_name = |service: &str| format!("{stack}-{}", select::key(stack, service)).to_lowercase();
        let mut images = BTreeSet::new();
        let mut add_if_in_scope = |service: &str, image: String| {
            if self == Self::All || image == default_name(service) {
                images.insert(image);
            }
        };
        // The files name the images even of services that are not deployed. Without files, only the labels of the
        // removed services do.
        if let Some(outline) = outline {
            for service in &outline.selected(named) {
                let written = texts(&outline.service(service)["image"]).pop();
                add_if_in_scope(service, written.unwrap_or_else(|| default_name(service)));
            }
        } else {
            for spec in removal.removed.iter().map(|service| &service.spec) {
                if let Some(image) = spec.labels.get(IMAGE_LABEL) {
                    add_if_in_scope(&spec.name, image.clone());
                }
            }
        }
        for image in removal
            .remaining
            .iter()
            .filter_map(|service| service.spec.labels.get(IMAGE_LABEL))
        {
            images.remove(image);
        }
        images
    }
}

pub(super) async fn remove(client: &Client, images: &BTreeSet<String>) -> Result<(), Error> {
    let mut failures = Vec::new();
    for image in images {
        match client
            .delete(format!("/images/{image}"), "remove the image")
            .done()
            .await
        {
            Ok(()) => Screen::new(false).print_line(&format!("Removed image {image}"))?,
            Err(Error::Api { status: 404, .. }) => {}
            Err(Error::Api {
                status: 409, message, ..
            }) => note(&format!("Keeping image {image}: {message}")),
            Err(error) => failures.push(error),
        }
    }
    Error::all(failures)
}
