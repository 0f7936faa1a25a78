//! Parses the label that makes a service follow its image tag.

use std::time::Duration;

use shoal_proto::model::ServiceSpec;

use crate::cron::parse_duration;
use crate::limits::IMAGE_WATCH_MIN;

/// The service label that sets how often the tag is polled for a new image, such as `5m`.
pub const WATCH_IMAGE: &str = "shoal.watch-image";

/// Returns how often the service's image tag is polled, or `None` if it is not watched.
///
/// # Errors
/// Fails if the label is not a duration, is below the minimum, or the image has a digest but no tag.
pub fn watch_interval(spec: &ServiceSpec) -> Result<Option<Duration>, String> {
    let Some(text) = spec.labels.get(WATCH_IMAGE) else { return Ok(None) };
    let min_seconds = IMAGE_WATCH_MIN.as_secs();
    let interval = parse_duration(text.trim()).filter(|interval| *interval >= IMAGE_WATCH_MIN).ok_or_else(|| {
        format!("label {WATCH_IMAGE}: invalid interval '{text}': use a duration of at least {min_seconds}s, such as 5m")
    })?;
    let image = &spec.task.container.image;
    let path = image.split_once('@').map(|(path, _)| path.rsplit('/').next().unwrap_or(path));
    if path.is_some_and(|last| !last.contains(':')) {
        return Err(format!(
            "label {WATCH_IMAGE}: image {image} has no tag to follow: specify a tag as well as the digest"
        ));
    }
    Ok(Some(interval))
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
            watch_interval(&spec)
        };
        assert_eq!(watch_interval(&ServiceSpec::default()), Ok(None));
        assert_eq!(parse("5m", "host:5000/web"), Ok(Some(Duration::from_secs(300))));
        assert_eq!(parse("10s", "host:5000/web:1@sha256:ab"), Ok(Some(Duration::from_secs(10))));
        assert_eq!(parse("1h30m", "web"), Ok(Some(Duration::from_secs(5400))));
        assert_eq!(parse("2d", "web"), Ok(Some(Duration::from_hours(48))));
        assert!(parse("1s", "web").unwrap_err().contains("at least 10s"));
        assert!(parse("often", "web").unwrap_err().contains("'often'"));
        assert!(parse("5m", "host:5000/web@sha256:ab").unwrap_err().contains("no tag"));
    }
}
