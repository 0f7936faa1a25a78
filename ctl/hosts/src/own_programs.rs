//! Makes a release's tarball from the programs beside this client, as `cargo install` leaves them.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;

const PROGRAMS: [&str; 3] = ["shoal", "shoald", "shoal-runtime"];

/// The other files that the tarball's installer needs.
const FILES: [(&str, &str); 5] = [
    ("install.sh", include_str!("../../../deploy/package/install.sh")),
    ("daemon.json", include_str!("../../../deploy/package/daemon.json")),
    (
        "lib/systemd/system/shoald.service",
        include_str!("../../../deploy/package/systemd/shoald.service"),
    ),
    (
        "lib/systemd/system/shoald.socket",
        include_str!("../../../deploy/package/systemd/shoald.socket"),
    ),
    (
        "lib/systemd/system/shoal-containers.service",
        include_str!("../../../deploy/package/systemd/shoal-containers.service"),
    ),
];

/// Returns the directory of this client, if it has all three programs and they are for Linux.
pub(crate) fn directory() -> Option<PathBuf> {
    let directory = fs::canonicalize(std::env::current_exe().ok()?)
        .ok()?
        .parent()?
        .to_owned();
    let is_complete = PROGRAMS.iter().all(|name| directory.join(name).is_file());
    (cfg!(target_os = "linux") && is_complete).then_some(directory)
}

/// Writes the tarball of the `programs` into the directory `output`, and returns its path.
pub(crate) fn pack(programs: &Path, output: &Path) -> io::Result<PathBuf> {
    let architecture = if cfg!(target_arch = "aarch64") {
        "arm64"
    } else {
        "amd64"
    };
    let name = format!("shoal_{}_{architecture}", env!("CARGO_PKG_VERSION"));
    let path = output.join(format!("{name}.tar.gz"));
    let mut archive = tar::Builder::new(GzEncoder::new(File::create(&path)?, Compression::fast()));
    // The same programs must give the same file, so that an interrupted upgrade can be resumed.
    archive.mode(tar::HeaderMode::Deterministic);
    for program in PROGRAMS {
        archive.append_path_with_name(programs.join(program), format!("{name}/bin/{program}"))?;
    }
    // The installer expects this directory, in which a release has its man pages.
    archive.append_dir(format!("{name}/share"), output)?;
    for (file, text) in FILES {
        let is_unit = file.starts_with("lib/");
        let text = if is_unit {
            text.replace("/usr/bin/shoal", "/usr/local/bin/shoal")
        } else {
            text.to_owned()
        };
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        archive.append_data(&mut header, format!("{name}/{file}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()?;
    Ok(path)
}
