//! Shortens image references for display.

/// Returns the familiar form of an image reference: without the Docker Hub prefix, and without the digest if there is a
/// tag.
pub(crate) fn familiar(image: &str) -> &str {
    let image = image.strip_prefix("docker.io/").unwrap_or(image);
    let image = image.strip_prefix("library/").unwrap_or(image);
    let Some((name, _digest)) = image.split_once('@') else {
        return image;
    };
    // A colon in an earlier component belongs to the registry's port.
    let last_component = name.rsplit('/').next().unwrap_or(name);
    let has_tag = last_component.contains(':');
    if has_tag { name } else { image }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_the_default_registry_and_redundant_digest() {
        assert_eq!(familiar("docker.io/library/alpine:3@sha256:ab"), "alpine:3");
        assert_eq!(familiar("10.0.0.6:5000/web@sha256:ab"), "10.0.0.6:5000/web@sha256:ab");
        assert_eq!(familiar("10.0.0.6:5000/web:1@sha256:ab"), "10.0.0.6:5000/web:1");
    }
}
