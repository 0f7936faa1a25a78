//! Generates a project and a sequence of actions from a seed.

use std::collections::BTreeMap;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::actions::{Action, Change, Edit, Files, Handover, Move, Sequence};
use super::project::{Mount, Project, Role, Service, Source, Spelling};
use super::script;

/// The fewest steps of a sequence, without those that create the project and the final `up`.
const STEPS_MIN: usize = 12;

/// Few sources and few names, so that services and steps meet in the same files.
const SOURCES: [Source; 16] = [
    Source::Volume("one"),
    Source::Volume("one"),
    Source::Volume("two"),
    Source::Directory("conf"),
    Source::Directory("conf"),
    Source::Directory("conf"),
    Source::Directory("conf/sub"),
    Source::Directory("data"),
    Source::Directory("data"),
    Source::Directory("data"),
    Source::Directory("data/sub"),
    Source::Directory("../shared"),
    Source::File("app.ini"),
    Source::File("data/state.txt"),
    Source::Database,
    Source::Database,
];
const RARE_SOURCES: [Source; 2] = [Source::Directory("."), Source::HostPath];

/// Files that are never a mount's source. Replacing or deleting a source would detach it from a running container.
const LOOSE_FILES: [&str; 9] = [
    "conf/a.txt",
    "conf/b.txt",
    "conf/new/a.txt",
    "conf/sub/a.txt",
    "data/a.txt",
    "data/b.txt",
    "data/sub/a.txt",
    "../shared/a.txt",
    "../shared/b.txt",
];
const MOUNTED_FILES: [&str; 2] = ["app.ini", "data/state.txt"];
const SERVICE_FILES: [&str; 4] = ["a.txt", "b.txt", "rows.txt", "rows.txt"];

pub(super) fn generate(seed: u64) -> Sequence {
    let mut generator = Generator {
        random: ChaCha8Rng::seed_from_u64(seed),
        services: 0,
    };
    let project = generator.project();
    let mut sequence = Sequence {
        project,
        actions: Vec::new(),
    };
    let setup_steps = script::write(&sequence, 0).len();
    let files = generator.pick(&[Files::Default, Files::WithProfile]);
    sequence.actions.push(Action::Up {
        files,
        flags: "",
        service: None,
    });
    sequence.actions.push(generator.service_writes());
    while script::write(&sequence, 0).len() < setup_steps + STEPS_MIN {
        let actions = generator.episode();
        sequence.actions.extend(actions);
    }
    // This shows the data of the services that were left stopped.
    sequence.actions.push(Action::Up {
        files: Files::WithProfile,
        flags: "",
        service: None,
    });
    if generator.chance(0.1) {
        sequence.actions.push(Action::BreakDependency);
    }
    sequence
}

struct Generator {
    random: ChaCha8Rng,
    services: usize,
}

impl Generator {
    fn project(&mut self) -> Project {
        self.services = self.random.random_range(2..=4);
        // A project has at most one job, because the writes of two would race.
        let job = if self.chance(0.4) {
            Some(self.service_number())
        } else {
            None
        };
        let mut services = BTreeMap::new();
        for number in 0..self.services {
            let role = if job == Some(number) {
                self.pick(&[Role::Job, Role::Job, Role::FailingJob])
            } else if self.chance(0.2) {
                self.pick(&[Role::SlowServer, Role::UnhealthyServer])
            } else {
                Role::Server
            };
            services.insert(number, self.service(number, role));
        }
        Project {
            services,
            name: None,
            database: "db".to_owned(),
            overridden: self.service_number(),
            test_mount: self.mount(),
            waits_in_vain: false,
        }
    }

    fn service(&mut self, number: usize, role: Role) -> Service {
        let name = if role.is_job() {
            "job"
        } else {
            ["store", "api", "web", "cron"][number]
        };
        let mount_count = self.pick(&[1, 1, 2, 2, 3]);
        let restart = if role.is_job() {
            self.pick(&[None, Some("no")])
        } else {
            self.pick(&[
                None,
                None,
                Some("no"),
                Some("always"),
                Some("unless-stopped"),
                Some("on-failure"),
            ])
        };
        let has_dependency = number > 0 && self.chance(0.4);
        Service {
            name: name.to_owned(),
            role,
            mounts: (0..mount_count).map(|slot| (slot, self.mount())).collect(),
            has_anonymous_volume: self.chance(0.25),
            has_image_volume: self.chance(0.25),
            has_profile: number > 0 && self.chance(0.25),
            restart,
            depends_on: has_dependency.then(|| self.random.random_range(0..number)),
            revision: 0,
        }
    }

    fn mount(&mut self) -> Mount {
        let source = if self.chance(0.08) {
            self.pick(&RARE_SOURCES)
        } else {
            self.pick(&SOURCES)
        };
        let is_configuration = matches!(source, Source::Directory("conf" | "conf/sub") | Source::File("app.ini"));
        let unusual_spellings = [
            Spelling::Absolute,
            Spelling::ThroughParent,
            Spelling::ThroughSibling,
            Spelling::ThroughSymlink,
            Spelling::LongSyntax,
        ];
        Mount {
            source,
            spelling: if self.chance(0.4) {
                self.pick(&unusual_spellings)
            } else {
                Spelling::Plain
            },
            is_read_only: self.chance(if is_configuration { 0.7 } else { 0.25 }),
            hides_subdirectory: self.chance(0.1),
        }
    }

    /// Returns an action, and often the command that a person would run next.
    fn episode(&mut self) -> Vec<Action> {
        match self.random.random_range(0..100) {
            0..18 => vec![self.service_writes()],
            18..21 => vec![Action::ServiceRemoves {
                service: self.service_number(),
                file: self.pick(&SERVICE_FILES),
            }],
            21..27 => {
                let how = self.pick(&["crash", "crash", "quit"]);
                let exit = Action::ServiceExits {
                    service: self.service_number(),
                    how,
                };
                self.usually_then_start(exit)
            }
            27..47 => {
                let edit = Action::Edit(self.edit());
                self.usually_then_start(edit)
            }
            47..49 => {
                let backup = Action::Edit(Edit::BackUpData);
                vec![
                    backup,
                    self.service_writes(),
                    Action::Edit(Edit::RestoreData),
                    self.start(),
                ]
            }
            49..61 => {
                let change = Action::Change(self.change());
                vec![change, if self.chance(0.7) { self.up() } else { self.start() }]
            }
            61..69 => vec![self.run()],
            69..73 => vec![self.start()],
            73..79 => {
                let stop = Action::Stop {
                    files: self.files(),
                    service: self.sometimes_a_service(),
                };
                vec![stop, self.start()]
            }
            79..86 => {
                let flags = self.pick(&["", "", "-v", "-v", "--remove-orphans"]);
                vec![
                    Action::Down {
                        files: self.files(),
                        flags,
                    },
                    self.up(),
                ]
            }
            86..90 => {
                let up = Action::Up {
                    files: Files::Test,
                    flags: "",
                    service: None,
                };
                vec![
                    up,
                    Action::Down {
                        files: Files::Test,
                        flags: self.pick(&["-v", "-v", ""]),
                    },
                ]
            }
            90..92 => vec![Action::StartNeighbour, self.service_writes()],
            _ => vec![Action::Move(self.movement()), self.service_writes()],
        }
    }

    fn usually_then_start(&mut self, action: Action) -> Vec<Action> {
        if self.chance(0.75) {
            vec![action, self.start()]
        } else {
            vec![action]
        }
    }

    /// Returns any command that starts something.
    fn start(&mut self) -> Action {
        match self.random.random_range(0..10) {
            0..5 => self.up(),
            5..7 => Action::Restart {
                files: self.files(),
                service: self.sometimes_a_service(),
            },
            7..9 => Action::Start {
                files: self.files(),
                service: self.sometimes_a_service(),
            },
            _ => self.run(),
        }
    }

    fn up(&mut self) -> Action {
        let flags = [
            "--force-recreate",
            "--force-recreate -V",
            "-V",
            "--no-recreate",
            "--no-deps",
            "--remove-orphans",
            "--remove-orphans",
            "--wait",
        ];
        let flags = if self.chance(0.45) { self.pick(&flags) } else { "" };
        Action::Up {
            files: self.files(),
            flags,
            service: self.sometimes_a_service(),
        }
    }

    fn run(&mut self) -> Action {
        let flags = [
            "--no-deps",
            "-v ./data:/m/extra",
            "-v ./conf:/m/extra:ro",
            "-v ./out:/m/extra",
        ];
        Action::Run {
            files: self.pick(&[Files::Default, Files::Default, Files::WithOverride]),
            flags: if self.chance(0.35) { self.pick(&flags) } else { "" },
            service: self.service_number(),
            file: self.pick(&SERVICE_FILES),
            exit_code: self.pick(&[0, 0, 0, 3]),
        }
    }

    fn service_writes(&mut self) -> Action {
        Action::ServiceWrites {
            service: self.service_number(),
            file: self.pick(&SERVICE_FILES),
        }
    }

    fn edit(&mut self) -> Edit {
        let loose = self.pick(&LOOSE_FILES);
        let any = if self.chance(0.25) {
            self.pick(&MOUNTED_FILES)
        } else {
            loose
        };
        match self.random.random_range(0..12) {
            0..4 => Edit::Write(any),
            4..7 => Edit::Append(any),
            7..9 => Edit::Replace(loose),
            9..11 => Edit::Delete(loose),
            _ => Edit::EmptyData,
        }
    }

    fn change(&mut self) -> Change {
        let service = self.service_number();
        let slot = self.pick(&[0, 0, 1]);
        match self.random.random_range(0..12) {
            0..3 => Change::SetMount {
                service,
                slot,
                mount: self.mount(),
            },
            3 => Change::RemoveMount { service, slot },
            4..6 => Change::ToggleReadOnly { service, slot },
            6 => Change::ToggleProfile { service },
            7..9 => Change::SetVariable { service },
            9..11 => Change::RenameService { service },
            _ => Change::ToggleOverride,
        }
    }

    fn movement(&mut self) -> Move {
        let handover = self.pick(&[Handover::AfterDown, Handover::WhileRunning]);
        self.pick(&[
            Move::RenameProject,
            Move::RenameProject,
            Move::RenameDirectory,
            Move::Relocate(handover),
            Move::Copy(handover),
            Move::Copy(handover),
            Move::Clone(handover),
            Move::CopyAsOtherProject,
            Move::ReturnToPreviousCheckout,
            Move::RenameDatabase,
            Move::DeleteDatabase,
        ])
    }

    fn files(&mut self) -> Files {
        match self.random.random_range(0..10) {
            0..6 => Files::Default,
            6..9 => Files::WithProfile,
            _ => Files::WithOverride,
        }
    }

    fn sometimes_a_service(&mut self) -> Option<usize> {
        self.chance(0.25).then(|| self.service_number())
    }

    fn service_number(&mut self) -> usize {
        self.random.random_range(0..self.services)
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.random.random_bool(probability)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.random).expect("there are no choices")
    }
}
