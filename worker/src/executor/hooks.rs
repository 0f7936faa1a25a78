//! Runs the commands of `shoal.post-start` and `shoal.pre-stop` in a task's container.

use shoal_engine::{Engine, ExecRequest};

use shoal_worker_core::HookRun;
use tokio::time::Instant;

/// How much of a failed command's output its error repeats. A task's status is stored in the Raft log.
const OUTPUT_CHARACTERS_MAX: usize = 200;

/// Runs the commands in order, until one fails. The error names only the program, because arguments may be secret.
pub(super) async fn run_hooks(engine: &Engine, container: &str, run: HookRun) -> Result<(), String> {
    let start = Instant::now();
    for hook in run.hooks {
        let program = hook.command.first().cloned().unwrap_or_default();
        let request = ExecRequest {
            args: hook.command,
            env: hook.environment,
            cwd: hook.working_dir,
            user: hook.user,
            privileged: hook.privileged,
            ..ExecRequest::default()
        };
        let time_left = run.limit.saturating_sub(start.elapsed());
        match engine.run_command(container, request, time_left).await {
            Ok((0, _)) => {}
            Ok(_) if start.elapsed() >= run.limit => {
                return Err(format!("{program} did not end within {} s", run.limit.as_secs()));
            }
            Ok((code, output)) => {
                let last_line = output
                    .lines()
                    .rfind(|line| !line.trim().is_empty())
                    .unwrap_or("no output");
                let shown: String = last_line.chars().take(OUTPUT_CHARACTERS_MAX).collect();
                return Err(format!("{program} exited with code {code}: {shown}"));
            }
            Err(error) => return Err(format!("{program} could not run: {}", shoal_fs::chain(&error))),
        }
    }
    Ok(())
}
