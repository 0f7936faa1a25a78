//! The health check flags, which containers and services share.

use clap::Args;
use shoal_api::types::HealthConfig;

use super::duration::PositiveNanoseconds;
use crate::failure::FlagError;

/// The test that disables the image's health check.
const NO_CHECK: &str = "NONE";

#[derive(Args, Debug, Default)]
pub(crate) struct HealthFlags {
    /// Command to run to check health
    #[arg(long, value_name = "string")]
    pub(crate) health_cmd: Option<String>,
    /// Time between running the check (ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) health_interval: Option<PositiveNanoseconds>,
    /// Consecutive failures needed to report unhealthy
    #[arg(long, value_name = "int")]
    pub(crate) health_retries: Option<i64>,
    /// Time between running the check during the start period (ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) health_start_interval: Option<PositiveNanoseconds>,
    /// Start period for the container to initialize before counting retries towards unstable (ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) health_start_period: Option<PositiveNanoseconds>,
    /// Maximum time to allow one check to run (ms|s|m|h)
    #[arg(long, value_name = "duration")]
    pub(crate) health_timeout: Option<PositiveNanoseconds>,
    /// Disable any container-specified HEALTHCHECK
    #[arg(long)]
    pub(crate) no_healthcheck: bool,
}

impl HealthFlags {
    /// Changes the parts of `check` for which a flag was given. Fails if `--no-healthcheck` conflicts with such a flag.
    pub(crate) fn apply(&self, check: &mut Option<HealthConfig>) -> Result<(), FlagError> {
        if self.no_healthcheck {
            if self.configures_check() {
                return Err(FlagError::Healthcheck);
            }
            *check = Some(HealthConfig {
                test: vec![NO_CHECK.to_owned()],
                ..HealthConfig::default()
            });
            return Ok(());
        }
        if !self.configures_check() {
            return Ok(());
        }
        let check = check.get_or_insert_default();
        // A `--health-*` flag enables a check that `--no-healthcheck` had disabled.
        if check.test.first().is_some_and(|word| word == NO_CHECK) {
            check.test.clear();
        }
        if let Some(command) = &self.health_cmd {
            // An empty command restores the image's health check.
            check.test = if command.is_empty() {
                Vec::new()
            } else {
                vec!["CMD-SHELL".to_owned(), command.clone()]
            };
        }
        if let Some(PositiveNanoseconds(interval)) = self.health_interval {
            check.interval = interval;
        }
        if let Some(PositiveNanoseconds(interval)) = self.health_start_interval {
            check.start_interval = interval;
        }
        if let Some(PositiveNanoseconds(period)) = self.health_start_period {
            check.start_period = period;
        }
        if let Some(PositiveNanoseconds(timeout)) = self.health_timeout {
            check.timeout = timeout;
        }
        if let Some(retries) = self.health_retries {
            check.retries = retries;
        }
        Ok(())
    }

    /// Returns whether any of the `--health-*` flags was given.
    fn configures_check(&self) -> bool {
        let times = [
            self.health_interval,
            self.health_start_interval,
            self.health_start_period,
            self.health_timeout,
        ];
        self.health_cmd.is_some() || self.health_retries.is_some() || times.iter().any(Option::is_some)
    }
}
