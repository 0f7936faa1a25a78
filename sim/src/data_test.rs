//! Tests of what happens to the data in local volumes. [`swarm`] checks after every event that a task finds everything
//! that its slot has written, that one task of a slot at most writes to a volume, and that no write is lost.

mod alerts;
mod autoscaling;
mod backups;
mod canaries;
mod default_backups;
mod drills;
mod floating;
mod generated;
mod grants;
mod group_backups;
mod group_moves;
mod groups;
mod last_copy;
mod leaders;
mod leases;
mod maintenance;
mod moves;
mod placement;
mod project;
mod projects;
mod releases;
mod sharers;
mod site;
mod stops;
mod swarm;
mod tasks;
mod updates;
mod upgrade;
