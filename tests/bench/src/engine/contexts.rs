//! Generates the files of build contexts. They are the same in every run.

use std::fs;
use std::path::Path;

/// Content is generated in blocks of this many bytes.
const BLOCK: usize = 32;
/// How many blocks back a repetition may reach. This is within gzip's window of 32 KiB.
const WINDOW: usize = 512;

/// Writes `count` files of `size` bytes, a hundred in each subdirectory. gzip shrinks a large one to about 40%, as it
/// does a typical program.
pub(super) fn write_files(directory: &Path, count: usize, size: usize) {
    // xorshift64.
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut random = move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    for number in 0..count {
        let mut content = Vec::with_capacity(size + BLOCK);
        while content.len() < size {
            let blocks = content.len() / BLOCK;
            if blocks == 0 || random().is_multiple_of(3) {
                content.extend((0..BLOCK / 8).flat_map(|_| random().to_le_bytes()));
            } else {
                let start = (blocks - 1 - random() as usize % blocks.min(WINDOW)) * BLOCK;
                content.extend_from_within(start..start + BLOCK);
            }
        }
        let parent = directory.join((number / 100).to_string());
        fs::create_dir_all(&parent)
            .and_then(|()| fs::write(parent.join(number.to_string()), &content[..size]))
            .expect("failed to write to the context");
    }
}
