//! Tests the data path on the real kernel. Hosts are network namespaces joined by a switch, and tasks are echo threads.
//!
//! These tests need root. `fabric` creates and removes the hosts; each other file covers one feature.

mod bridge_settings;
mod cleanup;
mod encrypted;
mod fabric;
mod floating;
mod flooding;
mod forwarding;
mod ip_forward;
mod kernels;
mod local;
mod measure;
mod mesh;
mod paths;
mod port_conflicts;
mod port_counters;
mod port_ranges;
mod scopes;
mod sctp;
mod single;
mod source_ports;
mod tunnel_loop;
mod verify;
mod vip;
mod vip_measure;
mod vip_restart;
