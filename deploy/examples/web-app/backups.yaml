# Copy this file to compose.override.yaml to protect the database. See docs/start/web-application.md.
services:
  db:
    deploy:
      labels:
        shoal.backup.to: ${BACKUP_TO:?set it to a restic repository}
        shoal.backup.secret: backup-keys
        shoal.backup.schedule: 0 4 * * *
        shoal.backup.keep: daily=7,weekly=4,monthly=6
        shoal.standby: 1m
