//! Tests of links and endpoint options.
