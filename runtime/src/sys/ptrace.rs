//! ptrace(2): stepping a single-threaded process from one system call stop to the next, and editing its registers.
#![expect(unsafe_code, reason = "raw system calls; each block says why it is sound")]

use std::io;

/// A traced process, stopped between method calls. Dropping it detaches and lets the process continue.
///
/// All calls must come from the thread that attached.
#[derive(Debug)]
pub(crate) struct Tracee {
    pid: libc::pid_t,
    /// The signal that caused the current stop, delivered when the process continues; 0 for none.
    signal: usize,
}

impl Tracee {
    /// Attaches to a process and stops it outside any system call.
    pub(crate) fn attach(pid: u32) -> io::Result<Self> {
        let mut tracee = Self {
            pid: pid.cast_signed(),
            signal: 0,
        };
        tracee.request(libc::PTRACE_SEIZE.into(), 0, libc::PTRACE_O_TRACESYSGOOD as usize)?;
        tracee.request(libc::PTRACE_INTERRUPT.into(), 0, 0)?;
        tracee.wait()?;
        Ok(tracee)
    }

    /// Continues to the next system call stop. Stops alternate between entry and exit, starting with an entry.
    pub(crate) fn step(&mut self) -> io::Result<()> {
        loop {
            self.request(libc::PTRACE_SYSCALL.into(), 0, self.signal)?;
            if self.wait()? {
                return Ok(());
            }
        }
    }

    pub(crate) fn registers(&self) -> io::Result<Registers> {
        let mut registers = Registers([0; LAYOUT.count]);
        self.transfer(libc::PTRACE_GETREGSET.into(), &mut registers)?;
        Ok(registers)
    }

    pub(crate) fn set_registers(&self, mut registers: Registers) -> io::Result<()> {
        self.transfer(libc::PTRACE_SETREGSET.into(), &mut registers)
    }

    /// Reads or writes the general-purpose registers, depending on `request`.
    fn transfer(&self, request: i64, registers: &mut Registers) -> io::Result<()> {
        let mut vector = libc::iovec {
            iov_base: registers.0.as_mut_ptr().cast(),
            iov_len: size_of_val(&registers.0),
        };
        self.request(
            request,
            libc::NT_PRSTATUS as usize,
            (&raw mut vector).expose_provenance(),
        )
    }

    /// Waits for the next stop and returns whether it is a system call stop.
    fn wait(&mut self) -> io::Result<bool> {
        let mut status = 0;
        // SAFETY: the status outlives the call.
        if unsafe { libc::waitpid(self.pid, &raw mut status, libc::__WALL) } < 0 {
            return Err(io::Error::last_os_error());
        }
        if !libc::WIFSTOPPED(status) {
            return Err(io::Error::other("the process exited"));
        }
        // PTRACE_O_TRACESYSGOOD marks a system call stop with 0x80, and a ptrace event is in the upper half of the
        // status. Any other stop is for a real signal, which must be delivered when the process continues.
        let is_system_call = libc::WSTOPSIG(status) == libc::SIGTRAP | 0x80;
        let is_event = status >> 16 != 0;
        self.signal = if is_system_call || is_event {
            0
        } else {
            libc::WSTOPSIG(status) as usize
        };
        Ok(is_system_call)
    }

    fn request(&self, request: i64, address: usize, data: usize) -> io::Result<()> {
        // SAFETY: only the register requests access this process's memory, and `transfer` gives them a valid buffer.
        if unsafe { libc::syscall(libc::SYS_ptrace, request, i64::from(self.pid), address, data) } < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(())
    }
}

impl Drop for Tracee {
    fn drop(&mut self) {
        // Fails only if the process exited or was never attached.
        let _detached = self.request(libc::PTRACE_DETACH.into(), 0, self.signal);
    }
}

/// The general-purpose registers at a system call stop.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Registers([u64; LAYOUT.count]);

impl Registers {
    /// Returns the system call number. Valid at an entry stop.
    pub(crate) fn number(&self) -> i64 {
        self.0[LAYOUT.entered_number].cast_signed()
    }

    /// Returns an argument, counting from 0. Valid at an entry stop.
    pub(crate) fn argument(&self, index: usize) -> u64 {
        self.0[LAYOUT.arguments[index]]
    }

    /// Returns the call's return value or negated errno. Valid at an exit stop.
    pub(crate) fn result(&self) -> i64 {
        self.0[LAYOUT.result].cast_signed()
    }

    pub(crate) fn stack_pointer(&self) -> u64 {
        self.0[LAYOUT.stack_pointer]
    }

    pub(crate) fn with_argument(mut self, index: usize, value: u64) -> Self {
        self.0[LAYOUT.arguments[index]] = value;
        self
    }

    pub(crate) fn with_result(mut self, result: i64) -> Self {
        self.0[LAYOUT.result] = result.cast_unsigned();
        self
    }

    /// Returns registers that make the process repeat its system call instruction with a different number and
    /// arguments.
    pub(crate) fn with_call(mut self, number: i64, arguments: &[u64]) -> Self {
        self.0[LAYOUT.program_counter] -= LAYOUT.instruction_bytes;
        self.0[LAYOUT.number] = number.cast_unsigned();
        for (register, argument) in LAYOUT.arguments.into_iter().zip(arguments) {
            self.0[register] = *argument;
        }
        self
    }
}

/// Indexes into the kernel's `user_regs_struct`; see syscall(2) for the calling conventions.
struct Layout {
    count: usize,
    number: usize,
    /// Where the number is found once the kernel has been entered.
    entered_number: usize,
    arguments: [usize; 6],
    result: usize,
    program_counter: usize,
    stack_pointer: usize,
    instruction_bytes: u64,
}

const LAYOUT: Layout = if cfg!(target_arch = "x86_64") { X86_64 } else { AARCH64 };

const X86_64: Layout = Layout {
    count: 27,
    number: 10,                       // rax
    entered_number: 15,               // orig_rax
    arguments: [14, 13, 12, 7, 9, 8], // rdi, rsi, rdx, r10, r8, r9
    result: 10,
    program_counter: 16,
    stack_pointer: 19,
    instruction_bytes: 2,
};

const AARCH64: Layout = Layout {
    count: 34,
    number: 8,
    entered_number: 8,
    arguments: [0, 1, 2, 3, 4, 5],
    result: 0,
    program_counter: 32,
    stack_pointer: 31,
    instruction_bytes: 4,
};

const _: () = assert!(size_of::<Registers>() == size_of::<libc::user_regs_struct>());
