//! Runs the swarm's floating command on this host. The user sets this shell command in the label
//! `shoal.floating.command`, and the leader runs it when the holder of a floating address or the set of serving nodes
//! changes. The control plane decides when it runs, and with which environment.
//!
//! The command and its output may contain secrets. The output goes only to the daemon's log.

use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use shoal_manager_core::FloatingCommand;
use tokio::io::{AsyncReadExt, sink};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::limits::FLOATING_OUTPUT_BYTES;

/// Runs the command once, and logs its output. The error completes the sentence "Its last run ...".
pub(crate) async fn run(command: &FloatingCommand, time_limit: Duration) -> Result<(), String> {
    let mut output = Vec::new();
    let result = match timeout(time_limit, execute(command, &mut output)).await {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(format!("ended with {status}")),
        Ok(Err(error)) => Err(format!("failed: {error}")),
        Err(_) => Err(format!("was killed after {time_limit:?}")),
    };
    let output = String::from_utf8_lossy(&output);
    match &result {
        Ok(()) => tracing::info!(?output, "the floating command succeeded"),
        Err(error) => tracing::warn!(?output, "the floating command {error}"),
    }
    result
}

/// Runs the command in a shell until it exits. The first bytes of its stdout and stderr are stored in `output`.
async fn execute(command: &FloatingCommand, output: &mut Vec<u8>) -> io::Result<ExitStatus> {
    let (reader, writer) = io::pipe()?;
    let mut reader = pipe::Receiver::from_owned_fd(reader.into())?;
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", &command.command.0])
        .envs(command.environment.clone())
        .env_remove("NOTIFY_SOCKET");
    shell
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .current_dir("/")
        .process_group(0);
    let mut group = ProcessGroup(shell.spawn()?);
    // Output beyond the limit is read and discarded, so that the command never blocks on a full pipe. A process that
    // the command leaves behind may keep the pipe open, so the run ends with the shell's exit, not with the output.
    let reading = async {
        (&mut reader).take(FLOATING_OUTPUT_BYTES).read_to_end(output).await?;
        tokio::io::copy(&mut reader, &mut sink()).await
    };
    tokio::select! {
        biased;
        Err(error) = reading => Err(error),
        status = group.0.wait() => status,
    }
}

/// Kills the shell and its children when it is dropped before the shell has been reaped.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _already_gone = kill_process_group(leader, Signal::KILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Sensitive;

    use shoal_proto::model::Timestamp;

    use super::*;
    use crate::driver::Mailbox;
    use crate::floating_runs::{Work, start};
    use crate::limits::FLOATING_COMMAND_TIMEOUT;

    fn command(text: &str) -> FloatingCommand {
        FloatingCommand {
            command: Sensitive(text.to_owned()),
            environment: vec![("SHOAL_HOLDERS", "a b".to_owned())],
        }
    }

    #[tokio::test]
    async fn the_facts_are_in_the_environment_and_the_output_is_bounded() {
        let mut output = Vec::new();
        let text = r#"echo "$SHOAL_HOLDERS"; echo c >&2; head -c 1000000 /dev/zero"#;
        assert!(execute(&command(text), &mut output).await.unwrap().success());
        assert!(output.starts_with(b"a b\nc\n"));
        assert_eq!(output.len() as u64, FLOATING_OUTPUT_BYTES);
    }

    #[tokio::test]
    async fn an_error_has_none_of_the_output() {
        let result = run(&command("echo secret; exit 3"), FLOATING_COMMAND_TIMEOUT).await;
        assert_eq!(result, Err("ended with exit status: 3".to_owned()));
        let result = run(&command("echo secret; sleep 600"), Duration::from_millis(10)).await;
        assert_eq!(result, Err("was killed after 10ms".to_owned()));
    }

    #[tokio::test]
    async fn the_examples_call_their_providers_programs() {
        // Functions stand in for the programs.
        let facts = r#"SHOAL_HOLDERS='192.0.2.9 host1 id 10.0.0.1
            2001:db8:1:2::9 host2 id fd00::2' SHOAL_SERVING_ADDRESSES='10.0.0.1 fd00::2'
            TOKEN_FILE=/dev/null; set -- ns shop.example key
            list='6 192.0.2.90\n7 192.0.2.9\n8 2001:db8:1::/64\n9 2001:db8:1:2::/64\n'
            hcloud() { if [ "$2" = list ]; then printf "$list"; else echo "$@"; fi; }
            nsupdate() { grep add; }"#;
        for (example, expected) in [
            ("hetzner", "floating-ip assign 7 host1\nfloating-ip assign 9 host2\n"),
            (
                "nsupdate",
                "update add shop.example 30 A 10.0.0.1\nupdate add shop.example 30 AAAA fd00::2\n",
            ),
        ] {
            let text = format!(
                "{facts}\n. '{}/../deploy/examples/floating/{example}.sh'",
                env!("CARGO_MANIFEST_DIR")
            );
            let mut output = Vec::new();
            assert!(execute(&command(&text), &mut output).await.unwrap().success());
            assert_eq!(String::from_utf8_lossy(&output), expected);
        }
    }

    #[tokio::test]
    async fn losing_the_leadership_kills_the_commands_children() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pipe");
        rustix::fs::mkfifoat(rustix::fs::CWD, &path, rustix::fs::Mode::RWXU).unwrap();
        let text = format!("sleep 600 >{} & wait", path.display());
        let (mailbox, _inbox) = Mailbox::new();
        let wanted = start(&mailbox);
        wanted.send_replace(Some((Timestamp(1), Work::Command(command(&text)))));
        // The pipe opens once the child runs, and ends when it is gone.
        let mut pipe = tokio::fs::File::open(&path).await.unwrap();
        wanted.send_replace(None);
        assert_eq!(pipe.read_to_end(&mut Vec::new()).await.unwrap(), 0);
    }
}
