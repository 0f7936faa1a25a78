//! The statistics of canaries and autoscaling under generated traffic, without a swarm. With `--nocapture`, the tests print the
//! figures in tests/bench/README.md.

mod scaling;
mod verdicts;
