//! A user edits a Compose project and releases it from several checkouts, among moves, rollbacks and faults. Each release
//! goes through the real Compose reader and planner. [`directories`] checks that all services that mount a path of the
//! project get the same data.
//!
//! `SHOAL_DATA_SEEDS=FIRST..END` runs other seeds.

mod client;
mod convert;
mod directories;
mod files;
mod machines;

use std::time::Duration;

use shoal_plan::Meaning;
use shoal_proto::model::{Availability, ControlRequest, MountKind, MovePhase, MoveRequest, ReleaseTarget};

use self::client::{Client, Failure, Up};
use self::directories::Directories;
use self::files::Files;
use self::machines::{CHECKOUTS, Checkout, Machine, Machines};
use super::project::Project;
use super::swarm::{Fault, HOSTS, drain_with_volumes, seeds};
use crate::network::HostId;
use crate::rng::SimRng;

const SEEDS: &str = "0..8";
const STEPS: usize = 30;
/// How long the user waits for a release or a move. One that needs a drained node takes longer.
const PATIENCE: Duration = Duration::from_secs(3);

/// Shows that the runs have tested something.
#[derive(Debug, Default)]
struct Counts {
    releases: usize,
    refusals: usize,
    /// The tasks that were compared with what another task has written.
    comparisons: usize,
}

struct Run {
    project: Project,
    rng: SimRng,
    machines: Machines,
    client: Client,
    directories: Directories,
    files: Files,
    checkout: Checkout,
    /// What the user returns to after a refusal.
    accepted: (Files, Checkout),
    /// After `--use-checkout`, a rollback would rightly return to the data that the user has given up.
    may_roll_back: bool,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut rng = SimRng::new(!seed);
        let files = Files::generate(&mut rng);
        let checkout = CHECKOUTS[rng.index(CHECKOUTS.len())];
        let mut project = Project::new(seed);
        project.swarm.case = format!("seed {seed}, projects");
        Self {
            project,
            machines: Machines::generate(&mut rng),
            rng,
            client: Client::default(),
            directories: Directories::default(),
            accepted: (files.clone(), checkout),
            files,
            checkout,
            may_roll_back: true,
        }
    }

    /// The test harness shows this if the test fails.
    fn log(&self, text: &str) {
        println!(
            "{} at {:?}: {text}",
            self.project.swarm.case,
            self.project.swarm.world.now()
        );
    }

    fn observe(&mut self) {
        self.client.note_fills(&self.project.swarm);
        self.directories.check(&self.project.swarm, &mut self.machines);
    }

    /// Lets time pass, but no longer than `is_waiting` holds.
    fn wait_while(&mut self, longest: Duration, is_waiting: fn(&Project) -> bool) {
        let until = self.project.swarm.world.now() + longest;
        self.observe();
        while self.project.swarm.world.now() < until && is_waiting(&self.project) {
            self.project.swarm.step();
            self.observe();
        }
    }

    fn wait(&mut self, time: Duration) {
        self.wait_while(time, |_| true);
    }

    fn step(&mut self, counts: &mut Counts) {
        self.wait_while(Duration::from_secs(60), |project| project.swarm.tables().is_none());
        let mut hosts: Vec<HostId> = (0..HOSTS).map(HostId).collect();
        hosts.extend(self.project.swarm.writers());
        let host = hosts[self.rng.index(hosts.len())];
        match self.rng.index(20) {
            0 => {
                self.log(&format!("fail the containers on {host:?}"));
                self.project.swarm.fail_containers(host);
            }
            1 | 2 => self.inject_fault(host),
            3 => self.drain(host),
            4 | 5 => self.move_data(host),
            6 | 7 => {
                let meaning = self.choose_meaning();
                self.down(meaning);
            }
            8 if self.may_roll_back => {
                let error = self.project.send(ReleaseTarget::Revision(None)).err();
                self.log(&format!("roll back: {error:?}"));
            }
            _ => self.edit_and_release(counts),
        }
        if self.rng.chance(800) {
            self.wait_while(PATIENCE, is_busy);
        }
        let pause = self.rng.millis(0..500);
        self.wait(pause);
    }

    fn inject_fault(&mut self, host: HostId) {
        let fault = [Fault::Kill, Fault::Reboot, Fault::Partition][self.rng.index(3)];
        let duration = Duration::from_millis([300, 6000][self.rng.index(2)]);
        self.log(&format!("{fault:?} {host:?} for {duration:?}"));
        self.project.swarm.begin_fault(host, fault);
        self.wait(duration);
        self.project.swarm.repair(host);
    }

    /// Drains one host, and ends the drain of any other.
    fn drain(&mut self, host: HostId) {
        self.log(&format!("drain only {host:?}"));
        self.activate_all();
        self.project.swarm.set_availability(host, Availability::Drain);
    }

    fn activate_all(&mut self) {
        for host in (0..HOSTS).map(HostId) {
            self.project.swarm.set_availability(host, Availability::Active);
            self.observe();
        }
    }

    fn move_data(&mut self, host: HostId) {
        let Some(tables) = self.project.swarm.tables() else {
            return;
        };
        let specs: Vec<_> = tables.services().map(|service| &service.spec).collect();
        let mut mounts = specs.iter().flat_map(|spec| &spec.task.container.mounts);
        // The simulator cannot copy a host's directories.
        let has_binds = mounts.any(|mount| matches!(mount.kind, MountKind::Bind { .. }));
        let names: Vec<String> = specs.iter().map(|spec| spec.name.clone()).collect();
        let Some(reference) = self.rng.one_of(&names).cloned() else {
            return;
        };
        self.log("activate all nodes");
        self.activate_all();
        if has_binds {
            return;
        }
        let request = if self.rng.chance(300) {
            drain_with_volumes(host)
        } else {
            let target = format!("h{}", self.rng.index(HOSTS));
            ControlRequest::CreateMove {
                subject: MoveRequest::Task { reference },
                target,
            }
        };
        let error = self.project.swarm.request(request.clone()).err();
        self.log(&format!("{request:?}: {error:?}"));
    }

    /// Chooses between `shoal compose up` or `down`, and `shoal up` or `down`.
    fn choose_meaning(&mut self) -> Meaning {
        if self.rng.chance(600) {
            Meaning::Compose
        } else {
            Meaning::Swarm
        }
    }

    fn down(&mut self, meaning: Meaning) {
        let removed = client::down(&mut self.project, &self.files, meaning);
        self.log(&format!("{meaning:?} down removes {removed:?}"));
    }

    fn edit_and_release(&mut self, counts: &mut Counts) {
        for _ in 0..self.rng.index(3) {
            self.files.edit(&mut self.rng);
        }
        if self.rng.chance(200) {
            self.checkout = CHECKOUTS[self.rng.index(CHECKOUTS.len())];
        }
        let up = Up {
            meaning: self.choose_meaning(),
            checkout: self.checkout,
            services: self.files.choose_services(&mut self.rng),
            has_profile: self.rng.chance(300),
            prunes: self.rng.chance(700),
            uses_checkout: false,
        };
        counts.releases += 1;
        let mut result = self.release_during_outage(&up);
        if let Err(Failure::Refused(message)) = &result {
            counts.refusals += 1;
            if message.contains("--use-checkout") && self.rng.chance(300) {
                result = self.use_checkout(up);
            }
        }
        match result {
            Ok(()) | Err(Failure::Unavailable(_)) => self.accepted = (self.files.clone(), self.checkout),
            Err(Failure::Refused(_)) => {
                let (files, checkout) = self.accepted.clone();
                self.files = files;
                self.checkout = checkout;
            }
        }
    }

    /// Releases the project. One time in ten, a node that the command can do without is down meanwhile.
    fn release_during_outage(&mut self, up: &Up) -> Result<(), Failure> {
        let host = HostId(self.rng.index(HOSTS));
        let is_needed = up.checkout.machine == Machine::Node(host) || self.project.swarm.world.leader() == Some(host);
        if is_needed || !self.rng.chance(100) {
            return self.release(up);
        }
        self.log(&format!("kill {host:?} during the next command"));
        self.project.swarm.begin_fault(host, Fault::Kill);
        let result = self.release(up);
        self.project.swarm.repair(host);
        result
    }

    /// Follows a refusal's advice: stops the stack, and adds the flag.
    fn use_checkout(&mut self, up: Up) -> Result<(), Failure> {
        self.project.down();
        self.observe();
        self.may_roll_back = false;
        self.directories.give_up(up.checkout.machine);
        self.release(&Up {
            uses_checkout: true,
            ..up
        })
    }

    fn release(&mut self, up: &Up) -> Result<(), Failure> {
        self.log(&format!("{up:?}\n{}", self.files.to_yaml()));
        let result = self
            .client
            .plan(&mut self.project, &mut self.machines, &self.files, up)
            .and_then(|release| {
                self.observe();
                self.directories
                    .note_release(&self.project.swarm, &self.files, &release);
                client::submit(&mut self.project, release)
            });
        match &result {
            Ok(()) => {}
            Err(Failure::Refused(message)) => self.log(&format!("refused: {message}")),
            Err(Failure::Unavailable(message)) => self.log(&format!("unavailable: {message}")),
        }
        result
    }
}

fn is_busy(project: &Project) -> bool {
    project.swarm.tables().is_none_or(|tables| {
        tables.active_revision(client::STACK).is_some()
            || tables.moves().any(|object| object.phase < MovePhase::Committed)
    })
}

#[test]
fn a_path_names_one_directory_and_few_releases_are_refused() {
    let mut counts = Counts::default();
    for seed in seeds(SEEDS) {
        let mut run = Run::new(seed);
        for _ in 0..STEPS {
            run.step(&mut counts);
        }
        // The tasks that have waited for a drained node start now.
        run.activate_all();
        run.wait(PATIENCE);
        counts.comparisons += run.directories.comparisons();
    }
    println!("{counts:?}");
    assert!(
        counts.comparisons >= counts.releases / 4,
        "too few tasks shared a path to show anything: {counts:?}"
    );
    assert!(
        counts.refusals <= counts.releases / 5,
        "too many releases were refused: {counts:?}"
    );
}
