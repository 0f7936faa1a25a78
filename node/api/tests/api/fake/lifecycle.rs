//! Records the calls for standalone containers.

use async_trait::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use shoal_api::types::{
    ContainerCreateRequest, ContainerCreateResponse, NetworkConnectRequest, NetworkDisconnectRequest,
};
use shoal_api::{
    ApiError, AttachQuery, AttachedContainer, ContainerRemoveQuery, ErrorKind, ExecOutput, ExecStreams,
    LifecycleBackend, StopQuery, TerminalSize, WaitCondition,
};

use super::{CONTAINER_ID, Fake};

#[async_trait]
impl LifecycleBackend for Fake {
    async fn create_container(
        &self,
        name: &str,
        _: &str,
        request: ContainerCreateRequest,
    ) -> Result<ContainerCreateResponse, ApiError> {
        let ports: Vec<String> = request
            .host_config
            .port_bindings
            .iter()
            .flat_map(|(port, all)| all.iter().map(move |one| format!("{}:{}:{port}", one.host_ip, one.host_port)))
            .collect();
        let mode = &request.host_config.network_mode;
        self.record(format!("create_container({name}, {}, {mode}, {})", request.config.image, ports.join(" ")));
        Ok(ContainerCreateResponse { id: CONTAINER_ID.into(), warnings: Vec::new() })
    }

    async fn start_container(&self, id: &str) -> Result<(), ApiError> {
        self.record(format!("start_container({id})"));
        Ok(())
    }

    async fn stop_container(&self, id: &str, stop: StopQuery) -> Result<(), ApiError> {
        self.record(format!("stop_container({id}, {:?})", stop.grace));
        if id == "stopped" { Err(ApiError::not_modified()) } else { Ok(()) }
    }

    async fn restart_container(&self, id: &str, stop: StopQuery) -> Result<(), ApiError> {
        self.record(format!("restart_container({id}, {:?})", stop.grace));
        Ok(())
    }

    async fn kill_container(&self, id: &str, signal: &str) -> Result<(), ApiError> {
        self.record(format!("kill_container({id}, {signal})"));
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

    async fn attach_container(&self, id: &str, query: AttachQuery) -> Result<AttachedContainer, ApiError> {
        self.record(format!("attach_container({id}, {query:?})"));
        let output =
            ExecOutput::Pipes { stdout: Some(Box::pin(&b"said\n"[..])), stderr: Some(Box::pin(&b"complained\n"[..])) };
        let streams = ExecStreams { stdin: None, output, finished: std::future::ready(()).boxed() };
        Ok(AttachedContainer { tty: false, running: true, streams })
    }

    async fn resize_container(&self, id: &str, size: TerminalSize) -> Result<(), ApiError> {
        self.record(format!("resize_container({id}, {size:?})"));
        Ok(())
    }

    async fn connect_network(&self, network: &str, request: NetworkConnectRequest) -> Result<(), ApiError> {
        let endpoint = request.endpoint_config.unwrap_or_default();
        let address = endpoint.ipam_config.unwrap_or_default().ipv4_address;
        self.record(format!("connect({network}, {}, {:?}, {address})", request.container, endpoint.aliases));
        if network == "none" { Err(ApiError::new(ErrorKind::Forbidden, "private")) } else { Ok(()) }
    }

    async fn disconnect_network(&self, network: &str, request: NetworkDisconnectRequest) -> Result<(), ApiError> {
        self.record(format!("disconnect({network}, {}, {})", request.container, request.force));
        Ok(())
    }
}
