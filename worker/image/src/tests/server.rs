//! A minimal mock registry whose responses a test can override, and a mock proxy in front of it.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};
use tokio_rustls::TlsAcceptor;

use super::super::{
    Digest,
    fixture::{OCI_MANIFEST, TestImage},
};

/// A request received by the mock.
#[derive(Debug, Clone)]
pub(super) struct RecordedRequest {
    pub(super) method: String,
    pub(super) path: String,
    pub(super) headers: HashMap<String, String>,
    pub(super) body: String,
}

impl RecordedRequest {
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) headers: Vec<(String, String)>,
    pub(super) body: Vec<u8>,
    /// Bytes of the body after which the connection is closed.
    pub(super) truncate_at: Option<usize>,
    /// The connection stays open and silent after the body.
    pub(super) hang: bool,
}

impl Reply {
    pub(super) fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self {
            status,
            headers: Vec::new(),
            body: body.into(),
            truncate_at: None,
            hang: false,
        }
    }

    pub(super) fn header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }
}

/// Media type and bytes, by path.
type Content = HashMap<String, (String, Vec<u8>)>;
type Hook = Arc<dyn Fn(&RecordedRequest, usize) -> Option<Reply> + Send + Sync>;

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

/// The mock registry.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) address: String,
    content: Arc<Mutex<Content>>,
    requests: Arc<Mutex<Vec<RecordedRequest>>>,
    hook: Hook,
}

impl Server {
    pub(super) async fn start() -> Self {
        Self::with(|_, _| None).await
    }

    /// Starts a server. `hook` receives each request and the number of earlier requests for that path. Returning `Some`
    /// overrides the response.
    pub(super) async fn with(hook: impl Fn(&RecordedRequest, usize) -> Option<Reply> + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = Self {
            address,
            content: Arc::default(),
            requests: Arc::default(),
            hook: Arc::new(hook),
        };
        let accepting = server.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = accepting.clone();
                tokio::spawn(async move { server.serve(stream).await });
            }
        });
        server
    }

    /// Starts a proxy that passes every request to this server, whatever host it names. Tunnels end in `tls`. Returns
    /// the proxy's address. Requests to the proxy itself are recorded with the method `PROXY` before their own.
    pub(super) async fn proxy(&self, authorization: &'static str, tls: Option<TlsAcceptor>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = self.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = server.clone();
                let tls = tls.clone();
                tokio::spawn(async move { server.forward(BufReader::new(stream), authorization, tls).await });
            }
        });
        address
    }

    async fn forward(
        &self,
        mut stream: BufReader<impl Stream>,
        authorization: &str,
        tls: Option<TlsAcceptor>,
    ) -> Option<()> {
        let mut request = read_request(&mut stream).await?;
        let method = format!("PROXY {}", request.method);
        self.requests.lock().unwrap().push(RecordedRequest {
            method,
            ..request.clone()
        });
        if request.headers.remove("proxy-authorization").unwrap_or_default() != authorization {
            return stream
                .write_all(b"HTTP/1.1 407 X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
                .await
                .ok();
        }
        if request.method != "CONNECT" {
            request.path = request
                .path
                .strip_prefix(&format!("http://{}", request.header("host")))?
                .to_owned();
            return self.respond(stream, request).await;
        }
        let Some(tls) = tls else {
            return stream.write_all(b"HTTP/1.1 403 X\r\n\r\n").await.ok();
        };
        stream.write_all(b"HTTP/1.1 200 X\r\n\r\n").await.ok()?;
        self.serve(tls.accept(stream).await.ok()?).await
    }

    pub(super) fn put(&self, repository: &str, tag: &str, image: &TestImage) {
        for blob in image.blobs() {
            self.put_blob(repository, blob);
        }
        self.put_manifest(repository, tag, OCI_MANIFEST, &image.manifest);
    }

    pub(super) fn put_blob(&self, repository: &str, bytes: &[u8]) {
        let path = format!("/v2/{repository}/blobs/{}", Digest::sha256(bytes));
        self.content
            .lock()
            .unwrap()
            .insert(path, ("application/octet-stream".into(), bytes.to_vec()));
    }

    pub(super) fn put_manifest(&self, repository: &str, tag: &str, media_type: &str, bytes: &[u8]) {
        for name in [tag, Digest::sha256(bytes).as_str()] {
            let path = format!("/v2/{repository}/manifests/{name}");
            self.content
                .lock()
                .unwrap()
                .insert(path, (media_type.into(), bytes.to_vec()));
        }
    }

    pub(super) fn requests(&self) -> Vec<RecordedRequest> {
        self.requests.lock().unwrap().clone()
    }

    /// Requests for blobs, by digest.
    pub(super) fn blob_requests(&self) -> Vec<String> {
        self.requests()
            .iter()
            .filter_map(|request| Some(request.path.split_once("/blobs/")?.1.to_owned()))
            .collect()
    }

    async fn serve(&self, stream: impl Stream) -> Option<()> {
        let mut stream = BufReader::new(stream);
        let request = read_request(&mut stream).await?;
        self.respond(stream, request).await
    }

    async fn respond(&self, mut stream: impl Stream, request: RecordedRequest) -> Option<()> {
        let before = {
            let mut all = self.requests.lock().unwrap();
            all.push(request.clone());
            all.iter().filter(|other| other.path == request.path).count() - 1
        };
        let reply = (self.hook)(&request, before).unwrap_or_else(|| self.stored(&request));
        let mut head = format!(
            "HTTP/1.1 {} X\r\nContent-Length: {}\r\nConnection: close\r\n",
            reply.status,
            reply.body.len()
        );
        for (name, value) in &reply.headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        stream.write_all(format!("{head}\r\n").as_bytes()).await.ok()?;
        let length = if request.method == "HEAD" {
            0
        } else {
            reply.truncate_at.unwrap_or(reply.body.len())
        };
        stream.write_all(&reply.body[..length]).await.ok()?;
        stream.flush().await.ok()?;
        if reply.hang {
            // Wait until the client disconnects.
            let _ = stream.read(&mut [0]).await;
        }
        stream.shutdown().await.ok()
    }

    fn stored(&self, request: &RecordedRequest) -> Reply {
        let content = self.content.lock().unwrap();
        let Some((media_type, bytes)) = content.get(&request.path) else {
            return Reply::new(
                404,
                r#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown"}]}"#,
            );
        };
        let from = request
            .header("range")
            .strip_prefix("bytes=")
            .and_then(|range| range.strip_suffix('-')?.parse::<usize>().ok());
        let reply = match from {
            Some(from) => Reply::new(206, &bytes[from..]).header(
                "Content-Range",
                format!("bytes {from}-{}/{}", bytes.len() - 1, bytes.len()),
            ),
            None => Reply::new(200, bytes.clone()),
        };
        let is_manifest = request.path.contains("/manifests/");
        let reply = if is_manifest {
            reply.header("Docker-Content-Digest", Digest::sha256(bytes).as_str())
        } else {
            reply
        };
        reply.header("Content-Type", media_type.clone())
    }
}

async fn read_request(stream: &mut BufReader<impl Stream>) -> Option<RecordedRequest> {
    let mut line = String::new();
    stream.read_line(&mut line).await.ok()?;
    let mut words = line.split(' ').map(str::to_owned);
    let method = words.next()?;
    let path = words.next()?;
    let mut headers = HashMap::new();
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).await.ok()?;
        let Some((name, value)) = line.trim_end().split_once(": ") else {
            break;
        };
        headers.insert(name.to_ascii_lowercase(), value.to_owned());
    }
    let length: usize = headers
        .get("content-length")
        .and_then(|length| length.parse().ok())
        .unwrap_or(0);
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.ok()?;
    let mut is_chunked = headers.contains_key("transfer-encoding");
    while is_chunked {
        let mut line = String::new();
        stream.read_line(&mut line).await.ok()?;
        let mut chunk = vec![0; usize::from_str_radix(line.trim(), 16).ok()? + 2];
        stream.read_exact(&mut chunk).await.ok()?;
        body.extend(&chunk[..chunk.len() - 2]);
        is_chunked = chunk.len() > 2;
    }
    Some(RecordedRequest {
        method,
        path,
        headers,
        body: String::from_utf8_lossy(&body).into_owned(),
    })
}
