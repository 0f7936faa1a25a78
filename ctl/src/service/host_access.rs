//! Checks that the daemon applies the labels for privileged mode, devices and the size of `/dev/shm`.

use shoal_api::types::{ServiceSpec, SystemInfo};
use shoal_client::Client;
use shoal_console::error::Error;
use shoal_syntax::host_access::HostAccess;

use crate::failure::FlagError;

/// The first format version whose daemons apply the labels.
const FORMAT_VERSION_MIN: u32 = 4;

/// Fails if a spec has such labels and the daemon would ignore them.
pub(crate) async fn check_host_access(client: &Client, specs: &[ServiceSpec]) -> Result<(), Error> {
    let mut containers = specs
        .iter()
        .filter_map(|spec| spec.task_template.container_spec.as_ref());
    if !containers.any(|container| HostAccess::is_requested(&container.labels)) {
        return Ok(());
    }
    let info: SystemInfo = client.get("/info", "check the daemon's version").fetch().await?;
    if info.format_version < FORMAT_VERSION_MIN {
        Err(FlagError::HostAccessUnsupported.into())
    } else {
        Ok(())
    }
}
