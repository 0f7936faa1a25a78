//! The record of the directories from which a Compose project was released.

use serde::{Deserialize, Serialize};

use super::{Meta, ProjectRecordId};

/// Says which project directory each of a stack's paths belongs to. It outlasts the stack's services, as their data
/// does. Only clients interpret its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectRecord {
    pub id: ProjectRecordId,
    pub meta: Meta,
    pub stack: String,
    /// A JSON array.
    pub directories: String,
}
