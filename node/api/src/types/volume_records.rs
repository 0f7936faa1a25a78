//! Responses of the endpoints for the managers' records of local volumes.
//!
//! A local volume can exist under one name on several nodes. Each of these is a *copy*. The *user* of a copy is the
//! service slot whose tasks have mounted it.

use serde::{Deserialize, Serialize};

use super::json::unset;

/// An entry of `GET /shoal/volume-records`: one copy of a local volume, and one slot that has used it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VolumeRecord {
    pub name: String,
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub hostname: String,
    pub node_removed: bool,
    /// `SERVICE.SLOT`, or the name of a global service. Empty if no task is known to have used the copy.
    pub user: String,
    /// The name of the user's service, which may have been removed.
    pub service: String,
    /// Zero for a global service.
    pub slot: u64,
    /// The service exists, and its spec mounts the volume.
    pub in_use: bool,
    /// The slot still uses this copy: it has not been assigned to another node since. In a record without a user, it
    /// means that the volume has no other copy.
    pub current: bool,
    /// The slot has mounted the copy writable, or its history is unknown.
    pub written: bool,
    /// The host's directory or block device that holds the data, if that is not in the data root.
    #[serde(skip_serializing_if = "unset")]
    pub device: String,
    /// The node does not find the data: the volume is missing, has been replaced or is not mounted.
    #[serde(skip_serializing_if = "unset")]
    pub missing: bool,
    /// The commands that start the slot from its standby copy or a backup, if it has either.
    #[serde(skip_serializing_if = "unset")]
    pub recovery: String,
    /// The slot waits for the copy even if its node is removed.
    #[serde(skip_serializing_if = "unset")]
    pub always_waits: bool,
    /// Describes the problem and the commands that resolve it, if the data is missing or the slot was started without
    /// it.
    #[serde(skip_serializing_if = "unset")]
    pub problem: String,
    /// What the loss of the node would cost: `everything`, or the writes since a time. Empty unless the copy is current.
    #[serde(skip_serializing_if = "unset")]
    pub at_risk: String,
    /// A backup or a standby copy has the writes before this time.
    #[serde(skip_serializing_if = "unset")]
    pub safe_until: Option<super::Timestamp>,
}

/// The response to `DELETE /shoal/volume-records/{name}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VolumeForgetResponse {
    /// Says for each slot which copy it gets in place of the forgotten one.
    pub notes: Vec<String>,
}
