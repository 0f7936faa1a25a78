//! The counters of the host, its containers and its routes at one instant, as the worker passes them to the recorder.
//!
//! In each [`Sample`] of a reading, the fields that are sums hold running totals, and `memory_peak` is the present use.

use std::time::Duration;

use shoal_fs::disk::space::Disk;
use shoal_proto::model::{ConnectFault, FailureSummary, ServiceId, Timestamp, Workload};

use crate::Sample;

/// Everything that a node measures at one instant.
#[derive(Debug, Clone, Default)]
pub struct Reading {
    pub at: Timestamp,
    /// The time since the previous reading, by the monotonic clock.
    pub elapsed: Duration,
    pub host: Sample,
    /// The disk of the data root comes first.
    pub disks: Vec<Disk>,
    pub containers: Vec<ContainerReading>,
    pub proxy: ProxyReading,
    /// When the node's certificate expires, if that is soon and its renewal is overdue.
    pub certificate_expiry: Option<Timestamp>,
}

/// A container's running totals since its last start.
#[derive(Debug, Clone)]
pub struct ContainerReading {
    pub id: String,
    pub workload: Workload,
    /// The counters begin at zero with each start.
    pub started_at: Timestamp,
    pub totals: Sample,
}

/// What the worker has learned from the HTTP proxy.
#[derive(Debug, Clone, Default)]
pub enum ProxyReading {
    /// The managers have not sent the routes yet, or the proxy did not answer in time.
    #[default]
    Unknown,
    /// The routes that have had a request. There are none if this node needs no proxy.
    Routes(Vec<RouteReading>),
    /// The proxy does not run, for this reason.
    Failed(String),
}

/// The running totals of the requests that this node's proxy has served for one route.
#[derive(Debug, Clone)]
pub struct RouteReading {
    pub service: ServiceId,
    pub service_name: String,
    pub url: String,
    /// Why the latest attempt to connect to a task has failed.
    pub connect_fault: Option<ConnectFault>,
    pub failures: FailureSummary,
    /// The running total of the responses with status 429. The history does not store it.
    pub rate_limited: u64,
    /// The same for the responses with status 404 for pages that have worked before.
    pub lost_pages: u64,
    /// The same for the 4xx responses on paths that have begun to refuse everyone.
    pub refused: u64,
    pub totals: Sample,
}
