//! Ends the output of an exec shortly after its exit, even if a process that it left behind still has the stream open.
//! Everything that the command wrote is delivered, however slowly the client reads.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::watch;

use crate::limits::{EXEC_OUTPUT_REST_BYTES, EXEC_OUTPUT_WAIT};

pub(crate) struct UntilExit<R> {
    stream: R,
    /// Completes [`EXEC_OUTPUT_WAIT`] after the exec has exited. `None` once it has completed.
    deadline: Option<BoxFuture<'static, ()>>,
    bytes_after_deadline: usize,
}

impl<R> UntilExit<R> {
    pub(crate) fn new(stream: R, mut exited: watch::Receiver<bool>) -> Self {
        let deadline = async move {
            drop(exited.wait_for(|exited| *exited).await);
            tokio::time::sleep(EXEC_OUTPUT_WAIT).await;
        };
        Self {
            stream,
            deadline: Some(deadline.boxed()),
            bytes_after_deadline: 0,
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for UntilExit<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let is_before_deadline = match &mut self.deadline {
            Some(deadline) => deadline.poll_unpin(context).is_pending(),
            None => false,
        };
        if is_before_deadline {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        // After the deadline, read only what is available without waiting. A read that fills nothing ends the stream.
        self.deadline = None;
        if self.bytes_after_deadline >= EXEC_OUTPUT_REST_BYTES {
            return Poll::Ready(Ok(()));
        }
        let filled_before = buffer.filled().len();
        let read = poll_fn(|context| Pin::new(&mut self.stream).poll_read(context, buffer));
        // Tokio reports a read as pending once the task has used up its budget, and the stream would then look
        // empty. `unconstrained` turns that off.
        let outcome = tokio::task::unconstrained(read).now_or_never();
        self.bytes_after_deadline += buffer.filled().len() - filled_before;
        Poll::Ready(outcome.unwrap_or(Ok(())))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_slow_reader_gets_all_output_although_the_stream_stays_open() {
        let (mut writer, reader) = tokio::io::duplex(1000);
        writer.write_all(&[7; 1000]).await.unwrap();
        let mut output = UntilExit::new(reader, watch::channel(true).1);
        assert_eq!(output.read_u8().await.unwrap(), 7);
        output.deadline = Some(std::future::ready(()).boxed());
        for _ in 1..1000 {
            assert_eq!(output.read_u8().await.unwrap(), 7);
        }
        assert_eq!(output.read(&mut [0]).await.unwrap(), 0);
    }
}
