//! API backend for this node's containers and exec sessions.

use async_trait::async_trait;
use futures_util::StreamExt;
use shoal_api::types::{
    ContainerInspect, ContainerSummary, ExecCreateRequest, ExecInspect, ExecProcessConfig, ExecStartRequest, Filters,
    StringMap,
};
use shoal_api::{
    ApiError, ContainerBackend, ContainerListQuery, ErrorKind, ExecOutput, ExecStarted, ExecStreams, LogFeed,
    LogRecord, LogsQuery, OutputStream, TerminalSize,
};
use shoal_engine::{self as container, ContainerError, ContainerView, ExecRequest, LogQuery};
use shoal_proto::model::Timestamp;

use super::Daemon;
use super::images::image_error;
use super::logs::nanoseconds;
use super::networks::network_error;
use crate::convert::{self, container_inspect, container_summary};

#[async_trait]
impl ContainerBackend for Daemon {
    async fn list_containers(&self, query: ContainerListQuery) -> Result<Vec<ContainerSummary>, ApiError> {
        let now = crate::swarm::now();
        let mut views = self.worker.containers().list();
        views.sort_by_key(|view| std::cmp::Reverse(view.record.created_at));
        // As in Docker, filtering by status, exit code or relative age includes stopped containers.
        let filters_imply_all = ["status", "exited", "before", "since"].iter().any(|key| query.filters.contains(key));
        let include_stopped = query.all || query.limit.is_some() || filters_imply_all;
        let (before, since) =
            (self.filter_created_at(&query.filters, "before")?, self.filter_created_at(&query.filters, "since")?);
        views.retain(|view| {
            let created_at = view.record.created_at;
            (include_stopped || view.state.is_running())
                && before.is_none_or(|before| created_at < before)
                && since.is_none_or(|since| created_at > since)
                && matches(view, &query.filters)
                && query.filters.matches_exact("health", convert::health_status(&self.health(view)))
        });
        let limit = query.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        views.truncate(limit);
        let mut summaries: Vec<_> = views.iter().map(|view| container_summary(view, &self.health(view), now)).collect();
        if query.size {
            for container in &mut summaries {
                (container.size_rw, container.size_root_fs) =
                    self.container_sizes(&container.id, &container.image_id).await;
            }
        }
        Ok(summaries)
    }

    async fn inspect_container(&self, id: &str, size: bool) -> Result<ContainerInspect, ApiError> {
        let containers = self.worker.containers();
        let view = containers.inspect(id).map_err(container_error)?;
        let execs = containers.execs_of(&view.record.id);
        let mut inspect = container_inspect(&view, execs, self.health(&view));
        if let Some(spec) = containers.spec(&view.record.id) {
            convert::add_standalone_spec(&mut inspect, &spec);
        }
        if size {
            let (written, all) = self.container_sizes(&inspect.id, &inspect.image).await;
            (inspect.size_rw, inspect.size_root_fs) = (Some(written), Some(all));
        }
        Ok(inspect)
    }

    async fn container_logs(&self, id: &str, query: LogsQuery) -> Result<LogFeed, ApiError> {
        let log_query = LogQuery {
            follow: query.follow,
            stdout: query.streams.stdout,
            stderr: query.streams.stderr,
            since: query.since.map(nanoseconds),
            until: query.until.map(nanoseconds),
            tail: query.tail,
        };
        let (tty, records) = self.worker.containers().logs(id, log_query).await.map_err(container_error)?;
        let records = records.map(|record| record.map(log_record).map_err(container_error)).boxed();
        Ok(LogFeed { tty, records })
    }

    async fn create_exec(&self, container: &str, request: ExecCreateRequest) -> Result<String, ApiError> {
        if request.privileged {
            return Err(ApiError::not_implemented("exec --privileged is not supported in this release"));
        }
        let non_empty = |text: String| if text.is_empty() { None } else { Some(text) };
        let request = ExecRequest {
            args: request.cmd,
            env: request.env,
            cwd: non_empty(request.working_dir),
            user: non_empty(request.user),
            tty: request.tty,
            size: request.console_size.and_then(size),
            stdin: request.attach_stdin,
            stdout: request.attach_stdout,
            stderr: request.attach_stderr,
        };
        self.worker.containers().create_exec(container, request).map_err(container_error)
    }

    async fn start_exec(&self, id: &str, request: ExecStartRequest) -> Result<ExecStarted, ApiError> {
        let containers = self.worker.containers();
        let container = containers.inspect_exec(id).map_err(container_error)?.container;
        if !containers.inspect(&container).map_err(container_error)?.state.is_running() {
            return Err(container_error(ContainerError::NotRunning(container)));
        }
        if let Some((rows, columns)) = request.console_size.and_then(size) {
            containers.resize_exec(id, rows, columns).await.map_err(container_error)?;
        }
        match containers.start_exec(id, request.detach).await {
            Ok(None) => Ok(ExecStarted::Detached),
            Ok(Some(streams)) => Ok(ExecStarted::Attached(exec_streams(streams))),
            Err(error @ (ContainerError::ExecNotFound(_) | ContainerError::ExecStarted(_))) => {
                Err(container_error(error))
            }
            Err(error) => Ok(ExecStarted::Failed(container_error(error).message)),
        }
    }

    async fn resize_exec(&self, id: &str, size: TerminalSize) -> Result<(), ApiError> {
        self.worker.containers().resize_exec(id, size.rows, size.columns).await.map_err(container_error)
    }

    async fn inspect_exec(&self, id: &str) -> Result<ExecInspect, ApiError> {
        let view = self.worker.containers().inspect_exec(id).map_err(container_error)?;
        let mut args = view.request.args.into_iter();
        Ok(ExecInspect {
            id: view.id,
            running: view.running,
            exit_code: view.exit_code.map(i64::from),
            process_config: ExecProcessConfig {
                tty: view.request.tty,
                entrypoint: args.next().unwrap_or_default(),
                arguments: args.collect(),
                privileged: false,
                user: view.request.user.unwrap_or_default(),
            },
            open_stdin: view.request.stdin,
            open_stderr: view.request.stderr,
            open_stdout: view.request.stdout,
            can_remove: !view.running,
            container_id: view.container,
            pid: view.pid.map_or(0, i64::from),
            ..ExecInspect::default()
        })
    }
}

impl Daemon {
    /// Returns the container's health, or the default if it has just been removed.
    fn health(&self, view: &ContainerView) -> container::Health {
        self.worker.containers().health(&view.record.id).unwrap_or_default()
    }

    /// Returns the creation time of the container that the filter `key` names.
    fn filter_created_at(&self, filters: &Filters, key: &str) -> Result<Option<Timestamp>, ApiError> {
        let Some(named) = filters.values(key).next() else { return Ok(None) };
        Ok(Some(self.worker.containers().inspect(named).map_err(container_error)?.record.created_at))
    }
}

fn matches(view: &ContainerView, filters: &Filters) -> bool {
    let record = &view.record;
    let labels: StringMap = record.config.labels.clone().into_iter().collect();
    let image = |value: &str| {
        let repository = record.image.split('@').next().unwrap_or_default();
        record.image == value || repository == value || record.image_id == value || record.image_id.contains(value)
    };
    filters.matches_prefix("id", &record.id)
        && filters.matches_name("name", &record.name)
        && filters.matches_labels("label", &labels)
        && filters.matches_exact("status", convert::container_status(&view.state))
        && filters.matches("ancestor", image)
        && filters
            .matches("is-task", |value| matches!(value, "true" | "1") == (record.owner == container::Owner::Client))
        && filters.matches("network", |value| convert::is_on_network(view, value))
        && filters.matches("exited", |value| exit_code(view).is_some_and(|code| value.parse() == Ok(code)))
        && filters.matches("volume", |value| {
            let is_match =
                |mount: &container::MountPoint| mount.name.as_deref() == Some(value) || mount.target == value;
            record.mounts.iter().any(is_match)
        })
        && filters.matches("publish", |value| {
            let number = value.split('/').next().unwrap_or_default();
            let tasks = record.network.ports.iter().map(|port| port.published_port);
            let standalone = record.network.bindings.iter().map(|port| port.published);
            tasks.chain(standalone).any(|published| number.parse() == Ok(published))
        })
}

fn exit_code(view: &ContainerView) -> Option<i32> {
    match &view.state {
        container::RunState::Exited(exit) => Some(exit.code),
        _ => None,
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
        finished: streams.finished,
    }
}

/// Converts a terminal size. Zero rows and columns mean that the client does not know it.
fn size([rows, columns]: [u32; 2]) -> Option<(u16, u16)> {
    let pair = (u16::try_from(rows).ok()?, u16::try_from(columns).ok()?);
    (pair != (0, 0)).then_some(pair)
}

/// Converts an engine error to the status that Docker returns for it.
pub(super) fn container_error(error: ContainerError) -> ApiError {
    let kind = match error {
        ContainerError::Image(error) => return image_error(&error),
        ContainerError::Network(error) => return network_error(&error),
        ContainerError::Unchanged(_) => return ApiError::not_modified(),
        ContainerError::NotFound(_) | ContainerError::ExecNotFound(_) | ContainerError::NoSuchImage(_) => {
            ErrorKind::NotFound
        }
        ContainerError::NotRunning(_)
        | ContainerError::ExecStarted(_)
        | ContainerError::NameTaken { .. }
        | ContainerError::Running(_) => ErrorKind::Conflict,
        ContainerError::Ambiguous(_) | ContainerError::Invalid { .. } | ContainerError::NoCommand(_) => {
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
