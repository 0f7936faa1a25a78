//! Sends the same requests through the proxy and through nginx, and compares what the task and the client get.

use std::collections::BTreeMap;
use std::process::{Child, Command};
use std::time::Duration;

use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::sleep;

use crate::fixture::{Proxy, Wire, get};

/// The usual settings of a reverse proxy.
const CONFIGURATION: &str = "
daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {
        listen unix:SOCKET;
        location / {
            proxy_pass http://TASK; proxy_http_version 1.1; proxy_buffer_size 16k; proxy_buffers 8 16k;
            proxy_set_header Host $http_host; proxy_redirect off;
        }
    }
}";

/// These belong to one hop, or are added by only one of the two. The bodies are compared instead of their framing.
const IGNORED: &str = "connection content-length date server transfer-encoding \
    x-forwarded-for x-forwarded-host x-forwarded-proto x-real-ip";

const NO_CONTENT: &str = "HTTP/1.1 204 No Content\nConnection: close\n\n";

struct Nginx {
    directory: TempDir,
    process: Child,
}

impl Nginx {
    fn start(proxy: &Proxy) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("http");
        let text = CONFIGURATION
            .replace("SOCKET", socket.to_str().unwrap())
            .replace("TASK", &proxy.task(1).to_string());
        std::fs::write(directory.path().join("nginx.conf"), text).unwrap();
        let process = Command::new("/usr/sbin/nginx")
            .args(["-e", "error.log", "-c", "nginx.conf", "-p"])
            .arg(directory.path())
            .spawn()
            .expect("nginx is missing: run tests/scripts/install-packages.sh");
        Self { directory, process }
    }

    async fn connect(&mut self) -> UnixStream {
        loop {
            if let Ok(stream) = UnixStream::connect(self.directory.path().join("http")).await {
                return stream;
            }
            assert_eq!(self.process.try_wait().unwrap(), None, "nginx has exited");
            // tidy: allow sleep-in-test: nginx does not announce that it listens.
            sleep(Duration::from_millis(10)).await;
        }
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

/// A request or response, without what may differ between two correct proxies.
#[derive(Debug, Default, PartialEq)]
struct Message {
    /// The request line, or the status code.
    start: String,
    headers: BTreeMap<String, Vec<String>>,
    body: String,
}

impl Message {
    fn parse(head: &str, body: &str) -> Self {
        let mut lines = head.lines();
        let first = lines.next().unwrap();
        let start = if first.starts_with("HTTP/") {
            &first[9..12]
        } else {
            first
        };
        let mut message = Self {
            start: start.to_owned(),
            body: body.to_owned(),
            ..Self::default()
        };
        for (name, value) in lines.filter_map(|line| line.split_once(':')) {
            message
                .headers
                .entry(name.to_ascii_lowercase())
                .or_default()
                .push(value.trim().to_owned());
        }
        if message.headers.contains_key("transfer-encoding") {
            message.body = body.lines().skip(1).step_by(2).collect();
        }
        message
            .headers
            .retain(|name, _| !IGNORED.split(' ').any(|ignored| ignored == name));
        message
    }
}

async fn answer(mut task: Wire, response: &str) -> Message {
    let head = task.head().await;
    let mut body = String::new();
    if head.contains("chunked") {
        body = task.read_until("0\n\n").await;
    } else if let Some(length) = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")) {
        (&mut task.0)
            .take(length.parse().unwrap())
            .read_to_string(&mut body)
            .await
            .unwrap();
    }
    task.write(response).await;
    Message::parse(&head, &body)
}

/// Returns what the task got, if anything, and what the client got. Of a proxy's own response, only the status counts.
async fn exchange(
    proxy: &mut Proxy,
    mut client: impl AsyncRead + AsyncWrite + Unpin,
    request: &str,
    response: &str,
) -> (Option<Message>, Message) {
    let request = request.replacen('\n', "\nConnection: close\n", 1).replace('\n', "\r\n");
    client.write_all(request.as_bytes()).await.unwrap();
    let mut received = None;
    let mut text = String::new();
    let task = async {
        received = Some(answer(proxy.accept().await.1, response).await);
        sleep(Duration::from_secs(30)).await;
    };
    tokio::select! {
        _ = client.read_to_string(&mut text) => {}
        () = task => panic!("no response to {request}"),
    }
    let (head, body) = text
        .trim_start_matches("HTTP/1.1 100 Continue\r\n\r\n")
        .split_once("\r\n\r\n")
        .unwrap();
    let mut reply = Message::parse(head, body);
    if received.is_none() || reply.start == "502" {
        reply = Message {
            start: reply.start,
            ..Message::default()
        };
    }
    (received, reply)
}

fn requests() -> Vec<String> {
    let targets = r#"/ /a/b/ /bucket//key // //a /fetch/https://example.com/a.png /a%7Eb /a%7eb /%41 /a%2Fb /a%2fb /a%20b /a+b
        /100%25 /a/./b /a/../b /a/%2e%2e/b /a/. /a/.. /... /.env /a;v=1/b /a\b /a:b@c /a,b=c&d /(a)*!$' /a[0] /a|b^c /{"a"}
        /é /%C3%A9 /%E9 /? /?? /?a /?a=1&a=2 /?a=%20+b /?a=/../b//c /?a[]=1 /?a=100% /?a=%zz /?a={b}|^\` /?é=é /?a=%00"#;
    let long = format!("Cookie: a={}\n", "b".repeat(7000));
    let many: String = (0..90).map(|number| format!("H{number}: {number}\n")).collect();
    let headers = [
        "Accept: a\nAccept: b\n",
        "Cookie: a=1\nCookie: b=2\n",
        "lower: a\nUPPER: B\n",
        "Padded: \t a  b \t \nTight:a\nEmpty:\n",
        "Text: é \"<>\"\n",
        "Authorization: Bearer a\n",
        "Range: bytes=0-1,5-\nIf-None-Match: W/\"a\"\nAccept-Encoding: gzip, br\n",
        "Keep-Alive: timeout=5\nTE: gzip\n",
        "Upgrade: h2c\n",
        "Host: other.test\n",
        "Content-Length: -1\n",
        "Content-Length: 1\nContent-Length: 2\n",
        "Bad Name: a\n",
        &long,
        &many,
    ];
    let mut all: Vec<String> = targets.split_whitespace().map(|target| get(target, "")).collect();
    all.extend(headers.map(|headers| get("/", headers)));
    all.push(get(&format!("/{}", "a".repeat(7000)), ""));
    for method in [
        "GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "PROPFIND", "PURGE", "M-SEARCH",
    ] {
        for rest in [
            "\n",
            "Content-Length: 0\n\n",
            "Content-Length: 5\n\n\"<a>\"",
            "Expect: 100-continue\nContent-Length: 1\n\na",
            "Transfer-Encoding: Chunked\n\n2;a=b\nab\n1\nc\n0\n\n",
        ] {
            all.push(format!("{method} / HTTP/1.1\nHost: shop.test\n{rest}"));
        }
    }
    let whole = [
        "HEAD / HTTP/1.1\nHost: shop.test\n\n",
        "GET / HTTP/1.0\nHost: shop.test\n\n",
        "GET / HTTP/1.1\nHost: SHOP.test.:8080\n\n",
        "GET http://shop.test/a//b?c HTTP/1.1\nHost: shop.test\n\n",
        "GET / HTTP/1.1\n\n",
        "GET a HTTP/1.1\nHost: shop.test\n\n",
        "GET /a b HTTP/1.1\nHost: shop.test\n\n",
        "POST / HTTP/1.1\nHost: shop.test\nContent-Length: 5\nTransfer-Encoding: chunked\n\n0\n\n",
    ];
    all.extend(whole.map(str::to_owned));
    all
}

fn responses() -> Vec<String> {
    let cookies: String = (0..120).map(|number| format!("Set-Cookie: c{number}=1\n")).collect();
    let policy = format!("Content-Security-Policy: {}\n", "a".repeat(12_000));
    [
        "HTTP/1.1 200 OK\nContent-Length: 2\n\nab",
        "HTTP/1.1 200\nContent-Length: 2\n\nab",
        "HTTP/1.0 200 OK\n\nuntil the end",
        "HTTP/1.1 200 OK\nTransfer-Encoding: chunked\n\n1\na\n2;b\nbc\n0\n\n",
        "HTTP/1.1 200 OK\nContent-Encoding: gzip\nContent-Type: a/b\nText: é\nEmpty:\nContent-Length: 1\n\na",
        "HTTP/1.1 206 Partial Content\nContent-Range: bytes 0-0/9\nContent-Length: 1\n\na",
        "HTTP/1.1 302 Found\nLocation: //other.test/a//b\nContent-Length: 0\n\n",
        "HTTP/1.1 304 Not Modified\nETag: \"a\"\nContent-Length: 9\n\n",
        "HTTP/1.1 401 Unauthorized\nWWW-Authenticate: A\nWWW-Authenticate: B\nContent-Length: 0\n\n",
        "HTTP/1.1 503 Busy\nRetry-After: 1\nKeep-Alive: timeout=5\nContent-Length: 4\n\nbusy",
        "HTTP/1.1 799 Odd\nContent-Length: 0\n\n",
        "",
        &format!("HTTP/1.1 200 OK\n{cookies}Content-Length: 0\n\n"),
        &format!("HTTP/1.1 200 OK\n{policy}Content-Length: 0\n\n"),
    ]
    .map(|response| response.replacen('\n', "\nConnection: close\n", 1))
    .into()
}

#[tokio::test]
async fn tasks_and_clients_get_the_same_as_through_nginx() {
    let mut proxy = Proxy::start("http://shop.test").await;
    let mut nginx = Nginx::start(&proxy);
    let requests = requests().into_iter().map(|request| (request, NO_CONTENT.to_owned()));
    let responses = responses().into_iter().map(|response| (get("/", ""), response));
    let mut differences = Vec::new();
    let mut forwarded = 0;
    for (request, response) in requests.chain(responses) {
        let expected = exchange(&mut proxy, nginx.connect().await, &request, &response).await;
        let client = TcpStream::connect(proxy.http).await.unwrap();
        let actual = exchange(&mut proxy, client, &request, &response).await;
        forwarded += usize::from(expected.0.is_some());
        if actual != expected {
            differences.push(format!(
                "{request:?}, {response:?}\n  nginx: {expected:?}\n  proxy: {actual:?}"
            ));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(forwarded > 100, "only {forwarded} requests reached the task");

    // RFC 9112 requires this, but nginx 1.22 passes the response on.
    let ambiguous = "HTTP/1.1 200 OK\nContent-Length: 1\nContent-Length: 2\n\nab";
    let client = TcpStream::connect(proxy.http).await.unwrap();
    assert_eq!(
        exchange(&mut proxy, client, &get("/", ""), ambiguous).await.1.start,
        "502"
    );
}
