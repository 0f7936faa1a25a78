//! Lists the dashboard's files in `ui/src` for `src/ui/assets.rs`, which compiles them into the binary. Also records the
//! commit.

#[path = "../deploy/commit.rs"]
mod commit;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    commit::main();
    println!("cargo::rerun-if-changed=ui/src");
    let mut entries = Vec::new();
    add_directory(Path::new("ui/src"), &mut entries)?;
    entries.sort();
    fs::write(PathBuf::from(env::var("OUT_DIR")?).join("assets.rs"), format!("&[{}]", entries.join(",\n")))?;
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
        let name = path.strip_prefix("ui/src")?;
        let bytes = format!("include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/\", {path:?}))");
        entries.push(format!("({name:?}, {content_type:?}, {bytes})"));
    }
    Ok(())
}
