//! A fake daemon whose API is a closure: an HTTP/1.1 server on a Unix socket in a temporary directory. It records every
//! request, and can run clients against itself.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::{Value, json};
use tempfile::TempDir;

/// A received request.
#[derive(Clone, Debug)]
pub(crate) struct RecordedRequest {
    pub(crate) method: String,
    /// The path and query, without the version prefix.
    pub(crate) target: String,
    pub(crate) body: Vec<u8>,
}

impl RecordedRequest {
    /// The path without the query.
    pub(crate) fn path(&self) -> &str {
        self.target.split('?').next().unwrap()
    }

    pub(crate) fn is(&self, method: &str, path: &str) -> bool {
        self.method == method && self.path() == path
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{self:?}: {error}"))
    }
}

/// The handler for a hijacked connection.
pub(crate) type HijackHandler = Box<dyn FnOnce(UnixStream) + Send>;

pub(crate) enum FakeResponse {
    Json(u16, Value),
    /// A raw byte stream, after which the connection is closed.
    Bytes(Vec<u8>),
    /// A header line and a body.
    WithHeader(String, Vec<u8>),
    /// A body that the handler writes over time.
    Streamed(HijackHandler),
    Hijacked(HijackHandler),
}

pub(crate) fn ok(value: Value) -> FakeResponse {
    FakeResponse::Json(200, value)
}

pub(crate) fn error_response(status: u16, message: &str) -> FakeResponse {
    FakeResponse::Json(status, json!({ "message": message }))
}

/// The server, which runs until the test process exits.
pub(crate) struct FakeDaemon {
    directory: TempDir,
    requests: Arc<Mutex<Vec<RecordedRequest>>>,
}

impl FakeDaemon {
    pub(crate) fn start(handler: impl Fn(&RecordedRequest) -> FakeResponse + Send + Sync + 'static) -> Self {
        let directory = TempDir::new().unwrap();
        let listener = UnixListener::bind(directory.path().join("api.sock")).unwrap();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let handler = Arc::new(handler);
        let recorded = Arc::clone(&requests);
        thread::spawn(move || {
            for stream in listener.incoming() {
                let handler = Arc::clone(&handler);
                let recorded = Arc::clone(&recorded);
                thread::spawn(move || serve(stream.unwrap(), &*handler, &recorded));
            }
        });
        Self { directory, requests }
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.directory.path().join("api.sock")
    }

    /// Returns a command that connects to this server and reads none of the machine's configuration.
    pub(crate) fn client(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command
            .env_clear()
            .env("DOCKER_HOST", format!("unix://{}", self.socket().display()));
        command
            .env("HOME", self.directory.path())
            .env("DOCKER_CONFIG", self.directory.path())
            .env("FROM_CALLER", "yes");
        command
    }

    pub(crate) fn shoal(&self, arguments: &[&str]) -> Output {
        self.client(Path::new(SHOAL)).args(arguments).output().unwrap()
    }

    /// Returns and clears the recorded requests.
    pub(crate) fn take(&self) -> Vec<RecordedRequest> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }
}

pub(crate) const SHOAL: &str = env!("CARGO_BIN_EXE_shoal");

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns the path of the Docker CLI. Panics if it is missing, because there would be nothing to compare with.
pub(crate) fn docker() -> PathBuf {
    let directories = std::env::var("PATH").unwrap();
    let found = directories
        .split(':')
        .map(|directory| Path::new(directory).join("docker"))
        .find(|path| path.exists());
    found.expect("the Docker CLI must be on the PATH (Debian: apt-get install docker.io)")
}

fn serve(
    stream: UnixStream,
    handler: &dyn Fn(&RecordedRequest) -> FakeResponse,
    recorded: &Mutex<Vec<RecordedRequest>>,
) {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    let mut writer = stream;
    while let Some(request) = read(&mut reader) {
        if request.path() == "/_ping" {
            let head = "HTTP/1.1 200 OK\r\nApi-Version: 1.50\r\nOstype: linux\r\nContent-Length: 0\r\n\r\n";
            writer.write_all(head.as_bytes()).unwrap();
            continue;
        }
        recorded.lock().unwrap().push(request.clone());
        let written = match handler(&request) {
            FakeResponse::Json(status, value) => {
                let body = if value.is_null() {
                    String::new()
                } else {
                    value.to_string()
                };
                let head = format!("HTTP/1.1 {status} X\r\nContent-Type: application/json\r\n");
                writer.write_all(format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes())
            }
            FakeResponse::Bytes(bytes) => {
                let head = "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n".as_bytes();
                let written = writer.write_all(&[head, &bytes].concat());
                drop(writer.shutdown(std::net::Shutdown::Write));
                written
            }
            FakeResponse::WithHeader(header, body) => {
                let head = format!("HTTP/1.1 200 OK\r\n{header}\r\nContent-Length: {}\r\n\r\n", body.len());
                writer.write_all(&[head.as_bytes(), &body].concat())
            }
            FakeResponse::Streamed(body) => {
                writer
                    .write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")
                    .unwrap();
                body(writer);
                return;
            }
            FakeResponse::Hijacked(session) => {
                let head = "HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n";
                writer.write_all(head.as_bytes()).unwrap();
                session(writer);
                return;
            }
        };
        // A client that was stopped reads no further responses.
        if written.is_err() {
            return;
        }
    }
}

fn read(reader: &mut BufReader<UnixStream>) -> Option<RecordedRequest> {
    let mut line = String::new();
    reader.read_line(&mut line).ok().filter(|count| *count > 0)?;
    let mut words = line.split_whitespace();
    let method = words.next()?.to_owned();
    let target = without_version(words.next()?).to_owned();
    let mut length = 0;
    let mut is_chunked = false;
    loop {
        let mut header = String::new();
        reader.read_line(&mut header).ok()?;
        let header = header.trim().to_ascii_lowercase();
        if header.is_empty() {
            break;
        }
        is_chunked |= header == "transfer-encoding: chunked";
        if let Some(value) = header.strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    if is_chunked {
        body = read_chunks(reader)?;
    }

    Some(RecordedRequest { method, target, body })
}

/// Removes a prefix such as `/v1.50` from a request's target.
fn without_version(target: &str) -> &str {
    let Some(rest) = target.strip_prefix("/v1.") else {
        return target;
    };
    rest.find('/').map_or(target, |slash| &rest[slash..])
}

fn read_chunks(reader: &mut BufReader<UnixStream>) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).ok()?;
        let length = usize::from_str_radix(line.trim(), 16).ok()?;
        // A line break follows each chunk, including the empty one at the end.
        let mut chunk = vec![0; length + 2];
        reader.read_exact(&mut chunk).ok()?;
        if length == 0 {
            return Some(body);
        }
        body.extend(&chunk[..length]);
    }
}
