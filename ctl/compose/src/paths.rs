//! Makes the paths in a stack file absolute, so that the file means the same wherever it is stored.

use std::path::{Path, PathBuf};

use serde_json::Value;

/// What the paths in a file are relative to.
#[derive(Clone, Copy, Debug)]
pub struct Base<'a> {
    pub directory: &'a Path,
    /// The user's home directory, which `~` stands for.
    pub home: Option<&'a Path>,
}

impl Base<'_> {
    /// Makes a path absolute. It keeps `..`, so a relative path still begins with the directory.
    #[must_use]
    pub fn resolve(self, text: &str) -> PathBuf {
        let below_home = text
            .strip_prefix('~')
            .filter(|rest| rest.is_empty() || rest.starts_with('/'));
        match (below_home, self.home) {
            (Some(rest), Some(home)) => home.join(rest.trim_start_matches('/')),
            _ => self.directory.join(text.strip_prefix("./").unwrap_or(text)),
        }
    }
}

/// Recognizes `SCHEME://` and Git's `USER@HOST:PATH`.
#[must_use]
pub fn is_url(location: &str) -> bool {
    let Some((start, rest)) = location.split_once(':') else {
        return false;
    };
    !start.contains('/') && (rest.starts_with("//") || start.contains('@'))
}

/// Resolves the paths of secrets, configs, environment and label files, builds and bind mounts against `base`.
pub fn make_absolute(document: &mut Value, base: Base<'_>) {
    make_devices_absolute(document, base);
    for section in ["secrets", "configs"] {
        for_each_value(document.get_mut(section), |declaration| {
            resolve_in_place(declaration.get_mut("file"), base)
        });
    }
    for_each_value(document.get_mut("services"), |service| {
        make_service_absolute(service, base)
    });
}

fn make_service_absolute(service: &mut Value, base: Base<'_>) {
    match service.get_mut("build") {
        Some(Value::Object(build)) => rewrite_context(build.entry("context").or_insert(".".into()), base),
        Some(context) => rewrite_context(context, base),
        None => {}
    }
    for key in ["env_file", "label_file"] {
        match service.get_mut(key) {
            Some(Value::Array(files)) => {
                for file in files {
                    let path = if file.is_object() {
                        file.get_mut("path")
                    } else {
                        Some(file)
                    };
                    resolve_in_place(path, base);
                }
            }
            file => resolve_in_place(file, base),
        }
    }
    for_each_value(service.get_mut("volumes"), |mount| rewrite_bind_source(mount, base));
}

fn rewrite_bind_source(mount: &mut Value, base: Base<'_>) {
    match mount {
        Value::String(text) if text.starts_with(['.', '~']) => {
            if let Some((source, rest)) = text.split_once(':') {
                *text = format!("{}:{rest}", base.resolve(source).display());
            }
        }
        Value::Object(fields) if fields.get("type").is_some_and(|kind| kind == "bind") => {
            resolve_in_place(fields.get_mut("source"), base);
        }
        _ => {}
    }
}

/// Resolves the `device` of the local volumes that bind a directory.
pub(super) fn make_devices_absolute(document: &mut Value, base: Base<'_>) {
    for_each_value(document.get_mut("volumes"), |volume| {
        if volume["driver"].as_str().unwrap_or("local") == "local" && volume["driver_opts"]["o"] == "bind" {
            resolve_in_place(volume["driver_opts"].get_mut("device"), base);
        }
    });
}

/// Calls `change` on each value of a map or list.
fn for_each_value(value: Option<&mut Value>, change: impl FnMut(&mut Value)) {
    match value {
        Some(Value::Object(members)) => members.values_mut().for_each(change),
        Some(Value::Array(elements)) => elements.iter_mut().for_each(change),
        _ => {}
    }
}

fn rewrite_context(context: &mut Value, base: Base<'_>) {
    if !context.as_str().is_some_and(is_url) {
        resolve_in_place(Some(context), base);
    }
}

/// Makes the value absolute, if it is a path.
fn resolve_in_place(value: Option<&mut Value>, base: Base<'_>) {
    // A path that starts with an uninterpolated variable cannot be resolved yet.
    if let Some(Value::String(text)) = value
        && !text.is_empty()
        && !text.starts_with('$')
    {
        *text = base.resolve(text).display().to_string();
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
        make_absolute(
            &mut document,
            Base {
                directory: Path::new("/stacks"),
                home: None,
            },
        );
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
