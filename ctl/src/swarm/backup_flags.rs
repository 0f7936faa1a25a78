//! The flags of `shoal swarm update` for scheduled backups of the swarm's state. Each sets a label of the swarm.

use clap::Args;
use shoal_syntax::label;

#[derive(Args, Debug)]
#[command(next_help_heading = "Backups of the swarm's state (an empty value removes the setting)")]
pub(super) struct BackupFlags {
    /// The restic repository, such as "s3:s3.example.com/swarm"
    #[arg(long = "backup-to", value_name = "repository")]
    to: Option<String>,
    /// Secret with restic's password and the storage's credentials
    #[arg(long = "backup-secret", value_name = "name")]
    secret: Option<String>,
    /// Cron expression, such as "0 3 * * *"
    #[arg(long = "backup-schedule", value_name = "string")]
    schedule: Option<String>,
    /// Cron expression for checking the repository's data
    #[arg(long = "backup-verify-schedule", value_name = "string")]
    verify_schedule: Option<String>,
    /// Time zone of both expressions, such as Europe/Berlin (default: UTC)
    #[arg(long = "backup-timezone", value_name = "string")]
    timezone: Option<String>,
    /// Retention, such as 7, 30d or daily=7,weekly=4 (default: keep all)
    #[arg(long = "backup-keep", value_name = "string")]
    keep: Option<String>,
}

impl BackupFlags {
    pub(super) fn into_labels(self) -> impl Iterator<Item = (String, String)> {
        let all = [
            (label::BACKUP_TO, self.to),
            (label::BACKUP_SECRET, self.secret),
            (label::BACKUP_SCHEDULE, self.schedule),
            (label::VERIFY_SCHEDULE, self.verify_schedule),
            (label::BACKUP_TIMEZONE, self.timezone),
            (label::BACKUP_KEEP, self.keep),
        ];
        all.into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), value?)))
    }
}
