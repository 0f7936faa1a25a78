//! Signals by number and name, as Docker spells them (`SIGTERM`, `term`, `15`, `RTMIN+3`).

use std::fmt;

use serde::{Deserialize, Serialize};

/// A signal number, 1 to 64.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "i32", into = "i32")]
pub struct Signal(i32);

/// An invalid signal name or number.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{value:?} is not a signal: use a name such as SIGTERM or a number from 1 to 64")]
pub struct SignalError {
    /// The invalid input, truncated to 64 characters.
    pub value: String,
}

impl Signal {
    pub const HUP: Self = Self(1);
    pub const INT: Self = Self(2);
    pub const KILL: Self = Self(9);
    pub const TERM: Self = Self(15);

    /// Returns the signal with this number.
    ///
    /// # Errors
    /// Fails unless the number is 1 to 64.
    pub fn from_number(number: i32) -> Result<Self, SignalError> {
        if (1..=64).contains(&number) {
            Ok(Self(number))
        } else {
            Err(SignalError {
                value: number.to_string(),
            })
        }
    }

    /// Parses a signal number or a case-insensitive name, with or without the `SIG` prefix.
    pub fn parse(text: &str) -> Result<Self, SignalError> {
        let invalid = || SignalError {
            value: text.chars().take(64).collect(),
        };
        if let Ok(number) = text.parse::<i32>() {
            return Self::from_number(number);
        }
        let upper = text.to_ascii_uppercase();
        let bare = upper.strip_prefix("SIG").unwrap_or(&upper);
        if let Some((_, number)) = NAMES.iter().chain(ALIASES).find(|(name, _)| *name == bare) {
            return Ok(Self(*number));
        }
        realtime_number(bare).map(Self).ok_or_else(invalid)
    }

    pub fn number(self) -> i32 {
        self.0
    }
}

/// Parses `RTMIN`, `RTMIN+N`, `RTMAX` or `RTMAX-N`.
fn realtime_number(name: &str) -> Option<i32> {
    let number = if name == "RTMIN" {
        REALTIME_FIRST
    } else if name == "RTMAX" {
        REALTIME_LAST
    } else if let Some(digits) = name.strip_prefix("RTMIN+") {
        let offset: i32 = digits.parse().ok()?;
        REALTIME_FIRST.checked_add(offset)?
    } else {
        let digits = name.strip_prefix("RTMAX-")?;
        let offset: i32 = digits.parse().ok()?;
        REALTIME_LAST.checked_sub(offset)?
    };
    (REALTIME_FIRST..=REALTIME_LAST).contains(&number).then_some(number)
}

impl fmt::Display for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match NAMES.iter().find(|(_, number)| *number == self.0) {
            Some((name, _)) => write!(f, "SIG{name}"),
            None if self.0 >= REALTIME_FIRST => write!(f, "SIGRTMIN+{}", self.0 - REALTIME_FIRST),
            None => write!(f, "{}", self.0),
        }
    }
}

impl TryFrom<i32> for Signal {
    type Error = SignalError;
    fn try_from(number: i32) -> Result<Self, Self::Error> {
        Self::from_number(number)
    }
}

impl From<Signal> for i32 {
    fn from(signal: Signal) -> Self {
        signal.0
    }
}

// glibc reserves the first two real-time signals, and Docker follows glibc's numbering.
const REALTIME_FIRST: i32 = 34;
const REALTIME_LAST: i32 = 64;

const NAMES: &[(&str, i32)] = &[
    ("HUP", 1),
    ("INT", 2),
    ("QUIT", 3),
    ("ILL", 4),
    ("TRAP", 5),
    ("ABRT", 6),
    ("BUS", 7),
    ("FPE", 8),
    ("KILL", 9),
    ("USR1", 10),
    ("SEGV", 11),
    ("USR2", 12),
    ("PIPE", 13),
    ("ALRM", 14),
    ("TERM", 15),
    ("STKFLT", 16),
    ("CHLD", 17),
    ("CONT", 18),
    ("STOP", 19),
    ("TSTP", 20),
    ("TTIN", 21),
    ("TTOU", 22),
    ("URG", 23),
    ("XCPU", 24),
    ("XFSZ", 25),
    ("VTALRM", 26),
    ("PROF", 27),
    ("WINCH", 28),
    ("IO", 29),
    ("PWR", 30),
    ("SYS", 31),
];

const ALIASES: &[(&str, i32)] = &[("IOT", 6), ("CLD", 17), ("POLL", 29), ("UNUSED", 31)];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_every_spelling() {
        for (text, number) in [
            ("SIGTERM", 15),
            ("term", 15),
            ("9", 9),
            ("sigkill", 9),
            ("RTMIN", 34),
            ("SIGRTMIN+3", 37),
            ("RTMAX-1", 63),
        ] {
            assert_eq!(Signal::parse(text).unwrap().number(), number, "{text}");
        }
        for text in [
            "", "SIG", "0", "65", "-1", "TERMX", "RTMIN-1", "RTMIN+31", "RTMIN3", "RTMAX+1", "15 ",
        ] {
            assert!(Signal::parse(text).is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn display_round_trips() {
        for number in 1..=64 {
            let signal = Signal::from_number(number).unwrap();
            assert_eq!(Signal::parse(&signal.to_string()).unwrap(), signal);
        }
    }
}
