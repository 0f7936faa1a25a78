//! Tests of the planner, with a fake disk and a swarm that only remembers what it was sent.

mod edits;
mod fake;
mod host_paths;
mod life_cycle;
mod missed_data;
mod other_directories;
mod paths;
mod starts;
mod successors;
