//! Services that follow the tag of their image: how often it is looked for.

use std::time::Duration;

use shoal_proto::model::ServiceSpec;

use crate::limits::IMAGE_WATCH_MIN;
use crate::schedule::duration;

/// The label of a service that says how often a new image is looked for under its tag, such as `5m`.
pub const WATCH_IMAGE: &str = "shoal.watch-image";

/// How often a service wants a new image looked for; `None`: never.
///
/// # Errors
/// What is wrong with the label.
pub fn watch_interval(spec: &ServiceSpec) -> Result<Option<Duration>, String> {
    let Some(text) = spec.labels.get(WATCH_IMAGE) else { return Ok(None) };
    let least = IMAGE_WATCH_MIN.as_secs();
    let interval = duration(text.trim()).filter(|interval| *interval >= IMAGE_WATCH_MIN).ok_or_else(|| {
        format!("label {WATCH_IMAGE}: '{text}' is not known: say how often to look, {least}s at least, such as 5m")
    })?;
    let image = &spec.task.container.image;
    let path = image.split_once('@').map(|(path, _)| path.rsplit('/').next().unwrap_or(path));
    if path.is_some_and(|last| !last.contains(':')) {
        return Err(format!("label {WATCH_IMAGE}: image {image} has no tag to follow: name one beside its digest"));
    }
    Ok(Some(interval))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tags_are_followed() {
        let ask = |label: &str, image: &str| {
            let mut spec = ServiceSpec::default();
            spec.labels.insert(WATCH_IMAGE.to_owned(), label.to_owned());
            image.clone_into(&mut spec.task.container.image);
            watch_interval(&spec)
        };
        assert_eq!(watch_interval(&ServiceSpec::default()), Ok(None));
        assert_eq!(ask("5m", "host:5000/web"), Ok(Some(Duration::from_secs(300))));
        assert_eq!(ask("10s", "host:5000/web:1@sha256:ab"), Ok(Some(Duration::from_secs(10))));
        assert_eq!(ask("1h30m", "web"), Ok(Some(Duration::from_secs(5400))));
        assert_eq!(ask("2d", "web"), Ok(Some(Duration::from_hours(48))));
        assert!(ask("1s", "web").unwrap_err().contains("10s at least"));
        assert!(ask("often", "web").unwrap_err().contains("'often'"));
        assert!(ask("5m", "host:5000/web@sha256:ab").unwrap_err().contains("no tag"));
    }
}
