//! Parses `--ulimit name=soft[:hard]`. Without a hard limit, the soft limit is used for both.

use std::str::FromStr;

/// One resource limit of a process; -1 is no limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UlimitFlag {
    pub name: String,
    pub soft: i64,
    pub hard: i64,
}

#[derive(Debug, thiserror::Error)]
pub enum UlimitError {
    #[error("invalid ulimit argument: {0}: write name=soft[:hard], for example nofile=1024:2048")]
    Form(String),
    #[error("too many limit value arguments - {0}, can only have up to two, `soft[:hard]`")]
    TooMany(String),
    #[error("invalid ulimit type: {0}: use one of {known}", known = NAMES.join(", "))]
    Name(String),
    #[error("ulimit soft limit must be less than or equal to hard limit: {soft} > {hard}")]
    Order { soft: i64, hard: i64 },
    #[error("ulimit soft limit must be less than or equal to hard limit: soft: -1 (unlimited), hard: {hard}")]
    Unlimited { hard: i64 },
}

impl FromStr for UlimitFlag {
    type Err = UlimitError;

    fn from_str(text: &str) -> Result<Self, UlimitError> {
        let malformed = || UlimitError::Form(text.to_owned());
        let (name, limits) = text.split_once('=').ok_or_else(malformed)?;
        if !NAMES.contains(&name) {
            return Err(UlimitError::Name(name.to_owned()));
        }
        let number = |text: &str| text.parse::<i64>().map_err(|_| malformed());
        let (soft, hard) = match limits.split_once(':') {
            Some((_, rest)) if rest.contains(':') => return Err(UlimitError::TooMany(limits.to_owned())),
            Some((soft, hard)) => (number(soft)?, number(hard)?),
            None => (number(limits)?, number(limits)?),
        };
        if hard != UNLIMITED && soft == UNLIMITED {
            return Err(UlimitError::Unlimited { hard });
        }
        if hard != UNLIMITED && soft > hard {
            return Err(UlimitError::Order { soft, hard });
        }
        Ok(Self {
            name: name.to_owned(),
            soft,
            hard,
        })
    }
}

const UNLIMITED: i64 = -1;

const NAMES: [&str; 15] = [
    "core",
    "cpu",
    "data",
    "fsize",
    "locks",
    "memlock",
    "msgqueue",
    "nice",
    "nofile",
    "nproc",
    "rss",
    "rtprio",
    "rttime",
    "sigpending",
    "stack",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_limit_sets_both_soft_and_hard() {
        let parse = |text: &str| {
            text.parse::<UlimitFlag>()
                .map(|limit| (limit.soft, limit.hard))
                .map_err(|e| e.to_string())
        };
        assert_eq!(parse("nofile=1024:2048"), Ok((1024, 2048)));
        assert_eq!(parse("nofile=-1"), Ok((-1, -1)));
    }
}
