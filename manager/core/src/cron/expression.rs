//! Parses five-field cron(8) expressions.
//!
//! The fields are minute, hour, day of the month, month and day of the week. Each is `*`, a number or name, a range,
//! any of these with a step, or a comma-separated list. If both day fields are restricted, matching either is enough.

use jiff::civil::{Date, DateTime};
use shoal_syntax::human::counted;

use crate::limits::SCHEDULE_DAYS_MAX;

/// A parsed expression, with one bit set per matching value in each field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Expression {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    /// Both day fields are restricted, so either may match.
    either_day: bool,
}

impl Expression {
    /// An expression that never matches.
    pub(super) const NEVER: Self = Self {
        minutes: 0,
        hours: 0,
        days: 0,
        months: 0,
        weekdays: 0,
        either_day: false,
    };

    /// Parses an expression. An error is a phrase that is meant to follow the quoted expression.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let text = match ALIASES.iter().find(|(name, _)| text.eq_ignore_ascii_case(name)) {
            Some((_, expansion)) => expansion,
            None if text.starts_with('@') => {
                let names: Vec<&str> = ALIASES.iter().map(|(name, _)| *name).collect();
                return Err(format!("is none of {}", names.join(", ")));
            }
            None => text,
        };
        let fields: Vec<&str> = text.split_whitespace().collect();
        let [minutes, hours, days, months, weekdays] = fields.as_slice() else {
            return Err(format!("has {} instead of 5", counted(fields.len(), "field")));
        };
        let is_wildcard = |field: &str| field.starts_with('*');
        let week = WEEKDAY.parse(weekdays)?;
        Ok(Self {
            minutes: MINUTE.parse(minutes)?,
            hours: HOUR.parse(hours)?,
            days: DAY.parse(days)?,
            months: MONTH.parse(months)?,
            // Sunday is both 0 and 7, so bit 7 is copied to bit 0.
            weekdays: week | week >> 7,
            either_day: !is_wildcard(days) && !is_wildcard(weekdays),
        })
    }

    /// Returns whether every hour matches.
    pub(super) fn is_hourly(&self) -> bool {
        self.hours == HOUR.all()
    }

    /// Returns the first matching minute at or after `from`.
    pub(super) fn first_from(&self, from: DateTime) -> Option<DateTime> {
        let mut date = from.date();
        let mut time = (from.hour(), from.minute());
        for _ in 0..SCHEDULE_DAYS_MAX {
            if self.has_day(date)
                && let Some((hour, minute)) = self.time_from(time)
            {
                return Some(date.at(hour, minute, 0, 0));
            }
            date = date.tomorrow().ok()?;
            time = (0, 0);
        }
        None
    }

    fn has_day(&self, date: Date) -> bool {
        let day = has_member(self.days, date.day());
        let weekday = has_member(self.weekdays, date.weekday().to_sunday_zero_offset());
        let fits = if self.either_day {
            day || weekday
        } else {
            day && weekday
        };
        fits && has_member(self.months, date.month())
    }

    /// Returns the first matching hour and minute of a day, at or after the given ones.
    fn time_from(&self, (hour, minute): (i8, i8)) -> Option<(i8, i8)> {
        if has_member(self.hours, hour)
            && let Some(minute) = first_member(self.minutes, minute)
        {
            return Some((hour, minute));
        }
        let next_hour = first_member(self.hours, hour + 1)?;
        let first_minute = first_member(self.minutes, 0)?;
        Some((next_hour, first_minute))
    }
}

/// The name and value range of one cron field.
struct CronField {
    name: &'static str,
    min: u8,
    max: u8,
    names: &'static [&'static str],
}

impl CronField {
    fn all(&self) -> u64 {
        bit_set(self.min, self.max, 1)
    }

    fn parse(&self, text: &str) -> Result<u64, String> {
        let mut set = 0;
        for part in text.split(',') {
            set |= self.parse_part(part)?;
        }
        Ok(set)
    }

    /// Parses one element of a list, such as `*`, `5` or `10-20/2`, into a bit set.
    fn parse_part(&self, text: &str) -> Result<u64, String> {
        let (span, step) = match text.split_once('/') {
            Some((span, step)) => (span, Some(step)),
            None => (text, None),
        };
        let (from, to) = match span.split_once('-') {
            Some((from, to)) => (self.number(from)?, self.number(to)?),
            None if span == "*" => (self.min, self.max),
            // A single value with a step runs from that value to the maximum.
            None if step.is_some() => (self.number(span)?, self.max),
            None => {
                let value = self.number(span)?;
                (value, value)
            }
        };
        // In a range such as `fri-sun`, Sunday is 7.
        let is_weekday_field = self.max == WEEKDAY.max;
        let to = if is_weekday_field && to == 0 && from > 0 {
            self.max
        } else {
            to
        };
        if from > to {
            return Err(format!("has the {} '{span}', which ends before it begins", self.name));
        }
        match step.unwrap_or("1").parse::<u8>() {
            Ok(step) if (1..=self.max).contains(&step) => Ok(bit_set(from, to, step)),
            _ => Err(format!(
                "has the {} '{text}', whose step is not a number from 1 to {}",
                self.name, self.max
            )),
        }
    }

    /// Parses one value of the field, given as a number or as a name such as `jan`.
    fn number(&self, text: &str) -> Result<u8, String> {
        let name_index = self.names.iter().position(|name| text.eq_ignore_ascii_case(name));
        let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
        let number: Option<u8> = match name_index {
            Some(index) => u8::try_from(index).ok().map(|index| index + self.min),
            None if is_number => text.parse().ok(),
            None => None,
        };
        number
            .filter(|number| (self.min..=self.max).contains(number))
            .ok_or_else(|| {
                let names = match self.names {
                    [first, .., last] => format!(" or {first} to {last}"),
                    _ => String::new(),
                };
                format!(
                    "has the {} '{text}', which is not {} to {}{names}",
                    self.name, self.min, self.max
                )
            })
    }
}

/// Returns a set with the bits from `from` to `to` in steps of `step`.
fn bit_set(from: u8, to: u8, step: u8) -> u64 {
    (from..=to)
        .step_by(usize::from(step))
        .fold(0, |set, number| set | 1 << number)
}

fn has_member(set: u64, number: i8) -> bool {
    first_member(set, number) == Some(number)
}

/// Returns the first member of the set that is at least `from`.
fn first_member(set: u64, from: i8) -> Option<i8> {
    let rest = set.checked_shr(u32::try_from(from).ok()?)?;
    if rest == 0 {
        return None;
    }
    let distance = i8::try_from(rest.trailing_zeros()).ok()?;
    Some(from + distance)
}

const ALIASES: [(&str, &str); 7] = [
    ("@hourly", "0 * * * *"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@weekly", "0 0 * * 0"),
    ("@monthly", "0 0 1 * *"),
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
];

const MINUTE: CronField = CronField {
    name: "minute",
    min: 0,
    max: 59,
    names: &[],
};
const HOUR: CronField = CronField {
    name: "hour",
    min: 0,
    max: 23,
    names: &[],
};
const DAY: CronField = CronField {
    name: "day of the month",
    min: 1,
    max: 31,
    names: &[],
};
const MONTH: CronField = CronField {
    name: "month",
    min: 1,
    max: 12,
    names: &[
        "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
    ],
};
const WEEKDAY: CronField = CronField {
    name: "day of the week",
    min: 0,
    max: 7,
    names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"],
};

#[cfg(test)]
mod tests {
    use super::*;

    fn next(text: &str, from: &str) -> String {
        let found = Expression::parse(text).unwrap().first_from(from.parse().unwrap());
        found.map(|at| at.to_string()).unwrap_or_default()
    }

    #[test]
    fn finds_the_next_minute() {
        // A Friday.
        let friday = "2026-12-18T10:07:00";
        for (text, found) in [
            ("* * * * *", "2026-12-18T10:07:00"),
            ("*/15 * * * *", "2026-12-18T10:15:00"),
            ("5/20 * * * *", "2026-12-18T10:25:00"),
            ("0 9-17/4 * * *", "2026-12-18T13:00:00"),
            ("30 3 * * mon-fri", "2026-12-21T03:30:00"),
            ("0 0 * * fri-sun", "2026-12-19T00:00:00"),
            ("0 0 * * 7", "2026-12-20T00:00:00"),
            ("0 12 1,15 * *", "2027-01-01T12:00:00"),
            ("0 0 13 * fri", "2026-12-25T00:00:00"),
            ("0 0 */2 * mon", "2026-12-21T00:00:00"),
            ("59 23 31 DEC *", "2026-12-31T23:59:00"),
            ("@weekly", "2026-12-20T00:00:00"),
            ("0 0 30 2 *", ""),
        ] {
            assert_eq!(next(text, friday), found, "{text}");
        }
    }

    #[test]
    fn reports_parse_errors() {
        for (text, error) in [
            ("", "has 0 fields instead of 5"),
            ("0 0 * * * *", "has 6 fields instead of 5"),
            ("60 * * * *", "has the minute '60', which is not 0 to 59"),
            ("0 0 0 * *", "has the day of the month '0', which is not 1 to 31"),
            ("0 0 L * *", "has the day of the month 'L', which is not 1 to 31"),
            ("0 0 * foo *", "has the month 'foo', which is not 1 to 12 or jan to dec"),
            (
                "0 0 * * 8",
                "has the day of the week '8', which is not 0 to 7 or sun to sat",
            ),
            ("0 17-9 * * *", "has the hour '17-9', which ends before it begins"),
            (
                "*/0 * * * *",
                "has the minute '*/0', whose step is not a number from 1 to 59",
            ),
            ("+5 * * * *", "has the minute '+5', which is not 0 to 59"),
            ("1,,2 * * * *", "has the minute '', which is not 0 to 59"),
            (
                "@reboot",
                "is none of @hourly, @daily, @midnight, @weekly, @monthly, @yearly, @annually",
            ),
        ] {
            assert_eq!(Expression::parse(text), Err(error.to_owned()), "{text}");
        }
    }
}
