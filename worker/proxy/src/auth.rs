//! Basic authentication against an htpasswd file with bcrypt hashes.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use base64::Engine;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use ring::digest::{SHA256, digest};
use shoal_spawn::spawn_blocking;
use tokio::sync::Semaphore;

use crate::limits::PASSWORD_CHECKS_MAX;
use crate::lock;

/// One hash is computed at a time, so that guessing cannot take the cores from other requests.
static HASHER: Semaphore = Semaphore::const_new(1);

/// The users of one htpasswd file.
#[derive(Debug)]
pub(crate) struct Users {
    /// The bcrypt hash of each user's password.
    hashes: HashMap<String, String>,
    /// The digest of the credentials that each user was last admitted with.
    admitted: Mutex<HashMap<String, Vec<u8>>>,
    /// Limits the requests that wait for their password to be hashed.
    waiting: Semaphore,
}

impl Users {
    pub(crate) fn parse(file: &[u8]) -> Arc<Self> {
        let text = String::from_utf8_lossy(file);
        let lines = text
            .trim_start_matches('\u{feff}')
            .lines()
            .map(str::trim)
            .filter(|line| !line.starts_with('#'));
        let hashes = lines
            .filter_map(|line| line.split_once(':'))
            .map(|(user, hash)| (user.to_owned(), hash.to_owned()))
            .collect();
        Arc::new(Self {
            hashes,
            admitted: Mutex::default(),
            waiting: Semaphore::new(PASSWORD_CHECKS_MAX),
        })
    }

    /// Admits a request by its `Authorization` header. Credentials that were admitted before need no new bcrypt hash.
    pub(crate) async fn check(&self, authorization: Option<HeaderValue>) -> Result<(), StatusCode> {
        let credentials = authorization
            .as_ref()
            .and_then(decode)
            .ok_or(StatusCode::UNAUTHORIZED)?;
        let (user, password) = credentials.split_once(':').ok_or(StatusCode::UNAUTHORIZED)?;
        let digest = digest(&SHA256, credentials.as_bytes());
        let was_admitted_before = || {
            lock(&self.admitted)
                .get(user)
                .is_some_and(|known| known == digest.as_ref())
        };
        if was_admitted_before() {
            return Ok(());
        }
        let _queue_permit = self.waiting.try_acquire().map_err(|_| StatusCode::TOO_MANY_REQUESTS)?;
        let hasher_permit = HASHER.acquire().await;
        // Another request may have verified the same credentials during the wait.
        if was_admitted_before() {
            return Ok(());
        }
        // An unknown user's password is checked against another user's hash, so that the response time does not reveal
        // which users exist. The request is refused below in any case.
        let hash = self
            .hashes
            .get(user)
            .or(self.hashes.values().next())
            .cloned()
            .unwrap_or_default();
        let password = password.to_owned();
        // The blocking thread holds the permit, so that the next hash waits for this one even if the client leaves.
        let hashing = spawn_blocking(move || (bcrypt::verify(password, &hash).unwrap_or(false), hasher_permit));
        let (password_matches, _hasher_permit) = hashing.await.map_err(|_| StatusCode::UNAUTHORIZED)?;
        if !password_matches || !self.hashes.contains_key(user) {
            return Err(StatusCode::UNAUTHORIZED);
        }
        lock(&self.admitted).insert(user.to_owned(), digest.as_ref().to_vec());
        Ok(())
    }
}

/// Returns the `USER:PASSWORD` in a header of the Basic scheme.
fn decode(header: &HeaderValue) -> Option<String> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let bytes = base64::engine::general_purpose::STANDARD.decode(encoded.trim()).ok()?;
    String::from_utf8(bytes).ok()
}
