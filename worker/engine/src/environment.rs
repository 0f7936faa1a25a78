//! Builds a container's environment from the defaults, the image and the spec.

use shoal_runtime::defaults::PATH;

/// Starts with `PATH`, `HOSTNAME` and, with a terminal, `TERM`. Then applies the image's entries and the spec's:
/// `NAME=value` sets a variable and `NAME` unsets it.
pub(crate) fn environment(image: &[String], spec: &[String], hostname: &str, tty: bool) -> Vec<String> {
    let mut merged = vec![format!("PATH={PATH}"), format!("HOSTNAME={hostname}")];
    if tty {
        merged.push("TERM=xterm".to_owned());
    }
    for entry in image.iter().chain(spec) {
        let name = name_of(entry);
        let position = merged.iter().position(|known| name_of(known) == name);
        match (entry.contains('='), position) {
            (true, Some(position)) => entry.clone_into(&mut merged[position]),
            (true, None) => merged.push(entry.clone()),
            (false, Some(position)) => drop(merged.remove(position)),
            (false, None) => {}
        }
    }
    merged
}

fn name_of(entry: &str) -> &str {
    entry.split_once('=').map_or(entry, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merge(image: &[&str], spec: &[&str], tty: bool) -> Vec<String> {
        let own = |list: &[&str]| list.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        environment(&own(image), &own(spec), "web", tty)
    }

    #[test]
    fn the_spec_overrides_the_image_and_the_defaults() {
        let merged = merge(&["PATH=/bin", "A=image", "B=b", "EMPTY="], &["A=spec", "B", "C=a=b", "NONE"], false);
        assert_eq!(merged, ["PATH=/bin", "HOSTNAME=web", "A=spec", "EMPTY=", "C=a=b"]);
        assert_eq!(merge(&[], &[], true)[2], "TERM=xterm");
    }
}
