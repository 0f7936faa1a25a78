//! Turns a sequence of actions into steps. It follows what the user knows: the checkouts and their Compose files. An
//! action that makes no sense at its place, such as one for a service that shrinking removed, gives no steps.

use std::collections::BTreeMap;

use super::actions::{Action, Change, Edit, Files, Handover, Move, Sequence};
use super::project::{INITIAL_FILES, PROFILE, Project, Role, TESTER};
use super::steps::{Command, ComposeCommand, Intent, LocalCommand, ServiceName, Step};

/// Returns the steps. Every project name ends with `number`, so that sequences can share daemons.
pub(super) fn write(sequence: &Sequence, number: u32) -> Vec<Step> {
    let checkout = Checkout {
        parent: "checkout".to_owned(),
        directory: format!("shop{number}"),
        project: sequence.project.clone(),
        written: BTreeMap::new(),
    };
    let mut script = Script {
        number,
        checkout,
        previous: None,
        steps: Vec::new(),
        mark: 0,
        has_unsent_edits: false,
    };
    script.create_checkout(None);
    for action in &sequence.actions {
        script.mark += 1;
        script.act(action);
    }
    script.steps
}

#[derive(Clone)]
struct Checkout {
    /// It contains the project's directory and `shared`.
    parent: String,
    directory: String,
    project: Project,
    /// The Compose files, by name.
    written: BTreeMap<&'static str, String>,
}

impl Checkout {
    fn path(&self) -> String {
        format!("{}/{}", self.parent, self.directory)
    }

    fn project_name(&self) -> String {
        self.project.name.clone().unwrap_or_else(|| self.directory.clone())
    }

    /// Makes a path of the project relative to `$ROOT`.
    fn locate(&self, path: &str) -> String {
        match path.strip_prefix("../") {
            Some(sibling) => format!("{}/{sibling}", self.parent),
            None => format!("{}/{path}", self.path()),
        }
    }

    fn render(&self, file: &str) -> String {
        match file {
            "compose.yaml" => self.project.main_file(&self.directory),
            "test.yaml" => self.project.test_file(&self.directory),
            _ => self.project.override_file(),
        }
    }
}

struct Script {
    number: u32,
    checkout: Checkout,
    previous: Option<Checkout>,
    steps: Vec<Step>,
    /// The number of the action, which makes its names and contents unique.
    mark: u32,
    /// Whether files were edited since the last command that started every service.
    has_unsent_edits: bool,
}

impl Script {
    fn act(&mut self, action: &Action) {
        let mark = self.mark;
        match *action {
            Action::Up { files, flags, service } => self.up(files, flags, service),
            Action::Start { files, service } => self.start(files, "start", "", service),
            Action::Restart { files, service } => self.start(files, "restart", "", service),
            Action::Stop { files, service } => {
                let name = service.and_then(|number| self.name(number)).unwrap_or_default();
                self.compose(files, "stop", name, Intent::Stop);
            }
            Action::Down { files, flags } => self.compose(files, "down", flags.to_owned(), Intent::Stop),
            Action::Run {
                files,
                flags,
                service,
                file,
                exit_code,
            } => {
                let Some(name) = self.server(service) else { return };
                let arguments = format!("--rm -T {flags} {name} app once {file} run{mark} {exit_code}");
                self.compose(files, "run", arguments, Intent::Run { exit_code });
            }
            Action::ServiceWrites { service, file } => {
                let Some(name) = self.server(service) else { return };
                self.compose(
                    Files::Default,
                    "exec",
                    format!("-T {name} app write {file} exec{mark}"),
                    Intent::Exec,
                );
            }
            Action::ServiceRemoves { service, file } => {
                let Some(name) = self.server(service) else { return };
                // Under Compose, it could remove a new local file before that file counts.
                if !self.has_unsent_edits {
                    self.compose(
                        Files::Default,
                        "exec",
                        format!("-T {name} app remove {file}"),
                        Intent::Exec,
                    );
                }
            }
            Action::ServiceExits { service, how } => {
                let Some(name) = self.server(service) else { return };
                let intent = Intent::EndProcess(self.full_name(&name));
                self.compose(Files::Default, "exec", format!("-T {name} app {how}"), intent);
            }
            Action::Edit(edit) => self.edit(edit),
            Action::Change(change) => self.change(change),
            Action::Move(movement) => self.movement(movement),
            Action::StartNeighbour => self.start_neighbour(),
            Action::BreakDependency => self.break_dependency(),
        }
    }

    fn up(&mut self, files: Files, flags: &str, service: Option<usize>) {
        let mut roles = self.checkout.project.services.values().map(|service| service.role);
        // Whether Compose's `--wait` fails for a job depends on when the job exits.
        let wait_is_pointless = roles.any(|role| role.is_job() || role == Role::UnhealthyServer);
        let flags = if flags == "--wait" && wait_is_pointless {
            ""
        } else {
            flags
        };
        self.start(files, "up", &format!("-d {flags}"), service);
    }

    fn start(&mut self, files: Files, verb: &'static str, flags: &str, service: Option<usize>) {
        let named = service.and_then(|number| self.name(number));
        let services = self.checkout.project.services.values();
        let active = services.filter(|service| !service.has_profile || files == Files::WithProfile);
        let names = match &named {
            Some(name) => vec![name.clone()],
            None if files == Files::Test => vec![TESTER.to_owned()],
            None => active.map(|service| service.name.clone()).collect(),
        };
        if names.is_empty() {
            return;
        }
        if verb == "up" && files != Files::Test && names.len() == self.checkout.project.services.len() {
            self.has_unsent_edits = false;
        }
        let intent = Intent::Start(names.iter().map(|name| self.full_name(name)).collect());
        self.compose(files, verb, format!("{flags} {}", named.unwrap_or_default()), intent);
    }

    fn edit(&mut self, edit: Edit) {
        let line = format!("'user wrote {}'", self.mark);
        let with_parent = |path: &str, text: String| match path.strip_suffix("new/a.txt") {
            Some(parent) => format!("mkdir -p {parent}new; {text}"),
            None => text,
        };
        let (text, needs) = match edit {
            Edit::Write(path) => (with_parent(path, format!("echo {line} >{path}")), None),
            Edit::Append(path) => (with_parent(path, format!("echo {line} >>{path}")), Some(path)),
            Edit::Replace(path) => (
                with_parent(path, format!("echo {line} >new; mv new {path}")),
                Some(path),
            ),
            Edit::Delete(path) => (format!("rm -f {path}"), Some(path)),
            Edit::EmptyData => ("find data -type f ! -name state.txt -delete".to_owned(), Some("data")),
            Edit::BackUpData => ("tar -cf ../backup.tar data".to_owned(), Some("data")),
            Edit::RestoreData => (
                "[ ! -e ../backup.tar ] || tar -xf ../backup.tar --overwrite".to_owned(),
                Some("data"),
            ),
        };
        self.has_unsent_edits = true;
        self.local(LocalCommand {
            text,
            needs: needs.map(|path| self.checkout.locate(path)),
            abandons: None,
        });
    }

    fn change(&mut self, change: Change) {
        let mark = self.mark;
        let services = &mut self.checkout.project.services;
        match change {
            Change::SetMount { service, slot, mount } => {
                let Some(service) = services.get_mut(&service) else {
                    return;
                };
                service.mounts.insert(slot, mount);
            }
            Change::RemoveMount { service, slot } => {
                let Some(service) = services.get_mut(&service) else {
                    return;
                };
                service.mounts.remove(&slot);
            }
            Change::ToggleReadOnly { service, slot } => {
                let Some(mount) = services.get_mut(&service).and_then(|it| it.mounts.get_mut(&slot)) else {
                    return;
                };
                mount.is_read_only = !mount.is_read_only;
            }
            Change::ToggleProfile { service } => {
                let Some(service) = services.get_mut(&service) else {
                    return;
                };
                service.has_profile = !service.has_profile;
            }
            Change::SetVariable { service } => {
                let Some(service) = services.get_mut(&service) else {
                    return;
                };
                service.revision = mark;
            }
            Change::RenameService { service } => {
                let Some(service) = services.get_mut(&service) else {
                    return;
                };
                service.name += &mark.to_string();
                // An orphaned job would run beside its successor, and their writes would race.
                if service.role.is_job() {
                    self.save();
                    self.up_everything();
                }
            }
            Change::ToggleOverride => {
                if self.checkout.written.remove("compose.override.yaml").is_some() {
                    self.local(LocalCommand {
                        text: "rm compose.override.yaml".to_owned(),
                        ..LocalCommand::default()
                    });
                } else {
                    self.add_file("compose.override.yaml");
                }
            }
        }
        self.save();
    }

    fn movement(&mut self, movement: Move) {
        let (mark, number) = (self.mark, self.number);
        let old = self.checkout.clone();
        let new_parent = format!("checkout{mark}");
        let new_name = format!("shop{mark}x{number}");
        match movement {
            Move::RenameProject => {
                self.down_everything();
                self.checkout.project.name = Some(new_name);
            }
            Move::RenameDirectory => {
                self.down_everything();
                let text = format!("mv ../{} ../{new_name}", old.directory);
                self.local(LocalCommand {
                    text,
                    needs: Some(old.parent),
                    abandons: None,
                });
                self.checkout.directory = new_name;
            }
            Move::Relocate(handover) => {
                self.hand_over(handover);
                let text = format!("mv $ROOT/{} $ROOT/{new_parent}", old.parent);
                self.local(LocalCommand {
                    text,
                    needs: Some(old.parent),
                    abandons: None,
                });
                self.checkout.parent = new_parent;
            }
            Move::Copy(handover) => {
                self.hand_over(handover);
                let text = format!("cp -a $ROOT/{} $ROOT/{new_parent}", old.parent);
                self.local(LocalCommand {
                    text,
                    needs: Some(old.parent.clone()),
                    abandons: Some(old.parent.clone()),
                });
                self.checkout.parent = new_parent;
                self.previous = Some(old);
            }
            Move::Clone(handover) => {
                self.hand_over(handover);
                self.checkout.parent = new_parent;
                self.create_checkout(Some(&old));
                self.previous = Some(old);
            }
            Move::CopyAsOtherProject => {
                let text = format!("cp -a $ROOT/{} $ROOT/{new_parent}", old.parent);
                self.local(LocalCommand {
                    text,
                    needs: Some(old.parent.clone()),
                    abandons: None,
                });
                self.checkout.parent = new_parent;
                self.checkout.project.name = Some(new_name);
                self.previous = Some(old);
            }
            Move::ReturnToPreviousCheckout => {
                let Some(previous) = self.previous.replace(old.clone()) else {
                    self.previous = None;
                    return;
                };
                if previous.project_name() == old.project_name() {
                    let text = ": leave this checkout".to_owned();
                    self.local(LocalCommand {
                        text,
                        needs: Some(old.parent.clone()),
                        abandons: Some(old.parent),
                    });
                }
                self.checkout = previous;
            }
            Move::RenameDatabase => {
                self.down_everything();
                let database = &old.project.database;
                let text = format!("[ ! -e {database} ] || mv {database} db{mark}");
                self.local(LocalCommand {
                    text,
                    needs: Some(old.locate(database)),
                    abandons: None,
                });
                self.checkout.project.database = format!("db{mark}");
            }
            Move::DeleteDatabase => {
                self.down_everything();
                let database = &old.project.database;
                let text = format!("rm -rf {database}");
                self.local(LocalCommand {
                    text,
                    needs: None,
                    abandons: Some(old.locate(database)),
                });
            }
        }
        self.save();
        self.up_everything();
    }

    fn hand_over(&mut self, handover: Handover) {
        match handover {
            Handover::AfterDown => self.down_everything(),
            Handover::WhileRunning => {}
        }
    }

    fn start_neighbour(&mut self) {
        let project = format!("backup{}x{}", self.mark, self.number);
        let mount = format!("../{}/data:/m/0:ro", self.checkout.directory);
        let service = format!("image: '${{REGISTRY}}/app', command: [app, serve], volumes: ['{mount}']");
        let file = here_document(
            &format!("../{project}/compose.yaml"),
            &format!("services:\n  backup: {{{service}}}\n"),
        );
        let needs = Some(self.checkout.locate("data"));
        self.local(LocalCommand {
            text: format!("mkdir ../{project}\n{file}"),
            needs,
            abandons: None,
        });
        let directory = format!("{}/{project}", self.checkout.parent);
        let intent = Intent::Start(vec![ServiceName {
            project: project.clone(),
            service: "backup".to_owned(),
        }]);
        let up = ComposeCommand {
            project,
            options: String::new(),
            verb: "up",
            arguments: "-d".to_owned(),
            intent,
        };
        self.steps.push(Step {
            directory,
            command: Command::Compose(up),
        });
    }

    fn break_dependency(&mut self) {
        let project = &mut self.checkout.project;
        let mut services = project.services.iter_mut();
        let (Some((first_number, first)), Some((_, second))) = (services.next(), services.next()) else {
            return;
        };
        first.role = if first.role.is_job() {
            Role::FailingJob
        } else {
            Role::UnhealthyServer
        };
        first.has_profile = false;
        first.revision = self.mark;
        second.depends_on = Some(*first_number);
        second.revision = self.mark;
        project.waits_in_vain = true;
        self.save();
        self.up(Files::WithProfile, "", None);
    }

    fn down_everything(&mut self) {
        self.compose(Files::WithProfile, "down", "--remove-orphans".to_owned(), Intent::Stop);
    }

    /// Leaves no container of this project that still mounts an earlier checkout.
    fn up_everything(&mut self) {
        self.up(Files::WithProfile, "--remove-orphans", None);
    }

    /// Creates the initial files and the Compose files. `left` is the checkout in which the user worked before.
    fn create_checkout(&mut self, left: Option<&Checkout>) {
        let path = self.checkout.path();
        let mut text = format!("mkdir -p $ROOT/{path}; cd $ROOT/{path}\n");
        text += "mkdir -p conf/sub data/sub ../shared; ln -s data link\n";
        text += &format!(
            "for file in {}; do echo \"initial $file\" >$file; done",
            INITIAL_FILES.join(" ")
        );
        let left_parent = left.map(|checkout| checkout.parent.clone());
        let command = Command::Local(LocalCommand {
            text,
            needs: left_parent.clone(),
            abandons: left_parent,
        });
        self.steps.push(Step {
            directory: left.map(Checkout::path).unwrap_or_default(),
            command,
        });
        self.checkout.written.values_mut().for_each(String::clear);
        self.add_file("compose.yaml");
    }

    fn add_file(&mut self, name: &'static str) {
        self.checkout.written.entry(name).or_default();
        self.save();
    }

    /// Writes the Compose files whose text has changed.
    fn save(&mut self) {
        let mut commands = Vec::new();
        for (name, written) in self.checkout.written.clone() {
            let text = self.checkout.render(name);
            if text != written {
                commands.push(here_document(name, &text));
                self.checkout.written.insert(name, text);
            }
        }
        if !commands.is_empty() {
            self.local(LocalCommand {
                text: commands.join("\n"),
                ..LocalCommand::default()
            });
        }
    }

    fn local(&mut self, command: LocalCommand) {
        self.steps.push(Step {
            directory: self.checkout.path(),
            command: Command::Local(command),
        });
    }

    fn compose(&mut self, files: Files, verb: &'static str, arguments: String, intent: Intent) {
        let options = match files {
            Files::Default => String::new(),
            Files::WithProfile => format!("--profile {PROFILE}"),
            Files::WithOverride => {
                self.add_file("scratch.yaml");
                "-f compose.yaml -f scratch.yaml".to_owned()
            }
            Files::Test => {
                self.add_file("test.yaml");
                "-f test.yaml".to_owned()
            }
        };
        let command = ComposeCommand {
            project: self.checkout.project_name(),
            options,
            verb,
            arguments,
            intent,
        };
        self.steps.push(Step {
            directory: self.checkout.path(),
            command: Command::Compose(command),
        });
    }

    fn name(&self, number: usize) -> Option<String> {
        self.checkout
            .project
            .services
            .get(&number)
            .map(|service| service.name.clone())
    }

    /// Returns the name of this service, or of another one if this is a job.
    fn server(&self, number: usize) -> Option<String> {
        let services = &self.checkout.project.services;
        let mut candidates = [services.get(&number)?].into_iter().chain(services.values());
        candidates
            .find(|service| !service.role.is_job())
            .map(|service| service.name.clone())
    }

    fn full_name(&self, service: &str) -> ServiceName {
        ServiceName {
            project: self.checkout.project_name(),
            service: service.to_owned(),
        }
    }
}

fn here_document(path: &str, text: &str) -> String {
    format!("cat >{path} <<'END'\n{text}END")
}
