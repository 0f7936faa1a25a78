//! Serves the page's files, which `build.rs` collects from `ctl/ui/page` and compiles into the program.

use axum::extract::Path;
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};

use crate::failure::Failure;

/// The path, content type and content of each file.
const ASSETS: &[(&str, &str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/assets.rs"));

pub(crate) async fn asset(Path(path): Path<String>) -> Result<Response, Failure> {
    file(&path)
}

/// Answers the requests that match no route. The page chooses its screen from the path.
pub(crate) async fn page(method: Method, uri: Uri) -> Result<Response, Failure> {
    if matches!(method, Method::GET | Method::HEAD) && !uri.path().starts_with("/api/") {
        file("index.html")
    } else {
        Err(Failure::new(StatusCode::NOT_FOUND, "page not found"))
    }
}

fn file(path: &str) -> Result<Response, Failure> {
    let found = ASSETS.iter().find(|(name, ..)| *name == path);
    let (_, content_type, bytes) = found.ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, "file not found"))?;
    Ok(([(CONTENT_TYPE, *content_type)], *bytes).into_response())
}
