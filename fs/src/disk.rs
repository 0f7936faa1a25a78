//! How much room files take.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Bytes of all files below a folder: each once, however many names it has, and none of another file system that is
/// mounted there. What vanishes meanwhile takes none.
pub fn bytes_below(folder: &Path) -> io::Result<u64> {
    let device = fs::symlink_metadata(folder)?.dev();
    let (mut bytes, mut seen, mut folders) = (0_u64, BTreeSet::new(), vec![folder.to_owned()]);
    while let Some(folder) = folders.pop() {
        let entries = match fs::read_dir(&folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let found = match entry.metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                found => found?,
            };
            if found.dev() != device {
                continue;
            }
            if found.is_dir() {
                folders.push(entry.path());
            } else if found.nlink() == 1 || seen.insert(found.ino()) {
                bytes += found.len();
            }
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_count_once_and_links_lead_nowhere() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("folder");
        fs::create_dir_all(folder.join("inner")).unwrap();
        fs::write(root.path().join("beside"), [0; 1000]).unwrap();
        fs::write(folder.join("file"), [0; 10]).unwrap();
        fs::write(folder.join("inner/file"), [0; 5]).unwrap();
        fs::hard_link(folder.join("file"), folder.join("inner/same")).unwrap();
        std::os::unix::fs::symlink("..", folder.join("up")).unwrap();
        assert_eq!(bytes_below(&folder).unwrap(), 15 + 2);
        assert!(bytes_below(&folder.join("none")).is_err());
    }
}
