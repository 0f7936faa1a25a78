//! A keeper that is paused through ptrace in `epoll_pwait`, between two iterations of its event loop.
//!
//! Between method calls its registers say that `epoll_pwait` returned no events, so it continues normally when this
//! value is dropped.

use std::fs::{self, File};
use std::io;
use std::os::fd::RawFd;
use std::os::unix::fs::FileExt;

use crate::sys::{Registers, Tracee};

#[derive(Debug)]
pub(super) struct PausedKeeper {
    pid: u32,
    tracee: Tracee,
    memory: File,
    /// The registers on entry to `epoll_pwait`.
    idle: Registers,
}

impl PausedKeeper {
    /// Attaches to the keeper and lets it finish its current work.
    pub(super) fn attach(pid: u32) -> io::Result<Self> {
        let tracee = Tracee::attach(pid)?;
        let memory = File::options()
            .read(true)
            .write(true)
            .open(format!("/proc/{pid}/mem"))?;
        let mut keeper = Self {
            pid,
            idle: tracee.registers()?,
            tracee,
            memory,
        };
        keeper.run_until_idle(|_, _| None)?;
        Ok(keeper)
    }

    /// Returns the keeper's epoll descriptor.
    pub(super) fn epoll(&self) -> RawFd {
        self.idle.argument(0) as RawFd
    }

    /// Returns the part of the stack that is in use.
    pub(super) fn stack(&self) -> io::Result<Vec<u8>> {
        let maps = fs::read_to_string(format!("/proc/{}/maps", self.pid))?;
        // The line begins with `START-END `, in hexadecimal.
        let stack_line = maps.lines().find(|line| line.ends_with("[stack]"));
        let end_digits = stack_line.and_then(|line| line.split(['-', ' ']).nth(1));
        let end = end_digits
            .and_then(|digits| u64::from_str_radix(digits, 16).ok())
            .ok_or(io::ErrorKind::NotFound)?;
        read(
            &self.memory,
            self.idle.stack_pointer(),
            end.saturating_sub(self.idle.stack_pointer()),
        )
    }

    /// Makes the keeper process `bytes` as if it had read them from a descriptor, which it watches under `token`.
    ///
    /// `intercept` sees the data of every write(2) that results. If it returns `true`, the write is skipped.
    pub(super) fn feed(
        &mut self,
        (descriptor, token): (RawFd, u64),
        bytes: &[u8],
        mut intercept: impl FnMut(&[u8]) -> bool,
    ) -> io::Result<()> {
        // Make `epoll_pwait` return one event, which says that the descriptor is readable. `struct epoll_event` is
        // packed on x86_64 and padded on aarch64; the token is its last field on both.
        let mut event = libc::EPOLLIN.to_ne_bytes().to_vec();
        event.resize(size_of::<libc::epoll_event>() - size_of::<u64>(), 0);
        event.extend(token.to_ne_bytes());
        self.memory.write_all_at(&event, self.idle.argument(1))?;
        self.tracee.set_registers(self.idle.with_result(1))?;
        // The first read(2) of the descriptor returns `bytes`, and later ones find it empty.
        let mut unread = Some(bytes);
        self.run_until_idle(|memory, call| match call.number() {
            libc::SYS_read if call.argument(0) as RawFd == descriptor => {
                Some(emulate_read(memory, call, unread.take()))
            }
            libc::SYS_write => {
                let data = read(memory, call.argument(1), call.argument(2)).ok()?;
                // A skipped write appears to have written everything.
                if intercept(&data) {
                    Some(data.len() as i64)
                } else {
                    None
                }
            }
            _ => None,
        })
    }

    /// Clears the close-on-exec flag of one of the keeper's descriptors.
    pub(super) fn keep_on_exec(&mut self, descriptor: RawFd) -> io::Result<()> {
        self.call(libc::SYS_fcntl, &[descriptor as u64, libc::F_SETFD as u64, 0])
            .map(drop)
    }

    /// Makes the keeper execute a program with an empty environment. After success, only dropping is allowed.
    pub(super) fn execute(&mut self, path: &str, arguments: &[String]) -> io::Result<()> {
        // Memory layout: the argument pointers, a null pointer, the arguments, the path.
        let table_bytes = (arguments.len() + 1) * size_of::<u64>();
        let argument_bytes: usize = arguments.iter().map(|argument| argument.len() + 1).sum();
        let length = table_bytes + argument_bytes + path.len() + 1;
        let protection = (libc::PROT_READ | libc::PROT_WRITE) as u64;
        let flags = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS) as u64;
        let no_descriptor = u64::MAX;
        let table = self.call(libc::SYS_mmap, &[0, length as u64, protection, flags, no_descriptor, 0])?;
        // New memory is zeroed, which terminates the table and each string.
        let mut next = table + table_bytes as u64;
        for (slot, argument) in (table..).step_by(size_of::<u64>()).zip(arguments) {
            self.memory.write_all_at(&next.to_ne_bytes(), slot)?;
            self.memory.write_all_at(argument.as_bytes(), next)?;
            next += argument.len() as u64 + 1;
        }
        self.memory.write_all_at(path.as_bytes(), next)?;
        let path_address = next;
        // The null pointer that ends the arguments also serves as the empty environment.
        let environment = table + (table_bytes - size_of::<u64>()) as u64;
        self.call(libc::SYS_execve, &[path_address, table, environment])
            .map(drop)
    }

    /// Runs one system call in the keeper.
    fn call(&mut self, number: i64, arguments: &[u64]) -> io::Result<u64> {
        self.tracee.set_registers(self.idle.with_call(number, arguments))?;
        // Step to the entry of the call, and then to its exit.
        self.tracee.step()?;
        self.tracee.step()?;
        let result = self.tracee.registers()?.result();
        let runs_new_program = number == libc::SYS_execve && result == 0;
        if !runs_new_program {
            self.tracee.set_registers(self.idle.with_result(0))?;
        }
        // The kernel returns an error as a negated errno.
        u64::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result as i32))
    }

    /// Runs the keeper until its next `epoll_pwait`. `emulate` may return the result of a read(2) or a write(2), which
    /// then has no effect.
    fn run_until_idle(&mut self, mut emulate: impl FnMut(&File, &Registers) -> Option<i64>) -> io::Result<()> {
        loop {
            self.tracee.step()?;
            let call = self.tracee.registers()?;
            let is_idle = matches!(call.number(), libc::SYS_epoll_pwait | libc::SYS_epoll_pwait2);
            let emulated = if is_idle { Some(0) } else { emulate(&self.memory, &call) };
            let Some(result) = emulated else {
                self.tracee.step()?;
                continue;
            };
            // Neutralize the call, and then substitute its result. The third argument of read(2), write(2) and
            // `epoll_pwait` is a count, and with zero they return at once and change nothing.
            self.tracee.set_registers(call.with_argument(2, 0))?;
            self.tracee.step()?;
            self.tracee.set_registers(call.with_result(result))?;
            if is_idle {
                self.idle = call;
                return Ok(());
            }
        }
    }
}

/// Copies `bytes` into the buffer of the keeper's read(2), and returns the result that the call should have. That is
/// EAGAIN if there are no bytes, or if they cannot be copied.
fn emulate_read(memory: &File, call: &Registers, bytes: Option<&[u8]>) -> i64 {
    let would_block = -i64::from(libc::EAGAIN);
    let Some(bytes) = bytes else { return would_block };
    let buffer_address = call.argument(1);
    match memory.write_all_at(bytes, buffer_address) {
        Ok(()) => bytes.len() as i64,
        Err(_) => would_block,
    }
}

fn read(memory: &File, address: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length as usize];
    memory.read_exact_at(&mut bytes, address)?;
    Ok(bytes)
}
