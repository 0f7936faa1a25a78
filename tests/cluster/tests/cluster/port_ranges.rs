//! Large port ranges and UDP flows.
