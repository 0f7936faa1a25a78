//! The API socket across daemon restarts, and systemd's protocols.
