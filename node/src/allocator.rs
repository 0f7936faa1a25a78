//! The memory allocator, and the return of unused memory to the kernel.
//!
//! mimalloc releases freed pages only during later allocations, so an idle daemon would stay at the size of its last
//! burst of work.

#![expect(unsafe_code, reason = "calls mi_collect and madvise, which have no safe wrappers")]

use std::cell::Cell;
use std::ops::Range;
use std::time::Instant;
use std::{fs, io, ptr};

use nix::libc;

use crate::limits::MEMORY_RELEASE_INTERVAL;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

// SAFETY: this is the signature in mimalloc.h, and any thread may call the function at any time.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

thread_local! {
    static RELEASED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Releases this thread's empty pages and the process's free ones, at most once per interval. Runtimes call it when a
/// thread runs out of work.
pub(crate) fn release_unused_memory() {
    let is_due = RELEASED_AT
        .get()
        .is_none_or(|at| at.elapsed() >= MEMORY_RELEASE_INTERVAL);
    if is_due {
        mi_collect(true);
        RELEASED_AT.set(Some(Instant::now()));
    }
}

/// Turns off transparent huge pages for the heap. Where they are set to `always`, as on Debian and RHEL, each partly
/// used 2 MiB would be resident in full; .cargo/config.toml only stops mimalloc from asking for them.
///
/// This covers mimalloc's first arena, one mapping of 1 GiB. `PR_SET_THP_DISABLE` would cover more, but the keeper and
/// all containers would inherit it.
pub(crate) fn disable_huge_pages() -> io::Result<()> {
    let address = heap_address();
    let maps = fs::read_to_string("/proc/self/maps")?;
    let arena = maps.lines().filter_map(mapping).find(|range| range.contains(&address));
    let arena = arena.ok_or(io::ErrorKind::NotFound)?;
    // SAFETY: this advice changes neither the contents nor the protection of any page.
    let result = unsafe {
        libc::madvise(
            ptr::without_provenance_mut(arena.start),
            arena.len(),
            libc::MADV_NOHUGEPAGE,
        )
    };
    match nix::errno::Errno::result(result) {
        // EINVAL means that the kernel has no transparent huge pages.
        Ok(_) | Err(nix::errno::Errno::EINVAL) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns the address of a new allocation, which identifies the allocator's arena.
fn heap_address() -> usize {
    let allocation = std::hint::black_box(Box::new(0_u8));
    ptr::from_ref(&*allocation).addr()
}

/// Parses the address range at the start of a line of `/proc/self/maps`.
fn mapping(line: &str) -> Option<Range<usize>> {
    let (range, _) = line.split_once(' ')?;
    let (start, end) = range.split_once('-')?;
    let start = usize::from_str_radix(start, 16).ok()?;
    let end = usize::from_str_radix(end, 16).ok()?;
    Some(start..end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_pages_are_disabled_for_the_heap_but_not_for_child_processes() {
        // The allocator has started before this test, so only the parent process still has the inherited setting.
        let setting = |pid: u32| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
            let line = status.lines().find(|line| line.starts_with("THP_enabled:"));
            line.unwrap().to_owned()
        };
        disable_huge_pages().unwrap();
        assert_eq!(
            setting(std::process::id()),
            setting(std::os::unix::process::parent_id())
        );

        let address = heap_address();
        let smaps = fs::read_to_string("/proc/self/smaps").unwrap();
        let mut heap = smaps
            .lines()
            .skip_while(|line| mapping(line).is_none_or(|range| !range.contains(&address)));
        assert!(
            mapping(heap.next().unwrap()).unwrap().len() >= 64 << 20,
            "the heap is no longer one large mapping"
        );
        let flags = heap.find(|line| line.starts_with("VmFlags:")).unwrap();
        let has_huge_pages = fs::exists("/sys/kernel/mm/transparent_hugepage").unwrap();
        assert_eq!(flags.split(' ').any(|flag| flag == "nh"), has_huge_pages, "{flags}");
    }
}
