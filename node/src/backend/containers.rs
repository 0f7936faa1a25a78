//! API backend for this node's containers and exec sessions.

use std::sync::Arc;

use futures_util::{StreamExt, TryFutureExt};
use shoal_api::types::{
    ContainerInspect, ContainerSummary, ExecCreateRequest, ExecInspect, ExecProcessConfig, ExecStartRequest,
};
use shoal_api::{
    ApiError, ContainerBackend, ContainerListQuery, ErrorKind, ExecOutput, ExecStarted, ExecStreams, LogFeed,
    LogRecord, LogsQuery, OutputStream, TerminalSize,
};
use shoal_boxed_async::boxed_async;
use shoal_engine::{self as container, ContainerError, ExecRequest, LogQuery};
use shoal_runtime::client::KeeperError;
use shoal_runtime::failure::Failure;
use shoal_spawn::spawn_blocking;
use shoal_volume::VolumeError;
use shoal_worker::WorkerHandle;

use super::images::{bytes, image_error};
use super::logs::{log_pattern, nanoseconds};
use super::networks::network_error;
use crate::convert;
use crate::settings::Settings;

/// Reads this node's containers, and runs execs in them.
pub(super) struct Containers {
    pub(super) settings: Arc<Settings>,
    pub(super) worker: WorkerHandle,
}

#[boxed_async]
impl ContainerBackend for Containers {
    async fn list_containers(&self, query: ContainerListQuery) -> Result<Vec<ContainerSummary>, ApiError> {
        self.container_list(query).await
    }

    async fn inspect_container(&self, id: &str, size: bool) -> Result<ContainerInspect, ApiError> {
        self.container_details(id, size).await
    }

    async fn container_logs(&self, id: &str, query: LogsQuery) -> Result<LogFeed, ApiError> {
        let is_running = self
            .worker
            .containers()
            .inspect(id)
            .is_ok_and(|view| view.state.is_running());
        let log_query = LogQuery {
            follow: query.follow && is_running,
            stdout: query.streams.stdout,
            stderr: query.streams.stderr,
            since: query.since.map(nanoseconds),
            until: query.until.map(nanoseconds),
            tail: query.tail,
            grep: log_pattern(query.grep.as_deref())?,
        };
        let (tty, records) = self
            .worker
            .containers()
            .logs(id, log_query)
            .await
            .map_err(container_error)?;
        let records = records
            .map(|record| record.map(log_record).map_err(container_error))
            .boxed();
        Ok(LogFeed { tty, records })
    }

    async fn create_exec(&self, container: &str, request: ExecCreateRequest) -> Result<String, ApiError> {
        let non_empty = |text: String| if text.is_empty() { None } else { Some(text) };
        let request = ExecRequest {
            args: request.cmd,
            env: request.env,
            cwd: non_empty(request.working_dir),
            user: non_empty(request.user),
            privileged: request.privileged,
            tty: request.tty,
            detach_keys: request.detach_keys,
            size: request.console_size.and_then(size),
            stdin: request.attach_stdin,
            stdout: request.attach_stdout,
            stderr: request.attach_stderr,
        };
        self.worker
            .containers()
            .execs()
            .create(container, request)
            .map_err(container_error)
    }

    async fn start_exec(&self, id: &str, request: ExecStartRequest) -> Result<ExecStarted, ApiError> {
        let containers = self.worker.containers();
        let exec = containers.execs().inspect(id).map_err(container_error)?;
        let has_started = exec.running || exec.exit_code.is_some();
        if !has_started && let Some((rows, columns)) = request.console_size.and_then(size) {
            containers
                .execs()
                .resize(id, rows, columns)
                .await
                .map_err(container_error)?;
        }
        if !has_started {
            containers.execs().note_user_command(&exec);
        }
        match containers.execs().start(id, request.detach).await {
            Ok(None) => Ok(ExecStarted::Detached),
            Ok(Some(streams)) => Ok(ExecStarted::Attached(exec_streams(streams))),
            Err(error @ ContainerError::Keeper(_)) => Ok(ExecStarted::Failed(container_error(error).message)),
            // Many Go programs attach, which starts the exec, and then start it again. Docker answers that with 200.
            Err(error @ ContainerError::ExecAlreadyStarted { .. }) if !request.detach => {
                Ok(ExecStarted::Failed(error.to_string()))
            }
            Err(error) => Err(container_error(error)),
        }
    }

    async fn resize_exec(&self, id: &str, size: TerminalSize) -> Result<(), ApiError> {
        self.worker
            .containers()
            .execs()
            .resize(id, size.rows, size.columns)
            .await
            .map_err(container_error)
    }

    async fn inspect_exec(&self, id: &str) -> Result<ExecInspect, ApiError> {
        let view = self.worker.containers().execs().inspect(id).map_err(container_error)?;
        let mut args = view.request.args.into_iter();
        Ok(ExecInspect {
            id: view.id,
            running: view.running,
            exit_code: view.exit_code.map(i64::from),
            process_config: ExecProcessConfig {
                tty: view.request.tty,
                entrypoint: args.next().unwrap_or_default(),
                arguments: args.collect(),
                privileged: view.request.privileged,
                user: view.request.user.unwrap_or_default(),
            },
            open_stdin: view.request.stdin,
            open_stderr: view.request.stderr,
            open_stdout: view.request.stdout,
            can_remove: !view.running,
            container_id: view.container,
            pid: view.pid.map_or(0, i64::from),
            detach_keys: view.request.detach_keys,
        })
    }
}

impl Containers {
    /// Returns the size of a container's writable layer, and that size plus its image's, in bytes.
    pub(super) async fn container_sizes(&self, container: &str, image: &str) -> (i64, i64) {
        let written = self.writable_layer_size(container).await;
        let image = self.worker.images().inspect(image).map_or(0, |image| image.size);
        (bytes(written), bytes(written.saturating_add(image)))
    }

    /// Returns the size of a container's writable layer in bytes, or zero if the container no longer exists.
    pub(super) async fn writable_layer_size(&self, container: &str) -> u64 {
        let images = self.worker.images().clone();
        let container = container.to_owned();
        let written = spawn_blocking(move || images.writable_layer_size(&container)).await;
        match written {
            Ok(Ok(size)) => size,
            Ok(Err(_)) | Err(_) => 0,
        }
    }
}

fn log_record(record: container::LogRecord) -> LogRecord {
    LogRecord {
        stream: match record.stream {
            container::OutputStream::Stdout => OutputStream::Stdout,
            container::OutputStream::Stderr => OutputStream::Stderr,
        },
        time: convert::timestamp(record.time),
        details: record.details.into_iter().collect(),
        line: record.line,
    }
}

pub(super) fn exec_streams(streams: container::ExecStreams) -> ExecStreams {
    ExecStreams {
        stdin: streams.stdin,
        output: match streams.output {
            container::ExecOutput::Terminal(output) => ExecOutput::Terminal(output),
            container::ExecOutput::Pipes { stdout, stderr } => ExecOutput::Pipes { stdout, stderr },
        },
        finished: Box::pin(streams.finished.map_err(container_error)),
    }
}

/// Converts a terminal size. Zero rows and columns mean that the client does not know it.
fn size([rows, columns]: [u32; 2]) -> Option<(u16, u16)> {
    let rows = u16::try_from(rows).ok()?;
    let columns = u16::try_from(columns).ok()?;
    let is_unknown = rows == 0 && columns == 0;
    if is_unknown { None } else { Some((rows, columns)) }
}

/// Converts an engine error to the status that Docker returns for it.
pub(super) fn container_error(error: ContainerError) -> ApiError {
    let kind = match error {
        ContainerError::Image(error) => return image_error(&error),
        ContainerError::Network(error) => return network_error(&error),
        ContainerError::Unchanged(_) => return ApiError::not_modified(),
        ContainerError::NotFound(reference) => return ApiError::no_such_container(&reference),
        ContainerError::ExecNotFound(_) | ContainerError::PathNotFound { .. } => ErrorKind::NotFound,
        ContainerError::NotRunning(_)
        | ContainerError::Restarting(_)
        | ContainerError::ExecAlreadyStarted { .. }
        | ContainerError::NameTaken { .. }
        | ContainerError::DataInUse { .. }
        | ContainerError::Volume(
            VolumeError::OtherDriver { .. }
            | VolumeError::OtherPluginOptions(_)
            | VolumeError::Moving(_)
            | VolumeError::NameTaken(_),
        )
        | ContainerError::Conflict(_) => ErrorKind::Conflict,
        ContainerError::Ambiguous(_)
        | ContainerError::Invalid { .. }
        | ContainerError::InvalidRequest(_)
        | ContainerError::NoCommand(_)
        | ContainerError::BindSourceMissing(_)
        | ContainerError::Volume(
            VolumeError::Name { .. }
            | VolumeError::PluginVolumeName(_)
            | VolumeError::Driver { .. }
            | VolumeError::Option { .. }
            | VolumeError::Subpath { .. },
        )
        | ContainerError::Keeper(KeeperError::Rejected(Failure::Invalid { .. })) => ErrorKind::InvalidParameter,
        // A command that is missing or cannot be executed is the client's mistake. Every other failure to start has the
        // exit code 128.
        ContainerError::Keeper(KeeperError::Rejected(Failure::Start(ref failure))) if failure.exit_code() != 128 => {
            ErrorKind::InvalidParameter
        }
        ContainerError::Connected { .. }
        | ContainerError::NotConnected { .. }
        | ContainerError::FixedNetworkMode(_) => ErrorKind::Forbidden,
        ContainerError::NoLog => ErrorKind::NotImplemented,
        ContainerError::Stopped | ContainerError::ShuttingDown => ErrorKind::Unavailable,
        _ => ErrorKind::System,
    };
    ApiError::new(kind, shoal_fs::chain(&error))
}
