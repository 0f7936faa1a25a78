//! Tests of cp, diff, export, commit, image mounts and volumes-from.
