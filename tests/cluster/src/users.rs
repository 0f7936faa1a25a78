//! Clients of a swarm's users: a persistent API connection, or both CLIs with an imported context.

use std::path::PathBuf;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use crate::{Api, CommandOutput, Lan, Swarm, binary, run, wait_for};

const USER_PORT: u16 = 2376;
const TIMEOUT: Duration = Duration::from_secs(90);

impl Swarm {
    pub fn enable_users(&self) {
        self.hosts[0]
            .shoal(&["swarm", "update", "--user-port", &USER_PORT.to_string()])
            .ok();
    }

    /// Waits until a manager accepts the credentials, which have the form that [`Api::tls`] takes.
    #[must_use]
    pub fn connect_user(&self, host: usize, credentials: &Value) -> Api {
        let path = if credentials["Key"].is_null() {
            "/_ping"
        } else {
            "/shoal/whoami"
        };
        wait_for("the manager serves the user", TIMEOUT, || {
            let mut api = Api::tls(self.lan.namespace(host + 1), USER_PORT, credentials);
            let response = api.get(path);
            if response.is_success() {
                Ok(api)
            } else {
                Err(response.body)
            }
        })
    }
}

/// A user's client configuration on the host outside the swarm.
#[derive(Debug)]
pub struct UserShell {
    lan: Rc<Lan>,
    directory: PathBuf,
    config: TempDir,
}

impl UserShell {
    /// Runs `shoal user ARGUMENTS` on the first host, and imports the context that it writes with the Docker CLI.
    #[must_use]
    pub fn import(swarm: &Swarm, arguments: &str) -> Self {
        let config = tempfile::tempdir().expect("failed to create a temporary directory");
        let file = config.path().join("user.dockercontext").display().to_string();
        let line = format!("user {arguments} --output {file}");
        swarm.hosts[0].shoal(&line.split_whitespace().collect::<Vec<_>>()).ok();
        let shell = Self {
            lan: Rc::clone(&swarm.lan),
            directory: swarm.directory().to_owned(),
            config,
        };
        run(
            shell
                .command(&format!("docker context import prod {file}"))
                .env_remove("DOCKER_CONTEXT"),
            TIMEOUT,
        )
        .ok();
        shell
    }

    /// Returns the command for a script that runs in the swarm's directory, where `docker` and `shoal` use the context.
    #[must_use]
    pub fn command(&self, script: &str) -> Command {
        let mut command = self.lan.command(self.lan.hosts(), "sh");
        let script = format!(r#"cd "$0"; program=$1; shoal() {{ "$program" "$@"; }}; {script}"#);
        command.args(["-ec", &script]).arg(&self.directory).arg(binary("shoal"));
        command.env_remove("DOCKER_HOST").env_remove("SHOAL_HOST");
        command
            .env("DOCKER_CONFIG", self.config.path())
            .env("DOCKER_CONTEXT", "prod")
            .env("DOCKER_BUILDKIT", "0");
        command
    }

    #[track_caller]
    pub fn run(&self, script: &str) -> CommandOutput {
        run(&mut self.command(script), TIMEOUT)
    }

    /// Repeats a script until its stdout contains `text`.
    #[track_caller]
    pub fn wait_output(&self, script: &str, text: &str) {
        wait_for(&format!("{script} prints {text:?}"), TIMEOUT, || {
            let output = self.run(script);
            if output.out.contains(text) {
                Ok(())
            } else {
                Err(output.out + &output.err)
            }
        });
    }

    /// Asserts that each script is refused with a message that contains the text beside it.
    #[track_caller]
    pub fn assert_refused(&self, cases: &[(&str, &str)]) {
        let mut mismatches = Vec::new();
        for (script, reason) in cases {
            let CommandOutput { code, out, err, .. } = self.run(script);
            let text = out + &err;
            if code == 0 || !text.contains("access denied: ") || !text.contains(reason) {
                mismatches.push(format!(
                    "{script}: expected a refusal with {reason:?}, got status {code}: {text}"
                ));
            }
        }
        assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    }
}
