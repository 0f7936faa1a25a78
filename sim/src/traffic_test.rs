//! The statistics of canaries and autoscaling under generated traffic, without a swarm. With `--nocapture`, the tests print the
//! figures in docs/reference/performance.md.

mod scaling;
mod verdicts;
