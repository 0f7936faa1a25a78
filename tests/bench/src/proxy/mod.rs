//! Benchmarks of routes. Except in `traffic` and `probes`, the load runs on the proxy's own host, and the tasks run
//! nginx.

mod cost;
mod failures;
mod h2spec;
mod peers;
mod probes;
mod site;
mod traffic;

pub(crate) const ALL: [(&str, fn()); 8] = [
    ("proxy", cost::measure),
    ("proxy-failures", failures::measure),
    ("h2spec", h2spec::measure),
    ("route-probes", probes::measure),
    ("canary", traffic::canary),
    ("autoscale", traffic::autoscale),
    ("wake", traffic::wake),
    ("sleeping", traffic::sleeping),
];
