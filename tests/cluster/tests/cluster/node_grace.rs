//! Tasks outlive a daemon that is away, and are replaced when the host is gone.
