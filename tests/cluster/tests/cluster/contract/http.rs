//! Sends one HTTP request to a test daemon's socket. Unlike curl, it returns as soon as a connection is upgraded.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Response {
    pub(super) status: String,
    /// The names are in lower case.
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: Vec<u8>,
}

pub(super) fn send(socket: &Path, method: &str, path: &str, headers: &[&str], body: &[u8]) -> io::Result<Response> {
    let path = path.replace('"', "%22").replace('{', "%7B").replace('}', "%7D");
    let mut head = format!(
        "{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n",
        body.len()
    );
    for header in headers {
        head.push_str(&format!("{header}\r\n"));
    }
    let is_upgrade = headers.iter().any(|header| header.starts_with("Upgrade:"));
    head.push_str(if is_upgrade {
        "Connection: Upgrade\r\n\r\n"
    } else {
        "Connection: close\r\n\r\n"
    });
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(&[head.as_bytes(), body].concat())?;

    let mut reader = BufReader::new(stream);
    let status = read_line(&mut reader)?.split(' ').nth(1).unwrap_or_default().to_owned();
    let mut response = Response {
        status,
        ..Response::default()
    };
    while let Some((name, value)) = read_line(&mut reader)?.split_once(':') {
        response.headers.insert(name.to_lowercase(), value.trim().to_owned());
    }
    if method == "HEAD" || response.status == "101" {
        return Ok(response);
    }
    if response.headers.contains_key("transfer-encoding") {
        response.body = read_chunks(&mut reader)?;
    } else {
        let length = response
            .headers
            .get("content-length")
            .and_then(|text| text.parse().ok());
        reader
            .take(length.unwrap_or(u64::MAX))
            .read_to_end(&mut response.body)?;
    }
    Ok(response)
}

fn read_chunks(reader: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let length = u64::from_str_radix(&read_line(reader)?, 16).map_err(io::Error::other)?;
        if length == 0 {
            return Ok(body);
        }
        reader.take(length).read_to_end(&mut body)?;
        read_line(reader)?;
    }
}

fn read_line(reader: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    reader.read_line(&mut line)?;
    Ok(line.trim_end().to_owned())
}
