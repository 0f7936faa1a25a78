#!/bin/sh
# Releases the project from a CI job. Select the context of the job's user, and set DB_PASSWORD.
# Arguments go to `shoal up`. The script fails if the release was reverted.
set -eu
cd "$(dirname "$0")"

# Pinned digests keep a release of the application from also restarting the database.
set -- --prune --resolve-image changed --timeout 10m "$@"
shoal up --dry-run "$@"
shoal up "$@"
