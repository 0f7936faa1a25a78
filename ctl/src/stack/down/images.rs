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
    /// Returns the names of the images to remove, except those that a remaining service of the stack uses. `outline`
    /// has the merged Compose files, if there are any, and `named` the services that the command names.
    pub(super) fn of(self, outline: Option<&Outline>, named: &Names, removal: &Removal) -> BTreeSet<String> {
        let stack = &removal.down.stack;
        let mut images = BTreeSet::new();
        // The files name the images even of services that are not deployed. Without files, only the labels of the
        // removed services do.
        if let Some(outline) = outline {
            for service in &outline.selected(named) {
                let image_in_file = texts(&outline.service(service)["image"]).pop();
                let image = image_in_file.unwrap_or_else(|| default_name(stack, service));
                if self.includes(&image, stack, service) {
                    images.insert(image);
                }
            }
        } else {
            for spec in removal.removed.iter().map(|service| &service.spec) {
                if let Some(image) = spec.labels.get(IMAGE_LABEL)
                    && self.includes(image, stack, &spec.name)
                {
                    images.insert(image.clone());
                }
            }
        }
        for service in &removal.remaining {
            if let Some(image) = service.spec.labels.get(IMAGE_LABEL) {
                images.remove(image);
            }
        }
        images
    }

    /// Returns whether this value of `--rmi` covers a service's image.
    fn includes(self, image: &str, stack: &str, service: &str) -> bool {
        self == Self::All || image == default_name(stack, service)
    }
}

fn default_name(stack: &str, service: &str) -> String {
    format!("{stack}-{}", select::key(stack, service)).to_lowercase()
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
