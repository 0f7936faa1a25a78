//! A blocking HTTP client for a test daemon's API, which keeps its connection open between requests.

use std::error::Error;
use std::fmt::Debug;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, bind, connect, socket};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::Value;

use crate::in_netns;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Half of the time after which the daemon closes an idle connection.
const IDLE_MAX: Duration = Duration::from_secs(30);

type Fallible<T> = Result<T, Box<dyn Error + Send + Sync>>;

trait Stream: Read + Write + Debug {}
impl<T: Read + Write + Debug> Stream for T {}

#[derive(Debug)]
enum Endpoint {
    Unix(PathBuf),
    Tls {
        namespace: PathBuf,
        port: u16,
        config: Arc<ClientConfig>,
    },
}

#[derive(Debug)]
pub struct Api {
    endpoint: Endpoint,
    source: Ipv4Addr,
    /// The open connection, and when it was last used.
    idle: Option<(BufReader<Box<dyn Stream>>, Instant)>,
}

#[derive(Debug)]
pub struct Response {
    /// Zero if there was no response. The body then holds the error.
    pub status: u16,
    pub body: String,
}

impl Response {
    #[must_use]
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Asserts that the request succeeded. Returns the body, or null if that is not JSON.
    #[track_caller]
    pub fn ok(&self) -> Value {
        assert!(self.is_success(), "{self:?}");
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

impl Api {
    #[must_use]
    pub fn unix(path: PathBuf) -> Self {
        Self {
            endpoint: Endpoint::Unix(path),
            source: Ipv4Addr::LOCALHOST,
            idle: None,
        }
    }

    /// Uses a loopback port in a host's namespace. `credentials` has `CA`, and optionally `Certificate` and `Key`, in PEM.
    #[must_use]
    pub fn tls(namespace: PathBuf, port: u16, credentials: &Value) -> Self {
        let config = Arc::new(tls_config(credentials).expect("invalid credentials"));
        Self {
            endpoint: Endpoint::Tls {
                namespace,
                port,
                config,
            },
            source: Ipv4Addr::LOCALHOST,
            idle: None,
        }
    }

    /// Sends the following requests from the next address in 127.0.0.0/8.
    pub fn change_address(&mut self) {
        self.source = Ipv4Addr::from_bits(self.source.to_bits() + 1);
        self.idle = None;
    }

    pub fn get(&mut self, path: &str) -> Response {
        self.send("GET", path, "")
    }

    pub fn post(&mut self, path: &str, body: &Value) -> Response {
        self.send("POST", path, &body.to_string())
    }

    pub fn send(&mut self, method: &str, path: &str, body: &str) -> Response {
        self.exchange(method, path, body, false)
            .unwrap_or_else(|error| Response {
                status: 0,
                body: error.to_string(),
            })
    }

    /// Like [`Api::send`], but closes the connection instead of reading a successful response, which may never end.
    pub fn probe_stream(&mut self, method: &str, path: &str, body: &str) -> Response {
        self.exchange(method, path, body, true)
            .unwrap_or_else(|error| Response {
                status: 0,
                body: error.to_string(),
            })
    }

    fn exchange(&mut self, method: &str, path: &str, body: &str, is_endless: bool) -> Fallible<Response> {
        let mut stream = match self.idle.take() {
            Some((stream, since)) if since.elapsed() < IDLE_MAX => stream,
            _ => BufReader::new(self.connect()?),
        };
        let headers = format!(
            "Host: test\r\nContent-Type: application/json\r\nContent-Length: {}",
            body.len()
        );
        stream
            .get_mut()
            .write_all(format!("{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes())?;
        stream.get_mut().flush()?;
        let mut head = String::new();
        while stream.read_line(&mut head)? > 2 {}
        head.make_ascii_lowercase();
        let status: u16 = head
            .split(' ')
            .nth(1)
            .ok_or("the daemon closed the connection")?
            .parse()?;
        if is_endless && status < 300 {
            return Ok(Response {
                status,
                body: String::new(),
            });
        }
        let body = if method == "HEAD" {
            Vec::new()
        } else {
            read_body(&mut stream, &head)?
        };
        if !head.contains("connection: close") {
            self.idle = Some((stream, Instant::now()));
        }
        Ok(Response {
            status,
            body: String::from_utf8_lossy(&body).into_owned(),
        })
    }

    fn connect(&self) -> Fallible<Box<dyn Stream>> {
        match &self.endpoint {
            Endpoint::Unix(path) => {
                let stream = UnixStream::connect(path)?;
                stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
                Ok(Box::new(stream))
            }
            Endpoint::Tls {
                namespace,
                port,
                config,
            } => {
                // A socket stays in the namespace in which it was created.
                let create = || socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None);
                let stream = TcpStream::from(in_netns(namespace, create)?);
                bind(stream.as_raw_fd(), &SockaddrIn::from(SocketAddrV4::new(self.source, 0)))?;
                connect(stream.as_raw_fd(), &SockaddrIn::new(127, 0, 0, 1, *port))?;
                stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
                stream.set_nodelay(true)?;
                let session = ClientConnection::new(Arc::clone(config), ServerName::try_from("localhost")?)?;
                Ok(Box::new(StreamOwned::new(session, stream)))
            }
        }
    }
}

fn read_body(stream: &mut impl BufRead, head: &str) -> Fallible<Vec<u8>> {
    if !head.contains("transfer-encoding: chunked") {
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "))
            .unwrap_or("0");
        let mut body = vec![0; length.parse()?];
        stream.read_exact(&mut body)?;
        return Ok(body);
    }
    let mut body = Vec::new();
    loop {
        let mut line = String::new();
        stream.read_line(&mut line)?;
        let length = usize::from_str_radix(line.trim(), 16)?;
        let mut chunk = vec![0; length + "\r\n".len()];
        stream.read_exact(&mut chunk)?;
        if length == 0 {
            return Ok(body);
        }
        body.extend_from_slice(&chunk[..length]);
    }
}

fn tls_config(credentials: &Value) -> Fallible<ClientConfig> {
    let [ca, certificate, key] =
        ["CA", "Certificate", "Key"].map(|name| credentials[name].as_str().unwrap_or_default().as_bytes());
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca)?)?;
    let builder = ClientConfig::builder_with_provider(Arc::new(shoal_tls::provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    if key.is_empty() {
        return Ok(builder.with_no_client_auth());
    }
    Ok(builder.with_client_auth_cert(
        vec![CertificateDer::from_pem_slice(certificate)?],
        PrivateKeyDer::from_pem_slice(key)?,
    )?)
}
