//! Reads container output, logs it and forwards it to attached clients.
//!
//! Containers take turns, one read each. The CPU time that a container's output costs the keeper is also held to the
//! container's own CPU limit: beyond it the keeper stops reading, the pipe fills, and the container waits. The same
//! happens while an attached client's queue is full.

use std::io;
use std::time::Duration;

use crate::clock::{boot_time, thread_cpu_time};
use crate::keeper::container::Container;
use crate::keeper::lifecycle::would_block;
use crate::keeper::poll::{Serial, Stream};
use crate::keeper::run::Keeper;
use crate::keeper::timers::TimerKind;
use crate::limits::{OUTPUT_BURST, OUTPUT_READ_BYTES};
use crate::state::Timestamp;

impl Keeper {
    /// Handles an output pipe becoming readable.
    pub(super) fn output_ready(&mut self, serial: Serial, stream: Stream) {
        self.with_container(serial, |keeper, container| {
            if container.streams.is_output_paused() {
                return;
            }
            let before = container
                .record
                .milli_cpus
                .map(|milli_cpus| (milli_cpus, thread_cpu_time()));
            keeper.read_output(container, stream, 1);
            if let Some((milli_cpus, before)) = before {
                let cost = thread_cpu_time().saturating_sub(before);
                let pause = charge(&mut container.streams.charged_until, boot_time(), cost, milli_cpus);
                if !pause.is_zero() {
                    container.streams.throttled = true;
                    keeper.timers.add(pause, TimerKind::ResumeOutput(serial));
                }
            }
            if container.streams.is_output_paused() {
                keeper.poll_outputs(container);
            }
        });
    }

    pub(super) fn resume_output(&mut self, serial: Serial) {
        self.with_container(serial, |keeper, container| {
            container.streams.throttled = false;
            keeper.poll_outputs(container);
        });
    }

    /// Watches the container's outputs, unless they are paused.
    pub(super) fn poll_outputs(&self, container: &Container) {
        let is_paused = container.streams.is_output_paused();
        for output in [&container.streams.stdout, &container.streams.stderr]
            .into_iter()
            .flatten()
        {
            let outcome = if is_paused {
                self.poller.suspend(&output.descriptor, output.token)
            } else {
                self.poller.set_interest(&output.descriptor, output.token, true, false)
            };
            if let Err(error) = outcome {
                eprintln!(
                    "failed to pause or resume the output of {}: {error}",
                    container.record.id
                );
            }
        }
    }

    /// Drains the pipe of an exited container. Reads are bounded, because more than a pipe's capacity can only come
    /// from a leftover process.
    pub(super) fn drain(&mut self, container: &mut Container, stream: Stream) {
        self.read_output(container, stream, DRAIN_READS_MAX);
    }

    fn read_output(&mut self, container: &mut Container, stream: Stream, reads: usize) {
        for _ in 0..reads {
            let source = match stream {
                Stream::Stdout => &container.streams.stdout,
                Stream::Stderr => &container.streams.stderr,
            };
            let Some(source) = source else { return };
            match rustix::io::read(&source.descriptor, self.buffer.as_mut_slice()).map_err(io::Error::from) {
                Ok(0) => return self.close_output(container, stream),
                Ok(count) => {
                    let buffer = std::mem::take(&mut self.buffer);
                    self.handle_output(container, stream, &buffer[..count]);
                    self.buffer = buffer;
                }
                Err(error) if would_block(&error) => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // A terminal master returns EIO once all peers are closed.
                Err(_) => return self.close_output(container, stream),
            }
        }
    }

    fn handle_output(&mut self, container: &mut Container, stream: Stream, bytes: &[u8]) {
        if let Some(log) = &mut container.streams.log {
            let outcome = log.append(stream, bytes, Timestamp::now());
            let was_failing = std::mem::replace(&mut container.streams.log_failing, outcome.is_err());
            if !was_failing && let Err(error) = outcome {
                eprintln!("failed to write the log of {}: {error}", container.record.id);
            }
        }
        self.forward_to_attached(container, stream, bytes);
    }

    fn close_output(&mut self, container: &mut Container, stream: Stream) {
        let source = match stream {
            Stream::Stdout => container.streams.stdout.take(),
            Stream::Stderr => container.streams.stderr.take(),
        };
        if let Some(source) = source {
            source.close(&mut self.poller);
        }
    }

    /// Closes the streams of an exited container.
    pub(super) fn close_streams(&mut self, container: &mut Container) {
        self.close_output(container, Stream::Stdout);
        self.close_output(container, Stream::Stderr);
        container.streams.stdin = None;
        container.streams.held.clear();
        if let Some(mut log) = container.streams.log.take()
            && let Err(error) = log.finish(Timestamp::now())
        {
            eprintln!("failed to write the log of {}: {error}", container.record.id);
        }
        self.close_attached(container);
    }
}

/// Charges CPU time against a limit, as a token bucket does, and returns how long to pause.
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
