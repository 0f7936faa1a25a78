//! Tests of pause, update, restart policies and attach.
