//! The code generated from the crate's `.proto` files.

#![allow(
    unreachable_pub,
    unused_qualifications,
    missing_debug_implementations,
    clippy::all,
    reason = "generated code"
)]
#![allow(clippy::too_many_lines, clippy::unwrap_used, reason = "generated code")]

pub(super) mod control {
    tonic::include_proto!("moby.buildkit.v1");

    impl Timestamp {
        pub fn from_unix_nanos(nanos: i64) -> Self {
            Self {
                seconds: nanos.div_euclid(1_000_000_000),
                nanos: nanos.rem_euclid(1_000_000_000) as i32,
            }
        }
    }
}

pub(super) mod gateway {
    tonic::include_proto!("moby.buildkit.v1.frontend");
}

pub(super) mod session {
    tonic::include_proto!("session");
}

pub(super) mod source {
    tonic::include_proto!("source");
}

/// Returns the current time in nanoseconds since the Unix epoch.
pub(super) fn now_unix_nanos() -> i64 {
    time::OffsetDateTime::now_utc().unix_timestamp_nanos() as i64
}
