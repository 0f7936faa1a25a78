//! Tests the log publisher against a mock manager and scripted container logs.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::{StreamExt, pending, repeat, unfold};
use shoal_engine::OutputStream;
use shoal_proto::grpc::logs_server::{Logs, LogsServer};
use shoal_proto::grpc::{LogsPublished, LogsWantedOfNode, LogsWantedReply};
use shoal_proto::model::{Id, LogOptions, LogResume, ServiceId, Timestamp};
use tokio::net::TcpListener;
use tokio::sync::{broadcast, oneshot};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use super::*;
use crate::limits::LOG_BATCH_BYTES;
use crate::testing::{PlaintextConnector, task_id};

/// A container's task, and the timestamps of its lines until the log is opened.
type ContainerLog = (TaskId, Option<mpsc::Receiver<i64>>);

/// Mock log source with one live log per container. Records the queries it receives.
#[derive(Debug, Default)]
struct TestHost {
    logs: Mutex<BTreeMap<String, ContainerLog>>,
    created: Option<broadcast::Sender<()>>,
    last_verification: Mutex<Vec<LogQuery>>,
}

impl TestHost {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            created: Some(broadcast::channel(8).0),
            ..Self::default()
        })
    }

    /// Creates a container for task `n`. Its log ends when the returned sender is dropped.
    fn add_container(&self, n: u128) -> mpsc::Sender<i64> {
        let (writer, lines) = mpsc::channel(64);
        self.logs
            .lock()
            .unwrap()
            .insert(format!("c{n}"), (task_id(n), Some(lines)));
        drop(self.created.as_ref().unwrap().send(()));
        writer
    }
}

#[shoal_boxed_async::boxed_async]
impl LogSource for TestHost {
    fn containers(&self, target: LogTarget) -> Vec<(String, TaskId)> {
        let logs = self.logs.lock().unwrap();
        let all = logs.iter().map(|(id, (task, _))| (id.clone(), *task));
        all.filter(|(_, task)| !matches!(target, LogTarget::Task(wanted) if wanted != *task))
            .collect()
    }

    fn container_creations(&self) -> BoxStream<'static, ()> {
        let created = self.created.as_ref().unwrap().subscribe();
        unfold(created, |mut created| async move {
            created.recv().await.ok().map(|()| ((), created))
        })
        .boxed()
    }

    async fn lines(&self, container: &str, query: LogQuery) -> Result<Lines, ContainerError> {
        self.last_verification.lock().unwrap().push(query);
        let taken = self.logs.lock().unwrap().get_mut(container).unwrap().1.take();
        let lines = taken.ok_or(ContainerError::NoLog)?;
        let next = |mut lines: mpsc::Receiver<i64>| async move {
            let time = lines.recv().await?;
            let line = format!("line {time}\n").into();
            let stream = OutputStream::Stdout;
            Some((
                Ok(LogRecord {
                    stream,
                    time: Timestamp(time),
                    details: BTreeMap::new(),
                    line,
                }),
                lines,
            ))
        };
        Ok(unfold(lines, next).boxed())
    }
}

/// A mock manager that passes each publish call to the test.
struct Manager {
    address: String,
    calls: mpsc::Receiver<Call>,
    serving: JoinHandle<()>,
}

struct Call {
    batches: Streaming<LogBatch>,
    response: oneshot::Sender<Result<(), Status>>,
}

struct Service(mpsc::Sender<Call>);

#[tonic::async_trait]
impl Logs for Service {
    async fn want(&self, _: Request<LogsWantedOfNode>) -> Result<Response<LogsWantedReply>, Status> {
        Err(Status::unimplemented("workers do not receive this call"))
    }

    async fn publish(&self, request: Request<Streaming<LogBatch>>) -> Result<Response<LogsPublished>, Status> {
        let (response, response_rx) = oneshot::channel();
        drop(
            self.0
                .send(Call {
                    batches: request.into_inner(),
                    response,
                })
                .await,
        );
        response_rx
            .await
            .map_err(|_| Status::cancelled("the test is over"))?
            .map(|()| Response::new(LogsPublished {}))
    }
}

impl Manager {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (calls_in, calls) = mpsc::channel(4);
        let server = Server::builder().add_service(LogsServer::new(Service(calls_in)));
        let serving = tokio::spawn(async move {
            server
                .serve_with_incoming(TcpListenerStream::new(listener))
                .await
                .unwrap();
        });
        Self {
            address,
            calls,
            serving,
        }
    }

    fn request(&self, target: LogTarget, follow: bool) -> LogRequest {
        let options = LogOptions {
            follow,
            stdout: true,
            stderr: true,
            tail: Some(3),
            ..LogOptions::default()
        };
        LogRequest {
            id: LogRequestId(7),
            manager: self.address.clone(),
            target,
            options,
            resume: None,
        }
    }

    async fn call(&mut self) -> Call {
        let call = tokio::time::timeout(LIMIT, self.calls.recv())
            .await
            .expect("timed out waiting for a publish call");
        call.expect("the mock manager is running")
    }
}

impl Drop for Manager {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Call {
    async fn batch(&mut self) -> LogBatch {
        let batch = tokio::time::timeout(LIMIT, self.batches.message())
            .await
            .expect("timed out waiting for a batch");
        batch.unwrap().expect("the stream is still open")
    }

    /// Reads at least `count` lines and returns their text.
    async fn lines(&mut self, count: usize) -> Vec<String> {
        let mut lines = Vec::new();
        while lines.len() < count {
            let batch = self.batch().await;
            lines.extend(
                batch
                    .lines
                    .iter()
                    .map(|line| String::from_utf8(line.text.to_vec()).unwrap()),
            );
        }
        lines
    }
}

/// Starts a publisher for this host.
fn publisher(host: &Arc<TestHost>) -> (mpsc::Sender<LogRequest>, JoinHandle<()>) {
    let (send, requests) = mpsc::channel(4);
    let source: Arc<dyn LogSource> = host.clone();
    (
        send,
        tokio::spawn(
            LogPublisher {
                source,
                connect: Arc::new(PlaintextConnector),
                requests,
            }
            .run(),
        ),
    )
}

const LIMIT: Duration = Duration::from_secs(20);

fn service() -> LogTarget {
    LogTarget::Service(ServiceId::from_random(1))
}

#[tokio::test]
async fn existing_lines_are_published_followed_by_a_last_batch() {
    let host = TestHost::new();
    let mut manager = Manager::start().await;
    let writer = host.add_container(1);
    for time in 0..5 {
        writer.send(time).await.unwrap();
    }
    drop(writer);
    drop(host.add_container(2));
    host.logs.lock().unwrap().get_mut("c2").unwrap().1 = None;
    let (requests, _running) = publisher(&host);
    requests.send(manager.request(service(), false)).await.unwrap();
    let mut call = manager.call().await;
    assert_eq!(call.batch().await.request_id, 7);
    let mut lines = Vec::new();
    let mut gaps = Vec::new();
    loop {
        let batch = call.batch().await;
        lines.extend(batch.lines);
        gaps.extend(batch.gaps);
        if batch.last {
            break;
        }
    }
    assert_eq!(
        lines.iter().map(|line| line.time_ns).collect::<Vec<_>>(),
        [0, 1, 2, 3, 4]
    );
    assert!(
        lines
            .iter()
            .all(|line| line.task_id == task_id(1).to_string() && !line.is_stderr)
    );
    assert_eq!(gaps.len(), 1);
    assert!(gaps[0].task_id == task_id(2).to_string() && gaps[0].reason.contains("does not support reading"));
    assert!(
        host.last_verification
            .lock()
            .unwrap()
            .iter()
            .all(|query| query.tail == Some(3) && query.since.is_none())
    );
}

#[tokio::test]
async fn follow_includes_new_containers_until_the_manager_ends_the_call() {
    let host = TestHost::new();
    let mut manager = Manager::start().await;
    let first = host.add_container(1);
    let (requests, _running) = publisher(&host);
    requests.send(manager.request(service(), true)).await.unwrap();
    // A duplicate request does not start a second stream.
    requests.send(manager.request(service(), true)).await.unwrap();
    let mut call = manager.call().await;
    first.send(1).await.unwrap();
    assert_eq!(call.lines(1).await, ["line 1\n"]);
    let second = host.add_container(2);
    second.send(2).await.unwrap();
    assert_eq!(call.lines(1).await, ["line 2\n"]);
    assert_eq!(
        host.last_verification.lock().unwrap().last().unwrap().tail,
        None,
        "a new container's log is read from the start"
    );
    drop(first);
    second.send(3).await.unwrap();
    assert_eq!(call.lines(1).await, ["line 3\n"]);
    call.response.send(Ok(())).unwrap();
    tokio::time::timeout(LIMIT, second.closed())
        .await
        .expect("the log is no longer read");
    assert!(manager.calls.try_recv().is_err(), "there was one publication");
}

#[tokio::test]
async fn task_exit_ends_the_stream_and_a_resumed_request_continues_from_its_cursor() {
    let host = TestHost::new();
    let mut manager = Manager::start().await;
    let (requests, _running) = publisher(&host);
    let resume = LogResume {
        started_at: Timestamp(50),
        after: BTreeMap::from([(task_id(1), Timestamp(70))]),
    };
    let request = LogRequest {
        resume: Some(resume),
        ..manager.request(LogTarget::Task(task_id(1)), true)
    };
    requests.send(request).await.unwrap();
    let mut call = manager.call().await;
    assert!(call.batch().await.lines.is_empty());
    let writer = host.add_container(1);
    writer.send(71).await.unwrap();
    drop(writer);
    assert_eq!(call.lines(1).await, ["line 71\n"]);
    assert!(call.batch().await.last);
    drop(host.add_container(2));
    let known = LogTarget::Task(task_id(1));
    let later = LogTarget::Task(task_id(2));
    for (id, target, follow, expected) in [
        (8, known, false, (Some(Timestamp(71)), None)),
        (9, later, true, (Some(Timestamp(50)), None)),
        (10, later, false, (None, Some(3))),
    ] {
        let resume = LogResume {
            started_at: Timestamp(50),
            after: BTreeMap::from([(task_id(1), Timestamp(70))]),
        };
        let id = LogRequestId(id);
        requests
            .send(LogRequest {
                id,
                resume: Some(resume),
                ..manager.request(target, follow)
            })
            .await
            .unwrap();
        let mut call = manager.call().await;
        while !call.batch().await.last {}
        let query = host.last_verification.lock().unwrap().last().cloned().unwrap();
        assert_eq!((query.since, query.tail), expected);
    }
}

/// A container that never stops writing.
#[derive(Debug, Default)]
struct Flood(Arc<AtomicUsize>);

#[shoal_boxed_async::boxed_async]
impl LogSource for Flood {
    fn containers(&self, _: LogTarget) -> Vec<(String, TaskId)> {
        vec![("c1".to_owned(), task_id(1))]
    }

    fn container_creations(&self) -> BoxStream<'static, ()> {
        pending().boxed()
    }

    async fn lines(&self, _: &str, _: LogQuery) -> Result<Lines, ContainerError> {
        let read = Arc::clone(&self.0);
        let line = move |()| {
            assert!(
                read.fetch_add(1, Ordering::Relaxed) < 1 << 20,
                "lines are read although nothing consumes them"
            );
            let stream = OutputStream::Stdout;
            let line = "a line of some length\n".into();
            Ok(LogRecord {
                stream,
                time: Timestamp(1),
                details: BTreeMap::new(),
                line,
            })
        };
        Ok(repeat(()).map(line).boxed())
    }
}

#[test]
fn backpressure_stops_reading() {
    let flood = Arc::new(Flood::default());
    let read = Arc::clone(&flood.0);
    let options = LogOptions {
        follow: true,
        stdout: true,
        ..LogOptions::default()
    };
    let request = LogRequest {
        id: LogRequestId(1),
        manager: String::new(),
        target: service(),
        options,
        resume: None,
    };
    let (batches, _undrained) = mpsc::channel(LOG_BATCH_QUEUE_CAPACITY);
    let blocked = Batcher::new(flood, &request).send(batches).now_or_never().is_none();
    let bytes = read.load(Ordering::Relaxed) * "a line of some length\n".len();
    assert!(
        blocked && bytes > 0 && bytes <= (LOG_BATCH_QUEUE_CAPACITY + 1) * LOG_BATCH_BYTES,
        "{bytes}"
    );
}
