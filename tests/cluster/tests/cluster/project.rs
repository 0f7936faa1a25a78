//! A project directory in which tests run shell scripts against one daemon, with buildx and Compose.

use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use shoal_cluster_tests::{Client, CommandOutput, Registry, Swarm, run};
use tempfile::TempDir;

/// conda-forge's buildx calls itself v0.0.0, which Compose refuses as too old. This plugin reports the real version.
const BUILDX_PLUGIN: &str = r#"#!/bin/sh
[ "$1" = docker-cli-plugin-metadata ] || exec PREFIX/bin/docker-buildx "$@"
version=$(basename PREFIX/conda-meta/docker-buildx-*.json | cut -d- -f3)
PREFIX/bin/docker-buildx "$@" | sed "s/v0.0.0+unknown/v$version/"
"#;

/// A daemon, a registry with a shell image, and a project directory for a Docker CLI that has both plugins.
pub(crate) struct Project {
    pub(crate) registry: Registry,
    pub(crate) swarm: Swarm,
    pub(crate) shell: String,
    pub(crate) directory: TempDir,
}

impl Project {
    pub(crate) fn new() -> Self {
        Self::on(Swarm::unjoined(1))
    }

    pub(crate) fn on(swarm: Swarm) -> Self {
        let prefix = std::env::var("SHOAL_DOCKER_PLUGINS").expect("SHOAL_DOCKER_PLUGINS is not set");
        let registry = swarm.start_registry();
        let shell = registry.push_shell("shell", "1");
        let project = Self {
            registry,
            swarm,
            shell,
            directory: tempfile::tempdir().unwrap(),
        };
        let plugins = project.directory.path().join("config/cli-plugins");
        std::fs::create_dir_all(&plugins).unwrap();
        std::fs::create_dir(project.path("")).unwrap();
        symlink(
            Path::new(&prefix).join("bin/docker-compose"),
            plugins.join("docker-compose"),
        )
        .unwrap();
        std::fs::write(plugins.join("docker-buildx"), BUILDX_PLUGIN.replace("PREFIX", &prefix)).unwrap();
        std::fs::set_permissions(plugins.join("docker-buildx"), std::fs::Permissions::from_mode(0o755)).unwrap();
        project
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join("shop").join(name)
    }

    /// Writes a file, with `SHELL_IMAGE` replaced by the image's reference.
    pub(crate) fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text.replace("SHELL_IMAGE", &self.shell)).unwrap();
    }

    /// Returns a command that runs a shell script in the project's directory.
    pub(crate) fn command(&self, script: &str) -> Command {
        let docker = self.swarm.hosts[0].client_command(Client::Docker);
        let mut command = Command::new("sh");
        command.envs(docker.get_envs().filter_map(|(key, value)| Some((key, value?))));
        command
            .env("DOCKER_CONFIG", self.directory.path().join("config"))
            .env_remove("DOCKER_BUILDKIT");
        command.env("SHELL_IMAGE", &self.shell);
        command.arg("-ec").arg(format!(
            "cd {}; PATH={}:$PATH; {script}",
            self.path("").display(),
            self.swarm.hosts[0].program("shoal").with_file_name("").display()
        ));
        command
    }

    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> CommandOutput {
        run(&mut self.command(script), Duration::from_secs(90))
    }

    #[track_caller]
    pub(crate) fn ok(&self, script: &str) -> String {
        self.run(script).ok().to_owned()
    }

    /// Runs a build that must succeed, and returns its progress output.
    #[track_caller]
    pub(crate) fn progress(&self, script: &str) -> String {
        let output = self.run(script);
        output.ok();
        output.err
    }
}

#[track_caller]
pub(crate) fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing from:\n{text}");
    }
}
