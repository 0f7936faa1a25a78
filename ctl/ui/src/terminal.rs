//! Runs a shell in a task for the dashboard. One response streams its output, and further requests carry its input.
//!
//! As in Docker, an exec with a TTY outlives its connection. A second exec without one, the watchdog, therefore sends the
//! shell SIGHUP when its own input ends. That also works if this process is killed or the user's role is revoked.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};

use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::{Extension, Json};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{iter, unfold};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::json;
use shoal_api::types::{ExecCreateRequest, ExecStartRequest, IdResponse, Task, TaskState};
use shoal_client::Client;
use shoal_console::error::Error;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::api::{App, checked_id};
use crate::failure::Failure;
use crate::limits::{HEARTBEAT_INTERVAL, READ_TIMEOUT, TERMINAL_GREETING_BYTES_MAX, TERMINALS_MAX};
use crate::view::json_line;

type Connection = TokioIo<Upgraded>;
type Stdin = Mutex<WriteHalf<Connection>>;

/// The open terminals of all browsers.
pub(crate) struct Terminals {
    slots: Arc<Semaphore>,
    /// The input of each shell, by exec ID. The references are weak, so a shell ends with the response that streams its
    /// output.
    inputs: Mutex<BTreeMap<String, Weak<Stdin>>>,
}

impl Terminals {
    pub(crate) fn new() -> Self {
        Self {
            slots: Arc::new(Semaphore::new(TERMINALS_MAX)),
            inputs: Mutex::default(),
        }
    }
}

/// A running shell. Dropping it closes the input of the watchdog, which ends the shell.
struct Shell {
    id: String,
    stdin: Arc<Stdin>,
    output: BufReader<ReadHalf<Connection>>,
    _watchdog: Connection,
    _slot: OwnedSemaphorePermit,
}

#[derive(Deserialize)]
pub(crate) struct Size {
    rows: u16,
    columns: u16,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Input {
    Bytes(Vec<u8>),
    Size(Size),
}

/// Starts a shell. The response's first line has the terminal's ID, and the others have its output.
pub(crate) async fn open(
    State(app): State<Arc<App>>,
    Extension(terminals): Extension<Arc<Terminals>>,
    Path(task): Path<String>,
    body: Result<Json<Size>, JsonRejection>,
) -> Result<Response, Failure> {
    let Json(size) = body?;
    let slot = Arc::clone(&terminals.slots).try_acquire_owned().map_err(|_| {
        Failure::new(
            StatusCode::TOO_MANY_REQUESTS,
            "too many open terminals: close one of them",
        )
    })?;
    let task: Task = app
        .client
        .get(format!("/tasks/{}", checked_id(&task)?), ACTION)
        .fetch()
        .await?;
    let (TaskState::Running, Some(container)) = (task.status.state, task.status.container_status) else {
        return Err(Failure::new(StatusCode::CONFLICT, "the task is not running"));
    };
    // Spawned, so that the watchdog starts even if the browser cancels this request.
    let start = Shell::start(app.client.clone(), container.container_id, size, slot);
    let Ok(Ok(started)) = shoal_spawn::spawn(timeout(READ_TIMEOUT, start)).await else {
        return Err(Failure::new(
            StatusCode::GATEWAY_TIMEOUT,
            "the shell did not start in time",
        ));
    };
    let shell = started?;
    let mut inputs = terminals.inputs.lock().await;
    inputs.retain(|_, stdin| stdin.strong_count() > 0);
    inputs.insert(shell.id.clone(), Arc::downgrade(&shell.stdin));
    let first = json_line(&json!({ "id": shell.id }));
    let output = unfold(
        shell,
        |mut shell| async move { Some((shell.next_line().await?, shell)) },
    );
    app.stream(iter([first]).chain(output))
}

/// Sends keystrokes or a new window size to an open terminal.
pub(crate) async fn input(
    State(app): State<Arc<App>>,
    Extension(terminals): Extension<Arc<Terminals>>,
    Path(id): Path<String>,
    body: Result<Json<Input>, JsonRejection>,
) -> Result<Json<()>, Failure> {
    let Json(input) = body?;
    let stdin = terminals.inputs.lock().await.get(&id).and_then(Weak::upgrade);
    let stdin = stdin.ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, "the terminal is closed"))?;
    match input {
        Input::Bytes(bytes) => {
            let mut stdin = stdin.lock().await;
            stdin.write_all(&bytes).await.map_err(disconnected)?;
            stdin.flush().await.map_err(disconnected)?;
        }
        Input::Size(Size { rows, columns }) => {
            let call = app.client.post(format!("/exec/{id}/resize"), "resize the terminal");
            call.query("h", rows.to_string())
                .query("w", columns.to_string())
                .done()
                .await?;
        }
    }
    Ok(Json(()))
}

impl Shell {
    async fn start(client: Client, container: String, size: Size, slot: OwnedSemaphorePermit) -> Result<Self, Failure> {
        let (id, connection) = exec(&client, &container, SHELL_SCRIPT, Some(size)).await?;
        let (output, stdin) = tokio::io::split(connection);
        let mut output = BufReader::new(output);
        // The first line of output is the shell's PID. Anything else is an error message.
        let mut greeting = String::new();
        (&mut output)
            .take(TERMINAL_GREETING_BYTES_MAX)
            .read_line(&mut greeting)
            .await
            .map_err(disconnected)?;
        let Ok(pid) = greeting.trim().parse::<u32>() else {
            return Err(Failure::new(
                StatusCode::CONFLICT,
                format!("cannot run sh in the task: {}", greeting.trim()),
            ));
        };
        let (_, watchdog) = exec(&client, &container, &format!("read line; kill -HUP {pid}"), None).await?;
        Ok(Self {
            id,
            stdin: Arc::new(Mutex::new(stdin)),
            output,
            _watchdog: watchdog,
            _slot: slot,
        })
    }

    /// Returns the shell's next output as a JSON line, or `None` once the shell has ended. While the shell is silent,
    /// it returns empty lines, because only a write reveals that the browser has disconnected.
    async fn next_line(&mut self) -> Option<Bytes> {
        let Ok(read) = timeout(HEARTBEAT_INTERVAL, self.output.fill_buf()).await else {
            return Some(Bytes::from_static(b"\n"));
        };
        let bytes = read.ok().filter(|bytes| !bytes.is_empty())?;
        let length = bytes.len();
        let line = json_line(&json!({ "output": BASE64_STANDARD.encode(bytes) }));
        self.output.consume(length);
        Some(line)
    }
}

/// Runs a script, with a TTY if it has a size. Returns the exec's ID and its connection.
async fn exec(
    client: &Client,
    container: &str,
    script: &str,
    size: Option<Size>,
) -> Result<(String, Connection), Error> {
    let request = ExecCreateRequest {
        tty: size.is_some(),
        console_size: size.map(|size| [size.rows.into(), size.columns.into()]),
        attach_stdin: true,
        attach_stdout: true,
        attach_stderr: true,
        // Detaching cannot be turned off, so use keys that nobody types. The default would hold back Ctrl-P.
        detach_keys: "ctrl-@,ctrl-^,ctrl-_".to_owned(),
        cmd: vec!["sh".to_owned(), "-c".to_owned(), script.to_owned()],
        ..ExecCreateRequest::default()
    };
    let created: IdResponse = client
        .post(format!("/containers/{container}/exec"), ACTION)
        .json(&request)
        .fetch()
        .await?;
    let start = ExecStartRequest {
        detach: false,
        tty: request.tty,
        console_size: request.console_size,
    };
    let (_, connection) = client
        .post(format!("/exec/{}/start", created.id), ACTION)
        .json(&start)
        .hijack()
        .await?;
    Ok((created.id, connection))
}

fn disconnected(error: io::Error) -> Failure {
    Failure::new(
        StatusCode::BAD_GATEWAY,
        format!("the connection to the shell failed: {error}"),
    )
}

const ACTION: &str = "open a terminal";
/// Prints the shell's PID for the watchdog, and starts bash if the image has it.
const SHELL_SCRIPT: &str = "echo $$; command -v bash >/dev/null && exec bash; exec sh";
