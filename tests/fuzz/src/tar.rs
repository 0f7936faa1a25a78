//! The tar reader and writer. The input is an archive; each block with the `ustar` magic gets a valid checksum. Nothing
//! is extracted.

use std::io::Read as _;

use shoal_image::archive::{Entry, EntryKind, TarError, TarReader, TarWriter, clean_path};

const BLOCK: usize = 512;

/// Checks that cleaned paths stay inside the archive, and that entries are the same after they are written again.
pub fn run(input: &[u8]) -> bool {
    let Ok(mut entries) = read(&with_checksums(input)) else {
        return false;
    };
    for path in entries.iter().filter_map(|(entry, _)| clean_path(&entry.path).ok()) {
        let escapes = path.starts_with(b"/") || path.split(|byte| *byte == b'/').any(|name| name == b"..");
        assert!(!escapes, "{} is outside the archive", path.escape_ascii());
    }
    // No file can have such a name, so the writer never gets one.
    entries.retain(|(entry, _)| !entry.path.contains(&0) && !entry.link.contains(&0));
    let mut writer = TarWriter::new(Vec::new());
    for (entry, data) in &mut entries {
        // The writer keeps only whole seconds since 1970 and Linux's device numbers, and ends a directory with a slash.
        entry.mtime = (entry.mtime.0.max(0), 0);
        entry.device = (entry.device.0 & 0xfff, entry.device.1 & 0xf_ffff);
        if entry.kind == EntryKind::Directory && !entry.path.ends_with(b"/") {
            entry.path.push(b'/');
        }
        writer.append(entry, data.as_slice()).expect("failed to write an entry");
    }
    let written = writer.finish().expect("failed to end the archive");
    assert_eq!(read(&written).expect("failed to read the written archive"), entries);
    !entries.is_empty()
}

fn read(archive: &[u8]) -> Result<Vec<(Entry, Vec<u8>)>, TarError> {
    let (mut reader, mut entries) = (TarReader::new(archive), Vec::new());
    while let Some(entry) = reader.next_entry()? {
        let (start, mut data) = (reader.position() as usize, Vec::new());
        reader.read_to_end(&mut data)?;
        assert_eq!(
            data,
            archive[start..][..entry.size as usize],
            "the data is not at the reported position"
        );
        entries.push((entry, data));
    }
    Ok(entries)
}

fn with_checksums(input: &[u8]) -> Vec<u8> {
    let mut archive = input.to_vec();
    let (blocks, _) = archive.as_chunks_mut::<BLOCK>();
    for block in blocks.iter_mut().filter(|block| block[257..].starts_with(b"ustar")) {
        block[148..156].fill(b' ');
        let sum: u32 = block.iter().copied().map(u32::from).sum();
        block[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    }
    archive
}
