//! Image events, with Docker's actions and attributes. The store reports them to one listener, which publishes them.

use std::collections::BTreeMap;
use std::{fmt, sync::OnceLock};

use super::{
    digest::ImageId,
    reference::Reference,
    removal::Removed,
    store::{ImageStore, Inner},
};

/// Something that happened to an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageEvent {
    /// `pull`, `push`, `tag`, `untag`, `delete`, `create`, `import`, `load` or `save`.
    pub action: &'static str,
    /// The familiar reference for `pull` and `push`, and otherwise the image ID.
    pub id: String,
    /// `name`, and the image's labels.
    pub attributes: BTreeMap<String, String>,
}

#[derive(Default)]
pub(super) struct EventListener(OnceLock<Box<dyn Fn(ImageEvent) + Send + Sync>>);

impl fmt::Debug for EventListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EventListener")
    }
}

impl ImageStore {
    /// Sets the function that receives all events. It must not block. Only the first call has an effect.
    pub fn on_event(&self, listener: impl Fn(ImageEvent) + Send + Sync + 'static) {
        self.inner.events.0.get_or_init(|| Box::new(listener));
    }
}

impl Inner {
    pub(super) fn emit(&self, action: &'static str, image: &ImageId) {
        self.send_event(action, image, image.to_string(), image.to_string());
    }

    pub(super) fn emit_tag(&self, image: &ImageId, name: &Reference) {
        self.send_event("tag", image, image.to_string(), name.familiar());
    }

    /// Reports a pull or a push.
    pub(super) fn emit_transfer(&self, action: &'static str, image: &ImageId, name: &Reference) {
        self.send_event(action, image, name.familiar(), name.familiar_name());
    }

    pub(super) fn emit_removed(&self, image: &ImageId, removed: &[Removed]) {
        for effect in removed {
            let action = if matches!(effect, Removed::Untagged(_)) {
                "untag"
            } else {
                "delete"
            };
            self.emit(action, image);
        }
    }

    fn send_event(&self, action: &'static str, image: &ImageId, id: String, name: String) {
        let Some(listener) = self.events.0.get() else { return };
        let snapshot = self.index.snapshot();
        let labels = snapshot
            .images
            .get(image)
            .map(|image| image.document.config.labels.clone());
        let mut attributes = labels.unwrap_or_default();
        attributes.insert("name".to_owned(), name);
        listener(ImageEvent { action, id, attributes });
    }
}
