//! One container's streams: reads its output, logs it and forwards it to attached clients.
//!
//! Containers take turns, one read each. The CPU time that a container's output costs the keeper is also held to the
//! container's own CPU limit: beyond it the keeper stops reading, the pipe fills, and the container waits. The same
//! happens while an attached client's queue is full.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use crate::clock::{boot_time, thread_cpu_time};
use crate::keeper::attach::{AttachedPipe, Attachments};
use crate::keeper::base::Base;
use crate::keeper::handover::ContainerHandover;
use crate::keeper::held::HeldDescriptors;
use crate::keeper::log::Log;
use crate::keeper::poll::{Interest, Poller, Serial, Source, Stream, WatchedFd, would_block};
use crate::keeper::record::Record;
use crate::keeper::timers::TimerKind;
use crate::limits::{ATTACHED_MAX, OUTPUT_BURST, OUTPUT_READ_BYTES};
use crate::spec::ContainerId;
use crate::state::Timestamp;
use crate::sys;

/// A container's stdio streams, log, attached clients and held descriptors. All are closed when it exits.
///
/// Methods take the container's ID only for their error messages.
#[derive(Debug)]
pub(super) struct Streams {
    serial: Serial,
    /// The container's stdout, or the master of its terminal.
    stdout: Option<WatchedFd>,
    stderr: Option<WatchedFd>,
    /// The writing end of the container's stdin.
    stdin: Option<OwnedFd>,
    log: Option<Log>,
    /// The last write to the log failed. Only the first of a series of failures is reported.
    log_failing: bool,
    /// When the container's CPU limit will have covered the work done on its output so far, as time since boot.
    charged_until: Duration,
    /// The output has exceeded the CPU limit, and a timer will resume it.
    throttled: bool,
    attached: Vec<AttachedPipe>,
    held: HeldDescriptors,
}

impl Streams {
    pub(super) fn new(serial: Serial) -> Self {
        Self {
            serial,
            stdout: None,
            stderr: None,
            stdin: None,
            log: None,
            log_failing: false,
            charged_until: Duration::ZERO,
            throttled: false,
            attached: Vec::new(),
            held: HeldDescriptors::default(),
        }
    }

    /// Returns the container's stdout, or the master of its terminal.
    pub(super) fn stdout(&self) -> Option<&OwnedFd> {
        self.stdout.as_ref().map(|stdout| &stdout.descriptor)
    }

    pub(super) fn stdin(&self) -> Option<&OwnedFd> {
        self.stdin.as_ref()
    }

    /// Replaces the keeper's end of the container's stdin. `None` closes it.
    pub(super) fn set_stdin(&mut self, stdin: Option<OwnedFd>) {
        self.stdin = stdin;
    }

    pub(super) fn set_log(&mut self, log: Option<Log>) {
        self.log = log;
    }

    pub(super) fn held(&mut self) -> &mut HeldDescriptors {
        &mut self.held
    }

    fn output(&mut self, stream: Stream) -> &mut Option<WatchedFd> {
        match stream {
            Stream::Stdout => &mut self.stdout,
            Stream::Stderr => &mut self.stderr,
        }
    }

    /// Starts polling one of the container's outputs.
    pub(super) fn watch_output(&mut self, poller: &mut Poller, stream: Stream, descriptor: OwnedFd) -> io::Result<()> {
        let token = poller.watch(&descriptor, Source::Output(self.serial, stream))?;
        *self.output(stream) = Some(WatchedFd { descriptor, token });
        Ok(())
    }

    /// Handles an output becoming readable: reads once, and pauses the outputs if the container must now wait.
    pub(super) fn output_ready(&mut self, base: &mut Base, record: &Record, stream: Stream, buffer: &mut [u8]) {
        if self.is_output_paused() {
            return;
        }
        if let Some(milli_cpus) = record.milli_cpus {
            let cpu_time_before = thread_cpu_time();
            self.read_output(&mut base.poller, &record.id, stream, buffer, 1);
            let cost = thread_cpu_time().saturating_sub(cpu_time_before);
            let pause = charge(&mut self.charged_until, boot_time(), cost, milli_cpus);
            if !pause.is_zero() {
                self.throttled = true;
                base.timers.add(pause, TimerKind::ResumeOutput(self.serial));
            }
        } else {
            self.read_output(&mut base.poller, &record.id, stream, buffer, 1);
        }
        if self.is_output_paused() {
            self.update_polling(&base.poller, &record.id);
        }
    }

    /// Ends the pause that the CPU limit imposed.
    pub(super) fn end_throttling(&mut self, poller: &Poller, id: &ContainerId) {
        self.throttled = false;
        self.update_polling(poller, id);
    }

    /// Returns whether the output must stay unread for now, which makes the container wait.
    fn is_output_paused(&self) -> bool {
        self.throttled || self.attached.iter().any(AttachedPipe::is_full)
    }

    /// Suspends the polling of the outputs if they are paused, and otherwise resumes it.
    fn update_polling(&self, poller: &Poller, id: &ContainerId) {
        let is_paused = self.is_output_paused();
        for output in [&self.stdout, &self.stderr].into_iter().flatten() {
            let outcome = if is_paused {
                poller.suspend(&output.descriptor, output.token)
            } else {
                poller.set_interest(&output.descriptor, output.token, Interest::Read)
            };
            if let Err(error) = outcome {
                eprintln!("failed to pause or resume the output of {id}: {error}");
            }
        }
    }

    /// Reads an output until it is empty or closed, but at most `reads_max` times.
    fn read_output(
        &mut self,
        poller: &mut Poller,
        id: &ContainerId,
        stream: Stream,
        buffer: &mut [u8],
        reads_max: usize,
    ) {
        for _ in 0..reads_max {
            let Some(output) = self.output(stream) else { return };
            match rustix::io::read(&output.descriptor, &mut *buffer).map_err(io::Error::from) {
                Ok(0) => return self.close_output(poller, stream),
                Ok(count) => {
                    self.write_log(id, stream, &buffer[..count]);
                    self.forward_to_attached(poller, stream, &buffer[..count]);
                }
                Err(error) if would_block(&error) => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // A terminal master returns EIO once all peers are closed.
                Err(_) => return self.close_output(poller, stream),
            }
        }
    }

    fn write_log(&mut self, id: &ContainerId, stream: Stream, bytes: &[u8]) {
        let Some(log) = &mut self.log else { return };
        let outcome = log.append(stream, bytes, Timestamp::now());
        if let Err(error) = &outcome
            && !self.log_failing
        {
            eprintln!("failed to write the log of {id}: {error}");
        }
        self.log_failing = outcome.is_err();
    }

    fn close_output(&mut self, poller: &mut Poller, stream: Stream) {
        if let Some(output) = self.output(stream).take() {
            output.close(poller);
        }
    }

    /// Reads the last output of an exited container, and closes everything. The pipes of attached clients pass to
    /// `attachments`.
    pub(super) fn close(
        &mut self,
        poller: &mut Poller,
        attachments: &mut Attachments,
        id: &ContainerId,
        buffer: &mut [u8],
    ) {
        // The reads are bounded, because more than a pipe's capacity can only come from a leftover process.
        self.read_output(poller, id, Stream::Stdout, buffer, DRAIN_READS_MAX);
        self.read_output(poller, id, Stream::Stderr, buffer, DRAIN_READS_MAX);
        self.close_output(poller, Stream::Stdout);
        self.close_output(poller, Stream::Stderr);
        self.stdin = None;
        self.held.close_all();
        if let Some(mut log) = self.log.take()
            && let Err(error) = log.finish(Timestamp::now())
        {
            eprintln!("failed to write the log of {id}: {error}");
        }
        for pipe in std::mem::take(&mut self.attached) {
            attachments.drain(poller, pipe);
        }
    }

    /// Returns whether another client may attach. Each has up to two pipes.
    pub(super) fn has_room_to_attach(&self) -> bool {
        self.attached.len() < 2 * ATTACHED_MAX
    }

    /// Creates a pipe that receives one output from now on, and returns its reading end.
    pub(super) fn attach(
        &mut self,
        poller: &mut Poller,
        attachments: &mut Attachments,
        stream: Stream,
    ) -> io::Result<OwnedFd> {
        let (pipe, reader) = attachments.open(poller, self.serial, stream)?;
        self.attached.push(pipe);
        Ok(reader)
    }

    /// Handles an attached client's pipe becoming writable or closing.
    pub(super) fn attached_ready(&mut self, poller: &mut Poller, id: &ContainerId, key: u64, hung_up: bool) {
        let Some(index) = self.attached.iter().position(|pipe| pipe.key() == key) else {
            return;
        };
        let was_full = self.attached[index].is_full();
        if hung_up {
            self.detach(poller, index);
        } else {
            self.flush_or_detach(poller, index);
        }
        if was_full {
            self.update_polling(poller, id);
        }
    }

    fn forward_to_attached(&mut self, poller: &mut Poller, stream: Stream, bytes: &[u8]) {
        // Go backwards, because detaching a pipe moves the last one into its place.
        for index in (0..self.attached.len()).rev() {
            if self.attached[index].stream() == stream {
                self.attached[index].enqueue(bytes);
                self.flush_or_detach(poller, index);
            }
        }
    }

    fn flush_or_detach(&mut self, poller: &mut Poller, index: usize) {
        if self.attached[index].flush(poller).is_err() {
            self.detach(poller, index);
        }
    }

    fn detach(&mut self, poller: &mut Poller, index: usize) {
        self.attached.swap_remove(index).close(poller);
    }

    /// Returns the streams' share of the container's handover. Attached clients are not handed over.
    pub(super) fn handover(&self) -> ContainerHandover {
        let number = |output: &WatchedFd| output.descriptor.as_raw_fd();
        ContainerHandover {
            stdin: self.stdin.as_ref().map(AsRawFd::as_raw_fd),
            outputs: [self.stdout.as_ref().map(number), self.stderr.as_ref().map(number)],
            partial_lines: self.log.as_ref().map(Log::partial_lines).unwrap_or_default(),
            held: self.held.handover(),
            ..ContainerHandover::default()
        }
    }

    /// Takes over the streams from the keeper's previous program. The log must have been set.
    pub(super) fn resume(&mut self, poller: &mut Poller, handover: &ContainerHandover) -> io::Result<()> {
        self.stdin = handover.stdin.map(sys::inherit_descriptor).transpose()?;
        for (stream, number) in [Stream::Stdout, Stream::Stderr].into_iter().zip(handover.outputs) {
            if let Some(number) = number {
                self.watch_output(poller, stream, sys::inherit_descriptor(number)?)?;
            }
        }
        self.held.resume(&handover.held)?;
        if let Some(log) = &mut self.log {
            log.set_partial_lines(handover.partial_lines.clone());
        }
        Ok(())
    }
}

/// Charges CPU time against a limit, as a token bucket does, and returns how long to pause.
///
/// At half a CPU, for example, 1 ms of work moves `charged_until` ahead by 2 ms. The output may run ahead of the clock
/// by [`OUTPUT_BURST`], and pauses for anything beyond that.
fn charge(charged_until: &mut Duration, now: Duration, cost: Duration, milli_cpus: u32) -> Duration {
    *charged_until = now.max(*charged_until).saturating_add(cost * 1000 / milli_cpus.max(1));
    charged_until.saturating_sub(now).saturating_sub(OUTPUT_BURST)
}

/// Sixteen times the largest pipe an unprivileged process can make (1 MiB).
const DRAIN_READS_MAX: usize = (16 << 20) / OUTPUT_READ_BYTES;

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the time that passes while the keeper spends ten seconds of CPU time on one container's output.
    fn elapsed(milli_cpus: u32) -> Duration {
        let (mut now, mut charged_until, cost) = (Duration::ZERO, Duration::ZERO, Duration::from_millis(1));
        for _ in 0..10_000 {
            now += cost;
            now += charge(&mut charged_until, now, cost, milli_cpus);
        }
        now
    }

    #[test]
    fn work_on_output_is_held_to_the_cpu_limit() {
        assert_eq!(elapsed(50).as_secs(), 200 - OUTPUT_BURST.as_secs());
        assert_eq!(elapsed(1000), Duration::from_secs(10));
    }

    #[test]
    fn idle_time_earns_only_one_burst() {
        let (mut charged_until, now) = (Duration::ZERO, Duration::from_secs(3600));
        assert_eq!(charge(&mut charged_until, now, OUTPUT_BURST / 10, 100), Duration::ZERO);
        assert_eq!(
            charge(&mut charged_until, now, Duration::from_millis(1), 100),
            Duration::from_millis(10)
        );
    }
}
