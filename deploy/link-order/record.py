#!/usr/bin/env python3
"""Rewrites the linker scripts in this directory from the functions that run in a sandbox. See README.md."""

import collections
import contextlib
import ctypes
import itertools
import os
import re
import signal
import struct
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
# The phases of workload.sh, each with the bytes of unused code that a pattern may match to be one character shorter.
PHASES = {"idle": 14, "busy": 200}
FUNCTION_SECTION = re.compile(r"\] (\.text\.(?:unlikely\.)?(\S+))")
# The parts of a symbol in Rust's v0 mangling that differ between builds. A reference is an offset in the symbol, so it
# depends on the lengths of the hashes before it.
CRATE_HASH = re.compile(r"(?<=Cs)[0-9A-Za-z]{8,11}(?=_)")
BACK_REFERENCE = re.compile(r"(?<=B)[0-9A-Za-z]{1,2}(?=_)")
PTRACE_TRACEME, PTRACE_PEEKUSER, PTRACE_POKEUSER, PTRACE_CONT, PTRACE_SETOPTIONS = 0, 3, 6, 7, 0x4200
TRACE_DESCENDANTS, EVENT_EXEC, WAIT_ALL, RIP, AT_PHDR, ELF_HEADER = 0x1E, 4, 0x40000000, 128, 3, 64
ptrace = ctypes.CFUNCTYPE(*[ctypes.c_long] * 5)(("ptrace", ctypes.CDLL(None)))


def output(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True)


class Program:
    """A program's functions, and the addresses of those that ran."""

    def __init__(self, path: Path) -> None:
        self.path = path
        symbols = re.findall(r"^(\w+) (\w+) [tT] (\S+)$", output("nm", "--print-size", path), re.MULTILINE)
        self.functions = [(name, int(address, 16), int(size, 16)) for address, size, name in symbols]
        if not self.functions:
            sys.exit(f"{path} has no symbols; build it with 'cargo build --release'")
        self.original: dict[int, bytes] = {}
        self.ran: set[int] = set()

    def handle_trap(self, thread: int, event: int) -> None:
        """Sets a breakpoint on each function after an exec, and removes one that was hit."""
        base = dict(struct.iter_unpack("QQ", Path(f"/proc/{thread}/auxv").read_bytes()))[AT_PHDR] - ELF_HEADER
        with open(f"/proc/{thread}/mem", "r+b", buffering=0) as memory:
            if event == EVENT_EXEC:
                for address in {address for _, address, _ in self.functions} - self.ran:
                    self.original[address] = os.pread(memory.fileno(), 1, base + address)
                    os.pwrite(memory.fileno(), b"\xcc", base + address)
            elif event == 0:
                address = ptrace(PTRACE_PEEKUSER, thread, RIP, 0) - 1 - base
                os.pwrite(memory.fileno(), self.original[address], base + address)
                ptrace(PTRACE_POKEUSER, thread, RIP, base + address)
                self.ran.add(address)


def trace(phase: str, programs: list[Program]) -> None:
    """Runs a phase of the workload. The processes that it leaves behind stay traced."""
    shell = os.fork()
    if shell == 0:
        ptrace(PTRACE_TRACEME, 0, 0, 0)
        os.execlp("bash", "bash", HERE / "workload.sh", phase)
    os.waitpid(shell, 0)
    ptrace(PTRACE_SETOPTIONS, shell, 0, TRACE_DESCENDANTS)
    ptrace(PTRACE_CONT, shell, 0, 0)
    while True:
        thread, status = os.waitpid(-1, WAIT_ALL)
        if os.WIFSTOPPED(status):
            received = os.WSTOPSIG(status)
            for program in programs:
                # The thread may have been killed since it stopped.
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    if received == signal.SIGTRAP and program.path.samefile(f"/proc/{thread}/exe"):
                        program.handle_trap(thread, status >> 16)
            ptrace(PTRACE_CONT, thread, 0, 0 if received in (signal.SIGTRAP, signal.SIGSTOP) else received)
        elif thread == shell:
            if status != 0:
                sys.exit(f"the phase '{phase}' of workload.sh failed")
            return


def pattern(section: str) -> str:
    """Returns a section's name with wildcards, so that it matches in another build."""
    without_hashes = CRATE_HASH.sub("*", section)
    return BACK_REFERENCE.sub(lambda offset: "?" * len(offset[0]), without_hashes)


def cover(prefix: str, unused: dict[str, int], price: int) -> tuple[int, list[str]]:
    """Returns the lowest cost of prefixes that match every section whose `unused` size is 0, and those prefixes."""
    if all(unused.values()):
        return 0, []
    whole = (sum(unused.values()) + price * len(prefix), [prefix])
    if not any(unused.values()):
        return whole
    length = len(os.path.commonprefix(list(unused))) + 1
    branches = itertools.groupby(sorted(unused), lambda name: name[:length])
    parts = [cover(branch, {name: unused[name] for name in names}, price) for branch, names in branches]
    return min(whole, (sum(cost for cost, _ in parts), [found for _, prefixes in parts for found in prefixes]))


def write_script(program: Program, crates: dict[str, dict[str, str]], phases: dict[str, set[int]]) -> None:
    """Writes a linker script. `crates` has the pattern of each symbol's section in each crate."""
    sizes = {symbol: size for symbol, _, size in program.functions}
    # Assembly has no section for each function.
    lines = ["/* Generated by record.py. */ SECTIONS { .text.hot : {", "*(.text .text.__*)"]
    placed: dict[str, tuple[str, ...]] = collections.defaultdict(tuple)
    for phase, addresses in phases.items():
        lines.append(f"/* {phase} */")
        ran = {symbol for symbol, address, _ in program.functions if address in addresses}
        for crate, sections in sorted(crates.items()):
            left = {symbol: name for symbol, name in sections.items() if not name.startswith(placed[crate])}
            unused: dict[str, int] = collections.defaultdict(int)
            for symbol in left.keys() & sizes.keys():
                unused[left[symbol]] += sizes[symbol]
            unused |= {left[symbol]: 0 for symbol in left.keys() & ran}
            if prefixes := cover(".text.", unused, PHASES[phase])[1]:
                lines += [f"*{crate}-*.rlib:*(", *(prefix.rstrip("*") + "*" for prefix in prefixes), ")"]
                placed[crate] += tuple(prefixes)
    (HERE / f"{program.path.name}.ld").write_text("\n".join([*lines, "} } INSERT BEFORE .text;\n"]))


def main(directory: Path) -> None:
    programs = [Program(directory / name) for name in ("shoald", "shoal-runtime")]
    crates: dict[str, dict[str, str]] = collections.defaultdict(dict)
    libraries = list(directory.glob("build/*/*/out/*.rlib"))
    if not libraries:
        sys.exit(f"{directory}/build has no libraries; name the directory that Cargo built the programs in")
    libraries += Path(output("rustc", "--print", "target-libdir").strip()).glob("*.rlib")
    for library in libraries:
        for section, symbol in FUNCTION_SECTION.findall(output("readelf", "--sections", "--wide", library)):
            crates[library.name.split("-")[0]][symbol] = pattern(section)
    os.environ["PATH"] = f"{directory}:{os.environ['PATH']}"
    recorded: dict[Program, dict[str, set[int]]] = {program: {} for program in programs}
    try:
        for phase in PHASES:
            trace(phase, programs)
            for program in programs:
                recorded[program][phase] = program.ran.copy()
    finally:
        trace("down", [])
    for program in programs:
        write_script(program, crates, recorded[program])


if __name__ == "__main__":
    main(Path(sys.argv[1] if len(sys.argv) > 1 else "target/release").resolve())
