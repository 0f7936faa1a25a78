//! Sends the proxy the ticks of its route probes, and publishes their results for the health report. No timer runs
//! unless the leader has chosen this node to probe a service.

use shoal_proto::model::{NodeId, RouteTable};
use shoal_proxy::ROUTE_PROBE_TICK;
use shoal_proxy::control::{ProbeResults, ProxyRequest};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::proxy::ProxyHandle;

/// Runs until the future is dropped.
pub(crate) async fn drive_probes(proxy: ProxyHandle, node: NodeId, results: watch::Sender<ProbeResults>) {
    let mut routes = proxy.routes();
    let names_node = |table: &RouteTable| table.services().any(|service| service.prober == Some(node));
    let mut was_prober = false;
    loop {
        let is_prober = routes.borrow_and_update().as_deref().is_some_and(names_node);
        // One more tick after the last probe has gone clears the results, here and in the proxy.
        if is_prober || was_prober {
            sleep(ROUTE_PROBE_TICK).await;
            // A proxy that does not answer is reported as a problem of its own.
            let reply = proxy.query(ProxyRequest::Probe(node)).await.unwrap_or_default();
            if *results.borrow() != reply.probes {
                results.send_replace(reply.probes);
            }
        } else if routes.changed().await.is_err() {
            return;
        }
        was_prober = is_prober;
    }
}
