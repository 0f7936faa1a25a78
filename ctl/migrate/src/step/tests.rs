//! Runs the steps against a model of both systems, in which whatever runs writes all the time.

use super::System::{Docker, Shoal};
use super::*;

/// A group of two members that share a volume.
#[derive(Clone, Debug, Default)]
struct Model {
    exists: [bool; 2],
    enabled: [bool; 2],
    running: [bool; 2],
    /// The last write that the volume has. `None` after a live or an interrupted copy.
    volume: Option<u32>,
}

#[derive(Clone, Debug, Default)]
struct World {
    phase: Phase,
    systems: [Model; 2],
    acknowledged: u32,
    is_changed: bool,
    is_removed: bool,
    /// This step fails, after it has done half of its work.
    failing: Option<Step>,
}

impl World {
    fn new() -> Self {
        let docker = Model {
            exists: [true; 2],
            enabled: [true; 2],
            running: [true; 2],
            volume: Some(0),
        };
        Self {
            systems: [docker, Model::default()],
            ..Self::default()
        }
    }

    fn seen(&self) -> Seen {
        let [docker, shoal] = self.systems.each_ref().map(|it| Side {
            has_members: it.exists.contains(&true),
            is_enabled: it.enabled.contains(&true),
            is_busy: it.running.contains(&true),
            is_stopping: (0..2).any(|member| it.running[member] && !it.enabled[member]),
            is_ready: it.running == [true; 2],
            has_stranger: false,
        });
        Seen {
            docker,
            shoal,
            is_changed: self.is_changed,
            is_removed: self.is_removed,
        }
    }

    /// An enabled member may start at any time, as it does after a reboot.
    fn write(&mut self) {
        let may_write = |it: &&mut Model| it.enabled.contains(&true) || it.running.contains(&true);
        let mut writers: Vec<&mut Model> = self.systems.iter_mut().filter(may_write).collect();
        assert!(writers.len() < 2, "both systems write");
        if let Some(writer) = writers.pop() {
            assert_eq!(writer.volume, Some(self.acknowledged), "a write was lost");
            self.acknowledged += 1;
            writer.volume = Some(self.acknowledged);
        }
    }

    fn perform_half(&mut self, step: Step, member: usize) {
        match step {
            Step::Enter(phase) if member == 1 => self.phase = phase,
            Step::CopyLive(from) | Step::CopyFinal(from) => {
                let source = self.systems[from as usize].volume;
                assert_eq!(source, Some(self.acknowledged), "older data overwrites newer");
                let is_complete = step == Step::CopyFinal(from) && member == 1;
                self.systems[from.other() as usize].volume = if is_complete { source } else { None };
            }
            Step::Stop(system) => self.systems[system as usize].enabled[member] = false,
            Step::Start(system) => {
                let model = &mut self.systems[system as usize];
                model.exists[member] = true;
                model.enabled[member] = true;
            }
            Step::AwaitStop(system) | Step::AwaitReady(system) => {
                let model = &mut self.systems[system as usize];
                model.running[member] = model.enabled[member];
            }
            Step::RemoveFromShoal => self.systems[Shoal as usize].exists[member] = false,
            Step::Enter(_) | Step::Refuse(_) | Step::Done => {}
        }
        self.write();
    }

    /// Runs a command that is killed after this many half steps. Returns whether it has ended by itself.
    fn run(&mut self, mut goal: System, mut halves: usize) -> bool {
        let mut last = None;
        let mut has_failed = false;
        loop {
            let step = next(self.phase, goal, last, &self.seen());
            let fails = matches!(step, Step::Refuse(_)) || self.failing == Some(step);
            for member in 0..if fails { 1 } else { 2 } {
                let Some(left) = halves.checked_sub(1) else {
                    return false;
                };
                halves = left;
                self.perform_half(step, member);
            }
            last = Some(step);
            match fallback(self.phase, goal) {
                Some(other) if fails && !has_failed => {
                    goal = other;
                    last = None;
                    has_failed = true;
                }
                Some(_) | None if fails || step == Step::Done => return true,
                Some(_) | None => {}
            }
        }
    }

    fn assert_serves_in(&self, system: System) {
        assert_eq!(
            self.phase,
            if system == Docker { Phase::Docker } else { Phase::Shoal },
            "{self:?}"
        );
        assert_eq!(self.systems[system as usize].enabled, [true; 2], "{self:?}");
        let other = &self.systems[system.other() as usize];
        assert_eq!([other.enabled, other.running], [[false; 2]; 2], "{self:?}");
    }
}

/// Returns the states that a kill of the command can leave, and last the one after its end.
fn interruptions(world: &World, goal: System) -> Vec<World> {
    let mut states = Vec::new();
    for halves in 0..100 {
        let mut state = world.clone();
        let has_ended = state.run(goal, halves);
        states.push(state);
        if has_ended {
            return states;
        }
    }
    panic!("the command does not end: {world:?}");
}

fn end(world: &World, goal: System) -> World {
    interruptions(world, goal).pop().unwrap()
}

#[test]
fn any_command_completes_after_any_two_kills() {
    let moved = end(&World::new(), Shoal);
    let first = [interruptions(&World::new(), Shoal), interruptions(&moved, Docker)].concat();
    assert!(first.len() > 30);
    for state in first
        .iter()
        .flat_map(|state| [interruptions(state, Shoal), interruptions(state, Docker)].concat())
    {
        for goal in [Docker, Shoal] {
            end(&state, goal).assert_serves_in(goal);
        }
    }
}

#[test]
fn a_group_goes_back_if_a_step_fails() {
    for step in [
        Step::CopyLive(Docker),
        Step::Stop(Docker),
        Step::CopyFinal(Docker),
        Step::Start(Shoal),
        Step::AwaitReady(Shoal),
    ] {
        for state in interruptions(
            &World {
                failing: Some(step),
                ..World::new()
            },
            Shoal,
        ) {
            end(&state, Docker).assert_serves_in(Docker);
        }
        end(
            &World {
                failing: Some(step),
                ..World::new()
            },
            Shoal,
        )
        .assert_serves_in(Docker);
    }
    let moved = end(&World::new(), Shoal);
    for step in [Step::CopyLive(Shoal), Step::CopyFinal(Shoal)] {
        for state in interruptions(
            &World {
                failing: Some(step),
                ..moved.clone()
            },
            Docker,
        ) {
            end(&state, Docker).assert_serves_in(Shoal);
        }
    }
}

#[test]
fn a_change_in_docker_stops_the_move() {
    for state in interruptions(&World::new(), Shoal)
        .into_iter()
        .filter(|state| state.phase != Phase::Shoal)
    {
        end(
            &World {
                is_changed: true,
                ..state
            },
            Shoal,
        )
        .assert_serves_in(Docker);
    }
}

#[test]
fn a_group_that_docker_no_longer_has_stays_in_shoal() {
    let states = interruptions(&end(&World::new(), Shoal), Docker);
    for state in states
        .into_iter()
        .filter(|state| matches!(state.phase, Phase::Shoal | Phase::Returning))
    {
        end(
            &World {
                is_changed: true,
                is_removed: true,
                ..state
            },
            Docker,
        )
        .assert_serves_in(Shoal);
    }
}

#[test]
fn nothing_is_copied_while_something_else_may_write() {
    let running = Side {
        is_enabled: true,
        is_busy: true,
        ..Side::default()
    };
    let stranger = Side {
        has_stranger: true,
        ..Side::default()
    };
    for goal in [Docker, Shoal] {
        for phase in [Phase::Starting, Phase::Shoal, Phase::Returning] {
            let seen = Seen {
                docker: running,
                ..Seen::default()
            };
            assert_eq!(next(phase, goal, None, &seen), Step::Refuse(Conflict::RunsInDocker));
        }
    }
    for (phase, goal) in [
        (Phase::Docker, Shoal),
        (Phase::Stopping, Shoal),
        (Phase::Shoal, Docker),
        (Phase::Returning, Docker),
    ] {
        let seen = Seen {
            docker: stranger,
            ..Seen::default()
        };
        assert_eq!(next(phase, goal, None, &seen), Step::Refuse(Conflict::Stranger(Docker)));
        let seen = Seen {
            shoal: stranger,
            ..Seen::default()
        };
        assert_eq!(next(phase, goal, None, &seen), Step::Refuse(Conflict::Stranger(Shoal)));
    }
    let started_again = Seen {
        docker: running,
        ..Seen::default()
    };
    assert_eq!(
        next(Phase::Stopping, Shoal, Some(Step::CopyFinal(Docker)), &started_again),
        Step::Stop(Docker)
    );
}
