//! Tests of privileged mode, devices, resource limits and shared namespaces.
