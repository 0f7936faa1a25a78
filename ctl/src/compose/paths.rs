//! Makes the paths in a stack file absolute, so that the file means the same wherever it is stored.

use std::path::Path;

use serde_json::Value;

use super::scope::path;

/// Resolves the paths of secrets, configs, environment and label files, builds and bind mounts against `directory`.
pub(crate) fn make_absolute(document: &mut Value, directory: &Path) {
    make_devices_absolute(document, directory);
    for section in ["secrets", "configs"] {
        each(document.get_mut(section), |declaration| rewrite(declaration.get_mut("file"), directory));
    }
    each(document.get_mut("services"), |service| {
        match service.get_mut("build") {
            Some(Value::Object(build)) => rewrite_context(build.entry("context").or_insert(".".into()), directory),
            Some(context) => rewrite_context(context, directory),
            None => {}
        }
        for key in ["env_file", "label_file"] {
            match service.get_mut(key) {
                Some(Value::Array(files)) => {
                    for file in files {
                        rewrite(if file.is_object() { file.get_mut("path") } else { Some(file) }, directory);
                    }
                }
                file => rewrite(file, directory),
            }
        }
        each(service.get_mut("volumes"), |mount| match mount {
            Value::String(text) if text.starts_with(['.', '~']) && text.contains(':') => {
                let (source, rest) = text.split_once(':').unwrap_or((text, ""));
                *text = format!("{}:{rest}", path(directory, source).display());
            }
            Value::Object(fields) if fields.get("type").is_some_and(|kind| kind == "bind") => {
                rewrite(fields.get_mut("source"), directory);
            }
            _ => {}
        });
    });
}

/// Resolves the `device` of the local volumes that bind a directory.
pub(super) fn make_devices_absolute(document: &mut Value, directory: &Path) {
    each(document.get_mut("volumes"), |volume| {
        if volume["driver"].as_str().unwrap_or("local") == "local" && volume["driver_opts"]["o"] == "bind" {
            rewrite(volume["driver_opts"].get_mut("device"), directory);
        }
    });
}

/// Calls `change` on each value of a map or list.
fn each(value: Option<&mut Value>, change: impl FnMut(&mut Value)) {
    match value {
        Some(Value::Object(members)) => members.values_mut().for_each(change),
        Some(Value::Array(elements)) => elements.iter_mut().for_each(change),
        _ => {}
    }
}

fn rewrite_context(context: &mut Value, directory: &Path) {
    if !context.as_str().is_some_and(crate::image::is_url) {
        rewrite(Some(context), directory);
    }
}

fn rewrite(value: Option<&mut Value>, directory: &Path) {
    // A path that starts with an uninterpolated variable cannot be resolved yet.
    if let Some(Value::String(text)) = value
        && !text.is_empty()
        && !text.starts_with('$')
    {
        *text = path(directory, text).display().to_string();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn relative_paths_are_resolved_against_the_file_directory() {
        let mut document = json!({
            "services": {"web": {
                "image": "./x", "env_file": ["./a.env", "/b.env"],
                "volumes": ["./data:/data:ro", "named:/named", "/srv:/srv", {"type": "bind", "source": "more", "target": "/m"}]
            }, "api": {"env_file": "c.env"}},
            "secrets": {"key": {"file": "./key"}, "outer": {"external": true}, "later": {"file": "${FOLDER}/key"}},
            "configs": {"site": {"file": "/etc/site"}}
        });
        make_absolute(&mut document, Path::new("/stacks"));
        let expected = json!({
            "services": {"web": {
                "image": "./x", "env_file": ["/stacks/a.env", "/b.env"],
                "volumes": [
                    "/stacks/data:/data:ro", "named:/named", "/srv:/srv",
                    {"type": "bind", "source": "/stacks/more", "target": "/m"}
                ]
            }, "api": {"env_file": "/stacks/c.env"}},
            "secrets": {"key": {"file": "/stacks/key"}, "outer": {"external": true}, "later": {"file": "${FOLDER}/key"}},
            "configs": {"site": {"file": "/etc/site"}}
        });
        assert_eq!(document, expected);
    }
}
