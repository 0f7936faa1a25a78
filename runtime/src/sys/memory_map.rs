//! Changes the command line and the program file that /proc shows for this process, with `PR_SET_MM_MAP`. That fails
//! with EINVAL on a kernel without checkpoint/restore support.
#![expect(unsafe_code, reason = "raw system calls; each block says why it is sound")]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::MetadataExt;

use libc::{Elf64_Phdr, MAP_FAILED, MAP_PRIVATE, PROT_READ, PROT_WRITE, c_void};

use crate::sys::SingleThread;
use crate::sys::process::check;

/// Sets the command line, a sequence of NUL-terminated strings, and hides the environment.
pub(crate) fn set_command_line(line: &'static [u8]) -> io::Result<()> {
    set_memory_map(Some(line), None)
}

/// Opens this program's file through `mount`, a detached mount of it, and makes `/proc/self/exe` refer to that. The
/// kernel allows this only when nothing is mapped from the old path, so each segment is first replaced by an identical
/// one. After a failure the process can still run, but its relocated data may have become writable.
pub(crate) fn switch_program_file(single: &SingleThread, mount: impl AsFd) -> io::Result<()> {
    let file = File::open(shoal_fs::descriptor_path(mount))?;
    let mounted = file.metadata()?;
    let running = std::fs::metadata("/proc/self/exe")?;
    // SAFETY: getauxval has no preconditions.
    let auxiliary_value = |key| unsafe { libc::getauxval(key) };
    let headers_address = auxiliary_value(libc::AT_PHDR);
    let header_count = auxiliary_value(libc::AT_PHNUM);
    let page = auxiliary_value(libc::AT_PAGESZ);
    // The kernel gives no loader address if the dynamic loader was run as a command. The program headers are then not
    // those of /proc/self/exe.
    let has_loader = auxiliary_value(libc::AT_BASE) != 0;
    let is_same_file = (mounted.dev(), mounted.ino()) == (running.dev(), running.ino());
    if !has_loader || !is_same_file {
        return Err(io::ErrorKind::Unsupported.into());
    }
    // SAFETY: the kernel has mapped the program headers there. They are copied, because that mapping is replaced.
    let headers =
        unsafe { std::slice::from_raw_parts(headers_address as *const Elf64_Phdr, header_count as usize) }.to_vec();
    let of_type = |kind| headers.iter().filter(move |header| header.p_type == kind);
    let headers_segment = of_type(libc::PT_PHDR).next().ok_or(io::ErrorKind::Unsupported)?;
    // The address at which the program is loaded, to which each segment's `p_vaddr` is relative.
    let base = headers_address - headers_segment.p_vaddr;

    for segment in of_type(libc::PT_LOAD).filter(|segment| segment.p_filesz > 0) {
        // A mapping starts at a page boundary, which is this many bytes before the segment.
        let skipped = segment.p_vaddr % page;
        let start = (base + segment.p_vaddr - skipped) as *mut c_void;
        let length = (skipped + segment.p_filesz).next_multiple_of(page) as usize;
        // A writable segment has changed since it was loaded, so it is copied instead of being mapped from the file.
        if segment.p_flags & libc::PF_W != 0 {
            // SAFETY: the loader has mapped these pages, privately and readably.
            unsafe { make_anonymous(single, start, length) }?;
            continue;
        }
        let protection = if segment.p_flags & libc::PF_X == 0 {
            PROT_READ
        } else {
            PROT_READ | libc::PROT_EXEC
        };
        let flags = MAP_PRIVATE | libc::MAP_FIXED;
        let offset = (segment.p_offset - skipped).cast_signed();
        // SAFETY: a read-only segment is replaced in one step by the same bytes of the same file.
        mapped(unsafe { libc::mmap(start, length, protection, flags, file.as_raw_fd(), offset) })?;
    }

    // The copies are writable, so protect the relocated data again. Like the loader, round both ends down to a page.
    for relocated in of_type(libc::PT_GNU_RELRO) {
        let start = (base + relocated.p_vaddr) / page * page;
        let end = (base + relocated.p_vaddr + relocated.p_memsz) / page * page;
        // SAFETY: the loader had made exactly these pages read-only.
        check(unsafe { libc::mprotect(start as *mut c_void, (end - start) as usize, PROT_READ) })?;
    }
    set_memory_map(None, Some(&file))
}

/// Replaces pages by a writable anonymous copy.
///
/// # Safety
/// They must be mapped, private and readable.
unsafe fn make_anonymous(_single: &SingleThread, start: *mut c_void, length: usize) -> io::Result<()> {
    let flags = MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_POPULATE;
    // SAFETY: the new mapping has the same length. With one thread, nothing writes between the copy and the move.
    unsafe {
        let copy = mapped(libc::mmap(
            std::ptr::null_mut(),
            length,
            PROT_READ | PROT_WRITE,
            flags,
            -1,
            0,
        ))?;
        libc::memcpy(copy, start, length);
        mapped(libc::mremap(
            copy,
            length,
            length,
            libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED,
            start,
        ))
        .map(drop)
    }
}

/// Converts the return value of mmap(2) or mremap(2) to a result.
fn mapped(address: *mut c_void) -> io::Result<*mut c_void> {
    if address == MAP_FAILED {
        Err(io::Error::last_os_error())
    } else {
        Ok(address)
    }
}

/// Sets the command line, the program file, or both. The call replaces the whole `struct prctl_mm_map`, so the current
/// values of its other fields are read from `/proc/self/stat`, by the field numbers of proc_pid_stat(5).
fn set_memory_map(line: Option<&'static [u8]>, program: Option<&File>) -> io::Result<()> {
    #[repr(C)]
    struct MemoryMap {
        start_code: u64,
        end_code: u64,
        start_data: u64,
        end_data: u64,
        start_brk: u64,
        brk: u64,
        start_stack: u64,
        arg_start: u64,
        arg_end: u64,
        env_start: u64,
        env_end: u64,
        auxiliary: *const u64,
        auxiliary_size: u32,
        executable: u32,
    }
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    // The program name in parentheses may contain any character. The field after it is field 3.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3).and_then(|text| text.parse().ok()).unwrap_or(0);
    // SAFETY: brk(0) changes nothing and returns the current program break.
    let program_break = check(unsafe { libc::syscall(libc::SYS_brk, 0 as libc::c_ulong) })?;
    let mut map = MemoryMap {
        start_code: field(26),
        end_code: field(27),
        start_data: field(45),
        end_data: field(46),
        start_brk: field(47),
        brk: program_break.cast_unsigned(),
        start_stack: field(28),
        arg_start: field(48),
        arg_end: field(49),
        env_start: field(50),
        env_end: field(51),
        auxiliary: std::ptr::null(),
        auxiliary_size: 0,
        // `u32::MAX` keeps the current program file.
        executable: program.map_or(u32::MAX, |file| file.as_raw_fd().cast_unsigned()),
    };
    if let Some(line) = line {
        map.arg_start = line.as_ptr_range().start as u64;
        map.arg_end = line.as_ptr_range().end as u64;
        // An empty range hides the environment.
        map.env_start = map.arg_end;
        map.env_end = map.arg_end;
    }
    let size: libc::c_ulong = size_of_val(&map) as libc::c_ulong;
    // SAFETY: the struct outlives the call. All other addresses keep their current values, and the kernel only reads
    // `line`, which is static.
    check(unsafe {
        libc::prctl(
            libc::PR_SET_MM,
            libc::PR_SET_MM_MAP,
            &raw const map,
            size,
            0 as libc::c_ulong,
        )
    })
    .map(drop)
}
