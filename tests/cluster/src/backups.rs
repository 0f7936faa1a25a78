//! Sets up and reads the backups and standby copies of a test swarm.

use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::{Client, CommandOutput, Host, run, wait_for};

const TIMEOUT: Duration = Duration::from_secs(300);

impl Host {
    /// Runs a `shoal` command that may take long. Its arguments are separated by spaces.
    #[must_use]
    pub fn shoal_line(&self, line: &str) -> CommandOutput {
        run(
            self.client_command(Client::Shoal).args(line.split_whitespace()),
            TIMEOUT,
        )
    }

    /// # Panics
    /// Panics if the secret cannot be created.
    pub fn create_secret(&self, name: &str, content: &str) {
        let file = self.log().with_file_name(name);
        std::fs::write(&file, content).expect("failed to write the secret");
        self.shoal(&["secret", "create", name, &file.to_string_lossy()]).ok();
    }

    /// Waits until the API's entry for a slot or for `swarm` meets a condition, and returns it.
    pub fn wait_backup_status(&self, subject: &str, condition: impl Fn(&Value) -> bool) -> Value {
        wait_for(
            &format!("the backups or the standby copy of {subject} are as expected"),
            TIMEOUT / 2,
            || {
                let output = run(
                    Command::new("curl")
                        .args(["-s", "--unix-socket"])
                        .arg(self.socket())
                        .arg("http://shoal/shoal/protection"),
                    TIMEOUT,
                );
                let slots: Vec<Value> = serde_json::from_str(&output.out).unwrap_or_default();
                slots
                    .into_iter()
                    .find(|slot| slot["Subject"] == subject && condition(slot))
                    .ok_or(output.out)
            },
        )
    }

    /// Waits until the standby copy has a snapshot that began after this call.
    pub fn wait_fresh_standby(&self, subject: &str) -> Value {
        let mut slot = self.wait_backup_status(subject, |_| true);
        for _ in 0..1 + usize::from(slot["Running"]["standby"].is_object()) {
            slot = self.wait_backup_status(subject, |next| {
                next["Standby"].is_object() && next["Standby"]["Time"] != slot["Standby"]["Time"]
            });
        }
        slot
    }
}
