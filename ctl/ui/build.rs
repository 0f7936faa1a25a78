//! Lists the dashboard's files in `page` for `src/assets.rs`, which compiles them into the program.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=page");
    let mut entries = Vec::new();
    add_directory(Path::new("page"), &mut entries)?;
    entries.sort();
    fs::write(
        PathBuf::from(env::var("OUT_DIR")?).join("assets.rs"),
        format!("&[{}]", entries.join(",\n")),
    )?;
    Ok(())
}

/// Adds a `(path, content type, bytes)` expression for each file of a known type.
fn add_directory(directory: &Path, entries: &mut Vec<String>) -> Result<(), Box<dyn Error>> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            add_directory(&path, entries)?;
            continue;
        }
        let content_type = match path.extension().and_then(|extension| extension.to_str()) {
            Some("html") => "text/html; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => continue,
        };
        let name = path.strip_prefix("page")?;
        let bytes = format!("include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/\", {path:?}))");
        entries.push(format!("({name:?}, {content_type:?}, {bytes})"));
    }
    Ok(())
}
