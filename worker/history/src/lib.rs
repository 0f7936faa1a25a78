//! A node's record of its own usage, and the conditions that it reports to the leader.
//!
//! The worker reads the counters of the host, the containers and the proxy. [`Recorder`] turns them into a [`Frame`] and a
//! health report, without I/O. [`Store`] keeps the frames in files. A manager chooses a [`Grid`], and adds up what each
//! node has for it.
//!
//! Times are Unix seconds. A series is named after its service's ID, so a later service with the same name or route never
//! gets its samples.

mod grid;
mod health;
pub mod limits;
mod reading;
mod recorder;
mod sample;
mod store;

pub use grid::Grid;
pub use reading::{ContainerReading, ProxyReading, Reading, RouteReading};
pub use recorder::Recorder;
pub use sample::{Frame, NODE_SERIES, Sample, route_series, service_series};
pub use store::Store;
