//! Starts Tokio tasks from boxed futures and closures.
//!
//! Tokio compiles about a hundred functions for each type of future or closure that it is given. Behind a box they all
//! have the same type, at the cost of one more allocation per task.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::task::{JoinError, JoinHandle};
use tokio_util::task::TaskTracker;

type BoxedWork = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// Erases a future's type, for the `spawn` of a `JoinSet`, a `TaskTracker` or a runtime's handle.
pub fn boxed<T>(future: impl Future<Output = T> + Send + 'static) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(future)
}

/// Runs a future as a task, like `tokio::spawn`.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(future))
}

/// Runs a closure on a thread where it may block, like `tokio::task::spawn_blocking`.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    Blocking {
        handle: start_blocking(None, Box::new(|| Box::new(work()))),
        output: PhantomData,
    }
}

/// Like [`spawn_blocking`], and the tracker waits for the closure to return.
pub fn spawn_blocking_in<T: Send + 'static>(
    tracker: &TaskTracker,
    work: impl FnOnce() -> T + Send + 'static,
) -> Blocking<T> {
    Blocking {
        handle: start_blocking(Some(tracker), Box::new(|| Box::new(work()))),
        output: PhantomData,
    }
}

fn start_blocking(tracker: Option<&TaskTracker>, work: BoxedWork) -> JoinHandle<Box<dyn Any + Send>> {
    // The tracker waits until its token is dropped.
    let token = tracker.map(TaskTracker::token);
    tokio::task::spawn_blocking(move || {
        let output = work();
        drop(token);
        output
    })
}

/// The result of a blocking closure, or its panic. Dropping this does not stop the closure.
#[derive(Debug)]
pub struct Blocking<T> {
    handle: JoinHandle<Box<dyn Any + Send>>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let output = ready!(Pin::new(&mut self.handle).poll(context))?;
        let Ok(output) = output.downcast() else {
            unreachable!("the closure returns this type")
        };
        Poll::Ready(Ok(*output))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_blocking_closure_returns_its_result_or_its_panic() {
        assert_eq!(spawn_blocking(|| "done".to_owned()).await.unwrap(), "done");
        assert!(spawn_blocking(|| panic!("failed")).await.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn a_tracker_waits_for_a_closure_whose_handle_was_dropped() {
        let tracker = TaskTracker::new();
        let (release, released) = std::sync::mpsc::channel();
        drop(spawn_blocking_in(&tracker, move || released.recv()));
        assert_eq!(tracker.len(), 1);
        release.send(()).unwrap();
        tracker.close();
        tracker.wait().await;
    }
}
