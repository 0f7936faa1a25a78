//! Builds a container's environment from the defaults, the image and the spec.

use shoal_runtime::defaults::PATH;

/// Returns Docker's `Config.Env`: the spec's entries as they are, then the image's entries for all other variables.
pub(crate) fn configured(image: &[String], spec: &[String]) -> Vec<String> {
    let is_inherited = |entry: &&String| !spec.iter().any(|own| name_of(own) == name_of(entry));
    spec.iter().chain(image.iter().filter(is_inherited)).cloned().collect()
}

/// Returns the process's environment: `PATH`, `HOSTNAME` and, with a terminal, `TERM`, changed by `entries`.
pub(crate) fn environment(entries: &[String], hostname: &str, tty: bool) -> Vec<String> {
    let mut variables = vec![format!("PATH={PATH}"), format!("HOSTNAME={hostname}")];
    if tty {
        variables.push("TERM=xterm".to_owned());
    }
    apply(&mut variables, entries);
    variables
}

/// Applies `defaults` to `variables`, except for the names that occur in `entries`, the container's own settings.
pub(crate) fn apply_defaults(variables: &mut Vec<String>, mut defaults: Vec<String>, entries: &[String]) {
    defaults.retain(|default| !entries.iter().any(|own| name_of(own) == name_of(default)));
    apply(variables, &defaults);
}

/// Applies entries in order: `NAME=value` sets a variable and `NAME` unsets it.
pub(crate) fn apply(variables: &mut Vec<String>, entries: &[String]) {
    for entry in entries {
        let name = name_of(entry);
        let position = variables.iter().position(|known| name_of(known) == name);
        let has_value = entry.contains('=');
        match position {
            Some(position) if has_value => entry.clone_into(&mut variables[position]),
            Some(position) => {
                variables.remove(position);
            }
            None if has_value => variables.push(entry.clone()),
            None => {}
        }
    }
}

fn name_of(entry: &str) -> &str {
    entry.split_once('=').map_or(entry, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spec_overrides_the_image_and_the_defaults() {
        let image = ["PATH=/bin", "A=image", "B=b", "EMPTY="].map(str::to_owned);
        let entries = configured(&image, &["A=spec", "B", "C=a=b", "NONE"].map(str::to_owned));
        assert_eq!(entries, ["A=spec", "B", "C=a=b", "NONE", "PATH=/bin", "EMPTY="]);
        assert_eq!(
            environment(&entries, "web", false),
            ["PATH=/bin", "HOSTNAME=web", "A=spec", "C=a=b", "EMPTY="]
        );
        assert_eq!(environment(&["HOSTNAME".into()], "web", true)[1..], ["TERM=xterm"]);
    }
}
