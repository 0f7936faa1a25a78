//! Ordered stop of a host's containers.
