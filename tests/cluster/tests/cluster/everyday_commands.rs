//! Tests of the container and image commands of `shoal`.
