//! Selects between secrets and configs, which share their subcommands.

/// Which of the two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Secret,
    Config,
}

impl Kind {
    /// Where they are in the API.
    pub(crate) fn path(self) -> &'static str {
        match self {
            Self::Secret => "/secrets",
            Self::Config => "/configs",
        }
    }

    /// One of two texts.
    pub(crate) fn choose(self, of_secret: &'static str, of_config: &'static str) -> &'static str {
        match self {
            Self::Secret => of_secret,
            Self::Config => of_config,
        }
    }
}
