//! Checks a repository out with the host's `git`, and reads the files into a context.
//!
//! `git` gets none of the host's Git configuration and none of its SSH keys. A token exists only in the environment of
//! `git`, which sends it only to the repository's own server.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustix::process::{Pid, Signal, kill_process_group};
use shoal_image::archive::{Entry, EntryKind, Root};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};

use super::source::{GitSource, is_hexadecimal};
use crate::context::Context;
use crate::error::{BuildError, ErrorKind};
use crate::limits::{GIT_OUTPUT_BYTES_MAX, GIT_TIMEOUT};
use crate::paths::join;
use crate::remote::{is_http, redact};
use crate::request::ClientServices;
use crate::resources::{BuildResources, blocking};
use crate::select::{Query, Tree, select, unreadable};
use crate::spool::Spool;
use crate::ssh_agent::AgentSocket;

/// Checks the source out and returns its files as a context. Dropping the future kills `git`.
pub(crate) async fn fetch(
    resources: &BuildResources,
    source: &GitSource,
    client: Arc<dyn ClientServices>,
) -> Result<Context, BuildError> {
    let directory = resources.images.temp_dir()?;
    let mut git = Git::new(directory.path().join("checkout"))?;
    for (name, value) in resources.images.proxy_variables() {
        git.environment.push((name.into(), value.into()));
    }
    if let Some(header) = authorization(source, &*client).await? {
        let scheme = source.remote.split(':').next().unwrap_or_default();
        let section = format!("http.{scheme}://{}/", source.authority());
        git.settings
            .push((format!("{section}.extraHeader"), format!("Authorization: {header}")));
        // Redirects are turned off, because git would send the header to the new server.
        git.settings
            .push((format!("{section}.followRedirects"), "false".to_owned()));
    }
    // A submodule may need the SSH agent even if the repository does not.
    let agent = AgentSocket::open(resources, client, "default").await?;
    if let Some(agent) = &agent {
        git.environment
            .push(("SSH_AUTH_SOCK".into(), agent.short_path().into()));
    }
    let in_repository = |error: BuildError| BuildError {
        message: format!("failed to fetch {}: {}", source.remote, error.message),
        ..error
    };
    git.check_out(source).await.map_err(in_repository)?;

    let file = resources.temp_file()?;
    let owned_source = source.clone();
    let read = blocking(move || {
        let context = read_checkout(&git.directory, &owned_source, file);
        drop(directory);
        context
    });
    read.await.map_err(in_repository)
}

/// Returns the value of the `Authorization` header. It comes from the login in the URL, or else, as in BuildKit, from
/// the first of these secrets that the client has: `GIT_AUTH_HEADER.HOST`, `GIT_AUTH_TOKEN.HOST`, `GIT_AUTH_HEADER` and
/// `GIT_AUTH_TOKEN`.
async fn authorization(source: &GitSource, client: &dyn ClientServices) -> Result<Option<String>, BuildError> {
    let basic = |login: &str| format!("Basic {}", STANDARD.encode(login));
    if source.login.is_some() || !is_http(&source.remote) {
        return Ok(source.login.as_deref().map(basic));
    }
    for suffix in [format!(".{}", source.authority()), String::new()] {
        for kind in ["HEADER", "TOKEN"] {
            let id = format!("GIT_AUTH_{kind}{suffix}");
            let Some(secret) = client.secret(&id).await? else {
                continue;
            };
            let text = str::from_utf8(secret.reveal()).ok().map(str::trim);
            let Some(text) = text.filter(|text| !text.contains(char::is_control)) else {
                return Err(BuildError::invalid(format!("the secret {id} must be one line of text")));
            };
            return Ok(Some(if kind == "HEADER" {
                text.to_owned()
            } else {
                basic(&format!("x-access-token:{text}"))
            }));
        }
    }
    Ok(None)
}

/// Runs commands in one working tree.
struct Git {
    directory: PathBuf,
    environment: Vec<(OsString, OsString)>,
    settings: Vec<(String, String)>,
}

impl Git {
    fn new(directory: PathBuf) -> Result<Self, BuildError> {
        fs::create_dir(&directory).map_err(BuildError::io("create a directory for the checkout"))?;
        let mut environment: Vec<_> = std::env::vars_os()
            .filter(|(name, _)| INHERITED.iter().any(|known| name == known))
            .collect();
        environment.extend(ENVIRONMENT.map(|(name, value)| (name.into(), value.into())));
        Ok(Self {
            directory,
            environment,
            settings: SETTINGS.map(|(name, value)| (name.into(), value.into())).into(),
        })
    }

    async fn check_out(&self, source: &GitSource) -> Result<(), BuildError> {
        self.run(&["init", "--quiet"]).await?;
        self.run(&["remote", "add", "--", "origin", &source.remote]).await?;
        let revision = self.fetch_revision(&source.reference).await?;
        // For an annotated tag, these are the IDs of the tag and of its commit.
        let ids = self
            .run(&["rev-parse", revision, &format!("{revision}^{{commit}}")])
            .await?;
        let commit = ids.lines().last().unwrap_or_default();
        // An empty checksum matches any ID.
        if !ids.lines().any(|id| id.starts_with(&source.checksum)) {
            return Err(BuildError::invalid(format!(
                "expected checksum to match {}, got {commit}",
                source.checksum
            )));
        }
        self.run(&["checkout", "--quiet", "--detach", commit]).await?;
        if !source.skips_submodules && self.directory.join(".gitmodules").exists() {
            // Submodules are fetched with their history, because in a shallow fetch some servers give out only the tips
            // of branches.
            self.run(&["submodule", "--quiet", "update", "--init", "--recursive"])
                .await?;
        }
        if source.keep_git_dir {
            // Removes the files' times from the index, so that the same commit hits the cache.
            self.run(&["read-tree", "HEAD"]).await?;
        }
        Ok(())
    }

    /// Fetches the ref, without its history if possible. Returns the name by which later commands can refer to it.
    async fn fetch_revision<'a>(&self, reference: &'a str) -> Result<&'a str, BuildError> {
        let remote_ref = if reference.is_empty() { "HEAD" } else { reference };
        let refspec = format!("{remote_ref}:{FETCHED}");
        let shallow_fetch = ["fetch", "--quiet", "--depth=1", "--", "origin", refspec.as_str()];
        let Err(error) = self.run(&shallow_fetch).await else {
            return Ok(FETCHED);
        };
        // An abbreviated commit can be found only in the whole history.
        if is_hexadecimal(reference) {
            self.run(&["fetch", "--quiet", "--tags", "origin"]).await?;
            return Ok(reference);
        }
        // A server of static files does not support shallow fetches, so the ref is fetched with its history.
        if error.message.contains("shallow") {
            self.run(&["fetch", "--quiet", "--", "origin", &refspec]).await?;
            return Ok(FETCHED);
        }
        Err(error)
    }

    /// Builds a `git` command that has its own process group, and gets the settings through its environment.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("git");
        command.args(arguments).current_dir(&self.directory).process_group(0);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
            .env_clear()
            .envs(self.environment.clone())
            .env("GIT_CONFIG_COUNT", self.settings.len().to_string());
        for (index, (key, value)) in self.settings.iter().enumerate() {
            command
                .env(format!("GIT_CONFIG_KEY_{index}"), key)
                .env(format!("GIT_CONFIG_VALUE_{index}"), value);
        }
        command
    }

    /// Runs `git` with these arguments, and returns its standard output. A failure quotes its standard error.
    async fn run(&self, arguments: &[&str]) -> Result<String, BuildError> {
        let child = self.command(arguments).spawn().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => BuildError::unsupported("the daemon's host has no git: install it"),
            _ => BuildError::io("run git")(error),
        })?;
        let mut group = ProcessGroup(child);
        let finished = tokio::time::timeout(GIT_TIMEOUT, group.finish())
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()));
        let Finished { status, output, errors } = finished.map_err(BuildError::io("run git"))?;
        if status.success() {
            return Ok(output);
        }
        let reason = redact(&errors).split_whitespace().collect::<Vec<_>>().join(" ");
        let hint = HINTS
            .iter()
            .find(|(symptom, _)| reason.contains(symptom))
            .map_or("", |(_, hint)| hint);
        Err(BuildError::new(
            ErrorKind::System,
            format!("git {}: {reason}{hint}", arguments[0]),
        ))
    }
}

/// Kills `git` and its helpers when it is dropped before `git` has been reaped.
struct ProcessGroup(Child);

/// The exit status of `git`, and the start of its standard output and standard error.
struct Finished {
    status: ExitStatus,
    output: String,
    errors: String,
}

impl ProcessGroup {
    async fn finish(&mut self) -> io::Result<Finished> {
        let Self(child) = self;
        let (output, errors) = tokio::try_join!(read_start(child.stdout.take()), read_start(child.stderr.take()))?;
        let status = child.wait().await?;
        Ok(Finished { status, output, errors })
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _already_gone = kill_process_group(leader, Signal::KILL);
        }
    }
}

/// Reads a pipe to its end, and returns only the first `GIT_OUTPUT_BYTES_MAX` bytes, with `...` if there were more.
async fn read_start(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<String> {
    let mut pipe = pipe.ok_or(io::ErrorKind::BrokenPipe)?;
    let mut start = Vec::new();
    (&mut pipe).take(GIT_OUTPUT_BYTES_MAX).read_to_end(&mut start).await?;
    if tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await? > 0 {
        start.extend(b"...");
    }
    Ok(String::from_utf8_lossy(&start).into_owned())
}

/// Copies the source's subdirectory of the checkout into a context that is stored in `file`. Blocks. A symlink in the
/// subdirectory's path is resolved inside the checkout.
fn read_checkout(directory: &Path, source: &GitSource, file: File) -> Result<Context, BuildError> {
    let root = Root::open(directory).map_err(BuildError::io("open the checkout"))?;
    let excludes = if source.keep_git_dir {
        Vec::new()
    } else {
        vec!["**/.git".to_owned()]
    };
    let query = Query {
        excludes,
        ..Query::literal(&source.subdirectory)
    };
    let selection = select(&root, &query)?.pop();
    let Some(selection) = selection.filter(|selection| selection.top.kind == EntryKind::Directory) else {
        return Err(BuildError::invalid(format!(
            "{:?} is not a directory",
            source.subdirectory
        )));
    };
    let mut spool = Spool::new(file);
    for entry in selection.contents {
        let path = join(&selection.top.path, &entry.path);
        // Git records only whether a file is executable. The rest of its mode comes from the daemon's umask, so it is
        // replaced with a fixed one.
        let is_executable = entry.mode & 0o100 != 0;
        let mode = if entry.kind == EntryKind::Symlink {
            0o777
        } else if is_executable {
            0o755
        } else {
            0o644
        };
        let entry = Entry {
            mode,
            xattrs: Vec::new(),
            ..entry
        };
        if entry.kind == EntryKind::File {
            spool.add(entry, Tree::open(&root, &path).map_err(unreadable(&path))?)?;
        } else {
            spool.add(entry, io::empty())?;
        }
    }
    spool.finish()
}

/// The local ref that receives the fetched commit.
const FETCHED: &str = "refs/build/source";
/// The variables that `git` inherits from the daemon.
const INHERITED: [&str; 4] = ["PATH", "SSL_CERT_FILE", "SSL_CERT_DIR", "GIT_SSL_CAINFO"];
const ENVIRONMENT: [(&str, &str); 6] = [
    ("GIT_ALLOW_PROTOCOL", "http:https:ssh:git"),
    ("GIT_CONFIG_NOSYSTEM", "1"),
    ("GIT_TEMPLATE_DIR", ""),
    ("GIT_TERMINAL_PROMPT", "0"),
    ("GIT_SSH_COMMAND", SSH),
    ("HOME", "/dev/null"),
];
/// The SSH command for `git`. If /etc/ssh/ssh_known_hosts lists a server, the server must present that key. As in
/// BuildKit, any other server is accepted.
const SSH: &str = "ssh -F /dev/null -o BatchMode=yes -o IdentityFile=none -o LogLevel=ERROR \
                   -o StrictHostKeyChecking=accept-new -o UserKnownHostsFile=/dev/null";
const SETTINGS: [(&str, &str); 3] = [
    ("core.hooksPath", "/dev/null"),
    ("core.logAllRefUpdates", "false"),
    ("maintenance.auto", "false"),
];
/// Texts in the errors of `git`, each with the advice that is appended. `returned error: 30` matches HTTP redirects.
const HINTS: [(&str, &str); 3] = [
    (
        "could not read Username",
        " (pass a valid token with --secret id=GIT_AUTH_TOKEN)",
    ),
    (
        "Permission denied (publickey",
        " (pass an agent with the right key with --ssh default)",
    ),
    (
        "returned error: 30",
        " (a token does not follow redirects: use the repository's new URL)",
    ),
];
