//! Docker's words for the model, and back: the only place where the API's types meet the domain's.
//!
//! Inward, everything a client may say is either taken up or refused with the field's Docker name, the value and the
//! remedy ([`WordError`]); nothing is dropped in silence. Outward, every field is filled as Docker fills it, so that a
//! client that reads an object, changes one field and sends it back changes one field.

mod authority;
mod availability;
mod cluster;
mod container;
mod drawn_name;
mod event;
mod explanation;
#[cfg(test)]
mod fields;
mod foresight;
mod generic;
mod local;
mod local_network;
mod network;
mod network_use;
mod node;
mod person;
mod ps;
mod secret;
mod service;
mod simulation;
mod standalone;
mod standalone_inspect;
mod task;
mod task_spec;
#[cfg(test)]
mod testing;
mod usage;
mod volume;
mod word;

pub use authority::{Roots, root_wish};
pub use availability::availability;
pub use cluster::{cluster_info, cluster_spec, join_tokens};
pub use drawn_name::drawn_name;
pub use event::{TASK_EVENT, manager_event, swarm_events};
pub use explanation::{service_explanation, task_explanation};
pub use foresight::{forecast, survival, what_if};
pub use generic::shown_generic;
pub use local::{container_inspect, container_status, container_summary, health_status, is_on_network};
pub use local_network::{local_network_resource, local_network_spec, member};
pub use network::{host_verification, network_resource, network_spec, task_endpoint};
pub use network_use::{is_used, network_containers, network_peers, network_services, standing_network};
pub use node::{node, node_spec};
pub use person::{fill_person, network_wish, person_spec};
pub use ps::{Moment, process_list};
pub use secret::{config, config_spec, secret, secret_spec};
pub use service::{insert_defaults, keep_bindings, service, service_spec, service_spec_in_part};
pub use simulation::{script, simulation};
pub use standalone::{check_cgroup_support, normalize_networking};
pub use task::task;
pub use usage::container_stats;
pub use volume::{cluster_volume, task_volumes, volume_spec};
pub use word::{WordError, timestamp};
