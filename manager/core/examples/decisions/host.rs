//! A control plane with a zero-latency disk.

use std::time::Duration;

use bytes::Bytes;
use shoal_manager_core::store::{StoreSnapshot, Tables};
use shoal_manager_core::{ControlPlane, Input, Output, PlaneConfig, Restored, SessionId, SnapshotRecord};
use shoal_proto::model::{Id as _, NodeId, TaskReport, TaskState, TaskStatus, Timestamp};

/// A control plane and its timings.
pub(crate) struct TimedPlane {
    pub(crate) plane: ControlPlane,
    now: Timestamp,
    /// The inputs for the next call.
    inputs: Vec<Input>,
    /// The duration of the call in which it became the leader.
    pub(crate) election_time: Duration,
    /// The longest call since it became the leader.
    pub(crate) longest: Duration,
}

impl TimedPlane {
    /// Starts from a snapshot of this store.
    pub(crate) fn start(tables: Tables) -> Self {
        let bytes = Bytes::from(StoreSnapshot::new(&tables, vec![1], Vec::new()).encode().unwrap());
        let snapshot = Some(SnapshotRecord {
            index: tables.index(),
            term: 1,
            bytes,
        });
        drop(tables);
        let config = PlaneConfig::new(1, NodeId::from_random(1), [1, 2, 3, 4]);
        let plane = ControlPlane::new(
            config,
            Restored {
                snapshot,
                ..Restored::default()
            },
        )
        .unwrap();
        let now = Timestamp(2_000_000_000);
        Self {
            plane,
            now,
            inputs: Vec::new(),
            election_time: Duration::ZERO,
            longest: Duration::ZERO,
        }
    }

    /// Runs until it is the leader.
    pub(crate) fn run_until_leader(&mut self) {
        while !self.plane.is_leader() {
            let took = self.step();
            if self.plane.is_leader() {
                self.election_time = took;
            }
        }
    }

    /// Makes one call with the results of the previous one, or with a tick if there are none.
    pub(crate) fn step(&mut self) -> Duration {
        let mut inputs = std::mem::take(&mut self.inputs);
        if inputs.is_empty() && !self.plane.has_more() {
            self.now = self.now + Duration::from_millis(50);
            inputs.push(Input::Tick);
        }
        self.call(inputs)
    }

    /// Makes one call with these inputs and returns its CPU time.
    pub(crate) fn call(&mut self, inputs: Vec<Input>) -> Duration {
        let started = cpu_time();
        let outputs = self.plane.handle_all(self.now, inputs);
        let took = cpu_time() - started;
        for output in outputs {
            match output {
                Output::Persist(persist) => self.inputs.push(Input::Persisted { number: persist.number }),
                // Snapshots are written off this thread, and are benchmarked separately.
                Output::SaveSnapshot(snapshot) => {
                    self.inputs.push(Input::SnapshotSaved {
                        index: snapshot.index,
                        bytes: 0,
                    });
                }
                _ => {}
            }
        }
        if self.plane.is_leader() {
            self.longest = self.longest.max(took);
        }
        took
    }

    /// Runs this many ticks so that pending work finishes. No time passes, so that the nodes, which send no heartbeats
    /// here, are not marked down.
    pub(crate) fn run_ticks(&mut self, ticks: usize) {
        for _ in 0..ticks {
            let mut inputs = std::mem::take(&mut self.inputs);
            inputs.push(Input::Tick);
            self.call(inputs);
        }
    }

    /// Reports one task as failed, and returns how long the leader takes to handle the report.
    pub(crate) fn fail_task(&mut self, number: usize) -> Duration {
        let task = self.plane.tables().tasks().nth(number * 7).unwrap().clone();
        let node = task.node.unwrap();
        let session = SessionId(number as u64 + 1);
        let description = Box::new(self.plane.tables().node(node).unwrap().description.clone());
        let observed_address = [10, 0, 0, 1].into();
        self.call(vec![Input::SessionOpened {
            node,
            session,
            description,
            observed_address,
            data_path_address: None,
        }]);
        self.run_ticks(10);
        let status = TaskStatus {
            state: TaskState::Failed,
            timestamp: self.now,
            ..task.status.clone()
        };
        let reports = vec![TaskReport { task: task.id, status }];
        let took = self.call(vec![Input::Reports { node, session, reports }]);
        self.call(vec![Input::SessionClosed { node, session }]);
        took
    }
}

/// Returns this thread's CPU time, which excludes time spent waiting for a CPU.
pub(crate) fn cpu_time() -> Duration {
    // The kernel updates the counter only when the thread is descheduled.
    std::thread::yield_now();
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    Duration::from_nanos(text.split(' ').next().and_then(|time| time.parse().ok()).unwrap())
}

/// Returns the resident memory of this process.
pub(crate) fn resident_bytes() -> f64 {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap();
    text.split(' ')
        .nth(1)
        .and_then(|pages| pages.parse::<f64>().ok())
        .unwrap()
        * 4096.0
}
