//! Parses the label that makes a service follow its image tag.

use std::time::Duration;

use shoal_proto::model::ServiceSpec;
use shoal_syntax::label::{self, LabelError, WATCH_IMAGE};

/// Returns how often the service's image tag is polled, or `None` if it is not watched.
pub fn watch_interval(spec: &ServiceSpec) -> Result<Option<Duration>, LabelError> {
    check_watched_tag(spec)?;
    label::duration(&spec.labels, WATCH_IMAGE)
}

/// Fails if the image is watched, and has a digest but no tag.
pub(super) fn check_watched_tag(spec: &ServiceSpec) -> Result<(), LabelError> {
    let image = &spec.task.container.image;
    if spec.labels.contains_key(WATCH_IMAGE) && has_digest_without_tag(image) {
        let problem = format!("image {image} has no tag to follow: specify a tag as well as the digest");
        return Err(LabelError::new(WATCH_IMAGE, &problem));
    }
    Ok(())
}

/// Returns whether the reference has the form `NAME@DIGEST`, as opposed to `NAME:TAG@DIGEST` or one without a digest.
fn has_digest_without_tag(image: &str) -> bool {
    let Some((name, _digest)) = image.split_once('@') else {
        return false;
    };
    // A colon in an earlier component would be the registry's port.
    let last_component = name.rsplit('/').next().unwrap_or(name);
    !last_component.contains(':')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tags_are_followed() {
        let parse = |label: &str, image: &str| {
            let mut spec = ServiceSpec::default();
            spec.labels.insert(WATCH_IMAGE.to_owned(), label.to_owned());
            image.clone_into(&mut spec.task.container.image);
            watch_interval(&spec).map_err(String::from)
        };
        assert_eq!(watch_interval(&ServiceSpec::default()), Ok(None));
        assert_eq!(parse("5m", "host:5000/web"), Ok(Some(Duration::from_secs(300))));
        assert_eq!(
            parse("10s", "host:5000/web:1@sha256:ab"),
            Ok(Some(Duration::from_secs(10)))
        );
        assert_eq!(parse("1h30m", "web"), Ok(Some(Duration::from_secs(5400))));
        assert_eq!(parse("2d", "web"), Ok(Some(Duration::from_hours(48))));
        assert!(parse("1s", "web").unwrap_err().contains("at least 10s"));
        assert!(parse("often", "web").unwrap_err().contains("\"often\""));
        assert!(parse("5m", "host:5000/web@sha256:ab").unwrap_err().contains("no tag"));
    }
}
