//! Records the calls for standalone containers.

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use shoal_api::types::{
    ContainerCreateRequest, ContainerCreateResponse, HostConfig, NetworkConnectRequest, NetworkDisconnectRequest,
};
use shoal_api::{
    ApiError, AttachQuery, AttachTarget, AttachedContainer, ContainerCreateQuery, ContainerRemoveQuery, ErrorKind,
    ExecOutput, ExecStreams, LifecycleBackend, StopQuery, TerminalSize, WaitCondition,
};
use shoal_boxed_async::boxed_async;

use super::{CONTAINER_ID, Fake};

#[boxed_async]
impl LifecycleBackend for Fake {
    async fn create_container(
        &self,
        query: ContainerCreateQuery,
        request: ContainerCreateRequest,
    ) -> Result<ContainerCreateResponse, ApiError> {
        let ports: Vec<String> = request
            .host_config
            .port_bindings
            .iter()
            .flat_map(|(port, all)| {
                all.iter()
                    .map(move |binding| format!("{}:{}:{port}", binding.host_ip, binding.host_port))
            })
            .collect();
        let name = query.name;
        let mode = &request.host_config.network_mode;
        self.record(format!(
            "create_container({name}, {}, {mode}, {})",
            request.config.image,
            ports.join(" ")
        ));
        Ok(ContainerCreateResponse {
            id: CONTAINER_ID.into(),
            warnings: Vec::new(),
        })
    }

    async fn start_container(&self, id: &str) -> Result<(), ApiError> {
        self.record(format!("start_container({id})"));
        Ok(())
    }

    async fn stop_container(&self, id: &str, stop: StopQuery) -> Result<(), ApiError> {
        self.record(format!("stop_container({id}, {:?})", stop.grace));
        if id == "stopped" {
            Err(ApiError::not_modified())
        } else {
            Ok(())
        }
    }

    async fn restart_container(&self, id: &str, stop: StopQuery) -> Result<(), ApiError> {
        self.record(format!("restart_container({id}, {:?})", stop.grace));
        Ok(())
    }

    async fn kill_container(&self, id: &str, signal: &str) -> Result<(), ApiError> {
        self.record(format!("kill_container({id}, {signal})"));
        Ok(())
    }

    async fn pause_container(&self, id: &str) -> Result<(), ApiError> {
        self.record(format!("pause_container({id})"));
        Ok(())
    }

    async fn unpause_container(&self, id: &str) -> Result<(), ApiError> {
        self.record(format!("unpause_container({id})"));
        Ok(())
    }

    async fn update_container(&self, id: &str, update: HostConfig) -> Result<Vec<String>, ApiError> {
        self.record(format!(
            "update_container({id}, {}, {})",
            update.memory, update.restart_policy.name
        ));
        Ok(Vec::new())
    }

    async fn remove_link(&self, id: &str, alias: &str) -> Result<(), ApiError> {
        self.record(format!("remove_link({id}, {alias})"));
        Ok(())
    }

    async fn rename_container(&self, id: &str, name: &str) -> Result<(), ApiError> {
        self.record(format!("rename_container({id}, {name})"));
        Ok(())
    }

    async fn remove_container(&self, id: &str, query: ContainerRemoveQuery) -> Result<(), ApiError> {
        self.record(format!("remove_container({id}, {query:?})"));
        Ok(())
    }

    async fn wait_container(&self, id: &str, condition: WaitCondition) -> Result<BoxFuture<'static, i64>, ApiError> {
        self.record(format!("wait_container({id}, {condition:?})"));
        Ok(std::future::ready(7).boxed())
    }

    /// The container `echo` has a terminal that repeats its input and never exits. Any other has already written its
    /// output.
    async fn attach_container(&self, id: &str, query: AttachQuery) -> Result<AttachedContainer, ApiError> {
        self.record(format!("attach_container({id}, {query:?})"));
        let tty = id == "echo";
        let finished = std::future::ready(Ok(())).boxed();
        let streams = if !query.stream {
            ExecStreams {
                stdin: None,
                output: ExecOutput::Pipes {
                    stdout: None,
                    stderr: None,
                },
                finished,
            }
        } else if tty {
            let (stdin, terminal) = tokio::io::duplex(1024);
            let output = ExecOutput::Terminal(Box::pin(terminal));
            ExecStreams {
                stdin: Some(Box::pin(stdin)),
                output,
                finished: std::future::pending().boxed(),
            }
        } else {
            let stdout = Box::pin(&b"said\n"[..]);
            let stderr = Box::pin(&b"complained\n"[..]);
            ExecStreams {
                stdin: None,
                output: ExecOutput::Pipes {
                    stdout: Some(stdout),
                    stderr: Some(stderr),
                },
                finished,
            }
        };
        Ok(AttachedContainer {
            id: id.into(),
            tty,
            running: true,
            streams,
        })
    }

    fn report_detach(&self, target: &AttachTarget) {
        self.record(format!("report_detach({target:?})"));
    }

    async fn resize_container(&self, id: &str, size: TerminalSize) -> Result<(), ApiError> {
        self.record(format!("resize_container({id}, {size:?})"));
        Ok(())
    }

    async fn connect_network(&self, network: &str, request: NetworkConnectRequest) -> Result<(), ApiError> {
        let endpoint = request.endpoint_config.unwrap_or_default();
        let address = endpoint.ipam_config.unwrap_or_default().ipv4_address;
        self.record(format!(
            "connect({network}, {}, {:?}, {address})",
            request.container, endpoint.aliases
        ));
        if network == "none" {
            Err(ApiError::new(ErrorKind::Forbidden, "private"))
        } else {
            Ok(())
        }
    }

    async fn disconnect_network(&self, network: &str, request: NetworkDisconnectRequest) -> Result<(), ApiError> {
        self.record(format!(
            "disconnect({network}, {}, {})",
            request.container, request.force
        ));
        Ok(())
    }
}
