//! A generated project, and the text of its Compose files. It says what the files contain, never what they do.

use std::collections::BTreeMap;

/// The files of a new checkout, relative to the project's directory. Each contains `initial PATH`.
pub(super) const INITIAL_FILES: [&str; 8] = [
    "app.ini",
    "conf/a.txt",
    "conf/b.txt",
    "conf/sub/a.txt",
    "data/a.txt",
    "data/state.txt",
    "data/sub/a.txt",
    "../shared/a.txt",
];

/// The only profile.
pub(super) const PROFILE: &str = "extra";

/// The only service of `test.yaml`.
pub(super) const TESTER: &str = "tester";

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Project {
    /// By a number that survives renames.
    pub(super) services: BTreeMap<usize, Service>,
    /// The top-level `name`. Without it, the directory names the project.
    pub(super) name: Option<String>,
    /// The directory of [`Source::Database`].
    pub(super) database: String,
    /// The service to which an override file gives a scratch volume.
    pub(super) overridden: usize,
    /// The mount of the service in `test.yaml`.
    pub(super) test_mount: Mount,
    /// Whether services wait for dependencies that will fail.
    pub(super) waits_in_vain: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) role: Role,
    /// By the number in the target: `/m/0` for a directory, or `/m/0.txt` for a file.
    pub(super) mounts: BTreeMap<usize, Mount>,
    pub(super) has_anonymous_volume: bool,
    pub(super) has_image_volume: bool,
    pub(super) has_profile: bool,
    pub(super) restart: Option<&'static str>,
    pub(super) depends_on: Option<usize>,
    /// The value of a variable. Changing it makes Compose recreate the container.
    pub(super) revision: u32,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Role {
    Server,
    /// Its first health check fails.
    SlowServer,
    /// Every health check fails.
    UnhealthyServer,
    /// It lists its files, writes and exits with 0.
    Job,
    /// Like a job, but it exits with 1.
    FailingJob,
}

impl Role {
    pub(super) fn is_job(self) -> bool {
        matches!(self, Self::Job | Self::FailingJob)
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Mount {
    pub(super) source: Source,
    pub(super) spelling: Spelling,
    pub(super) is_read_only: bool,
    /// An anonymous volume hides the source's `sub`, as people do with `node_modules`.
    pub(super) hides_subdirectory: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Source {
    Volume(&'static str),
    /// A directory that a new checkout has, relative to the project.
    Directory(&'static str),
    File(&'static str),
    /// A directory in the project that a new checkout lacks.
    Database,
    /// An absolute path outside the project, which only services use.
    HostPath,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Spelling {
    Plain,
    Absolute,
    ThroughParent,
    ThroughSibling,
    /// Through `link`, which points to `data`.
    ThroughSymlink,
    LongSyntax,
}

impl Project {
    /// Returns `compose.yaml` for a project in a directory of this name.
    pub(super) fn main_file(&self, directory: &str) -> String {
        let mut text = self.name_line() + "services:\n";
        for service in self.services.values() {
            text += &format!("  {}: {{{}}}\n", service.name, self.keys(service, directory).join(", "));
        }
        text + "volumes: {one: {}, two: {}}\n"
    }

    /// Returns a file that puts a scratch volume in the place of a service's first mount.
    pub(super) fn override_file(&self) -> String {
        let name = &self.services[&self.overridden].name;
        format!("services:\n  {name}: {{volumes: ['scratch:/m/0']}}\nvolumes: {{scratch: {{}}}}\n")
    }

    /// Returns `test.yaml`, which is used without `compose.yaml` and has the same project name.
    pub(super) fn test_file(&self, directory: &str) -> String {
        let mount = self.volume_entries(0, self.test_mount, directory).join(", ");
        let mut volumes = "results: {}".to_owned();
        if let Source::Volume(name) = self.test_mount.source {
            volumes += &format!(", {name}: {{}}");
        }
        let service = format!("image: '${{REGISTRY}}/app', command: [app, serve], volumes: [{mount}, 'results:/m/1']");
        format!(
            "{}services:\n  {TESTER}: {{{service}}}\nvolumes: {{{volumes}}}\n",
            self.name_line()
        )
    }

    fn name_line(&self) -> String {
        self.name
            .as_ref()
            .map(|name| format!("name: {name}\n"))
            .unwrap_or_default()
    }

    fn keys(&self, service: &Service, directory: &str) -> Vec<String> {
        let image = if service.has_image_volume {
            "app-with-volume"
        } else {
            "app"
        };
        let mut keys = vec![format!("image: '${{REGISTRY}}/{image}'")];
        let revision = service.revision;
        keys.push(match service.role {
            Role::Server | Role::SlowServer | Role::UnhealthyServer => "command: [app, serve]".to_owned(),
            Role::Job => format!("command: [app, job, job{revision}, '0']"),
            Role::FailingJob => format!("command: [app, job, job{revision}, '1']"),
        });
        match service.role {
            Role::SlowServer => keys.push("healthcheck: {test: [CMD, app, ready], interval: 1s, retries: 30}".into()),
            Role::UnhealthyServer => keys.push("healthcheck: {test: [CMD, 'false'], interval: 1s, retries: 1}".into()),
            Role::Server | Role::Job | Role::FailingJob => {}
        }
        let mut volumes = Vec::new();
        for (slot, mount) in &service.mounts {
            volumes.extend(self.volume_entries(*slot, *mount, directory));
        }
        if service.has_anonymous_volume {
            volumes.push("/m/anonymous".to_owned());
        }
        if !volumes.is_empty() {
            keys.push(format!("volumes: [{}]", volumes.join(", ")));
        }
        if service.has_profile {
            keys.push(format!("profiles: [{PROFILE}]"));
        }
        if let Some(policy) = service.restart {
            keys.push(format!("restart: '{policy}'"));
        }
        keys.extend(self.dependency_key(service));
        if revision > 0 {
            keys.push(format!("environment: [REVISION={revision}]"));
        }
        keys
    }

    fn dependency_key(&self, service: &Service) -> Option<String> {
        let dependency = self.services.get(&service.depends_on?)?;
        let would_be_invalid = dependency.has_profile && !service.has_profile;
        if would_be_invalid {
            return None;
        }
        let condition = match dependency.role {
            Role::Server => "service_started",
            Role::SlowServer => "service_healthy",
            Role::UnhealthyServer if self.waits_in_vain => "service_healthy",
            Role::UnhealthyServer => "service_started",
            Role::Job => "service_completed_successfully",
            Role::FailingJob if self.waits_in_vain => "service_completed_successfully",
            // With `service_started`, the job's writes would race with what `run` reads.
            Role::FailingJob => return None,
        };
        Some(format!(
            "depends_on: {{{}: {{condition: {condition}}}}}",
            dependency.name
        ))
    }

    fn volume_entries(&self, slot: usize, mount: Mount, directory: &str) -> Vec<String> {
        let source = self.spell(mount, directory);
        let target = if matches!(mount.source, Source::File(_)) {
            format!("/m/{slot}.txt")
        } else {
            format!("/m/{slot}")
        };
        // The long syntax does not create a missing source.
        let source_exists = matches!(mount.source, Source::Directory(_) | Source::File(_));
        let mut entries = vec![if mount.spelling == Spelling::LongSyntax && source_exists {
            format!(
                "{{type: bind, source: '{source}', target: {target}, read_only: {}}}",
                mount.is_read_only
            )
        } else {
            format!("'{source}:{target}{}'", if mount.is_read_only { ":ro" } else { "" })
        }];
        let has_subdirectory = matches!(mount.source, Source::Directory("conf" | "data"));
        if mount.hides_subdirectory && has_subdirectory {
            entries.push(format!("{target}/sub"));
        }
        entries
    }

    fn spell(&self, mount: Mount, directory: &str) -> String {
        let path = match mount.source {
            Source::Volume(name) => return name.to_owned(),
            Source::HostPath => return "${ROOT}/disk".to_owned(),
            Source::Directory(path) if path.starts_with('.') => return path.to_owned(),
            Source::Directory(path) | Source::File(path) => path,
            Source::Database => &self.database,
        };
        match mount.spelling {
            Spelling::Plain | Spelling::LongSyntax => format!("./{path}"),
            Spelling::Absolute => format!("${{PWD}}/{path}"),
            Spelling::ThroughParent => format!("../{directory}/{path}"),
            Spelling::ThroughSibling => format!("./conf/../{path}"),
            Spelling::ThroughSymlink => format!("./{}", path.replace("data", "link")),
        }
    }
}
