//! What this host is short of, by the kernel's pressure stall information (Linux 4.20, Documentation/accounting/psi.rst):
//! how much of the time somebody waited for processors, memory or disk. Memory is short also when nearly all of it is in use.

use std::path::Path;

use shoal_proto::model::Shortage;

/// Where the kernel tells it. A kernel that was built or started without it has no such files: then nobody waits.
const PRESSURE: &str = "/proc/pressure";

/// What counts as short: a file, the span of its average, and the percentage of the time from which on somebody waits
/// too much. It is over at half of that. Processors may be waited for in a busy minute; memory that is waited for is
/// missing.
const LIMITS: [(&str, &str, f64); 3] = [("cpu", "avg300=", 90.0), ("memory", "avg60=", 10.0), ("io", "avg60=", 60.0)];

/// The percentage of memory below which what is left is too little. It is over at twice that.
const MEMORY_LEFT: u64 = 10;

/// Tells changes of what this host is short of.
#[derive(Debug, Default)]
pub(super) struct PressureGauge {
    told: Option<Shortage>,
}

impl PressureGauge {
    /// What is to be told now: the first time, and when it has changed since.
    pub(super) fn news(&mut self) -> Option<Shortage> {
        let read = |name: &str| std::fs::read_to_string(Path::new(PRESSURE).join(name)).unwrap_or_default();
        self.judge(LIMITS.map(|(name, ..)| read(name)), &std::fs::read_to_string("/proc/meminfo").unwrap_or_default())
    }

    fn judge(&mut self, texts: [String; 3], memory: &str) -> Option<Shortage> {
        let before = self.told.unwrap_or_default();
        let is_short = |place: usize, was_short: bool| {
            let (_, span, limit) = LIMITS[place];
            waited(&texts[place], span).is_some_and(|share| share >= if was_short { limit / 2.0 } else { limit })
        };
        let least = if before.memory { 2 * MEMORY_LEFT } else { MEMORY_LEFT };
        let now = Shortage {
            processors: is_short(0, before.processors),
            memory: is_short(1, before.memory) || memory_left(memory).is_some_and(|left| left < least),
            disk: is_short(2, before.disk),
        };
        (self.told.replace(now) != Some(now)).then_some(now)
    }
}

/// The percentage of memory that programs could still get, by proc_meminfo(5).
fn memory_left(text: &str) -> Option<u64> {
    let amount =
        |name| text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse::<u64>().ok());
    (amount("MemAvailable:")? * 100).checked_div(amount("MemTotal:")?)
}

/// The percentage of the time that somebody waited, averaged over a span.
fn waited(text: &str, span: &str) -> Option<f64> {
    let some = text.lines().find_map(|line| line.strip_prefix("some "))?;
    some.split(' ').find_map(|word| word.strip_prefix(span))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(cpu: &str, memory: &str) -> [String; 3] {
        let text =
            |share: &str| format!("some avg10=0.00 avg60={share} avg300={share} total=1\nfull avg10=99 avg60=99\n");
        [text(cpu), text(memory), String::new()]
    }

    #[test]
    fn shortages_are_told_when_they_begin_and_end() {
        let mut gauge = PressureGauge::default();
        let memory = Shortage { memory: true, ..Shortage::default() };
        assert_eq!(gauge.judge(texts("89.99", "9.99"), ""), Some(Shortage::default()), "the first word");
        assert_eq!(gauge.judge(texts("0.00", "0.00"), ""), None);
        assert_eq!(gauge.judge(texts("50.00", "10.00"), ""), Some(memory));
        assert_eq!(gauge.judge(texts("50.00", "5.00"), ""), None, "not over yet");
        assert_eq!(gauge.judge(texts("90.00", "4.99"), ""), Some(Shortage { processors: true, ..Shortage::default() }));
        assert_eq!(
            gauge.judge([String::new(), "garbage".to_owned(), "some avg60=x".to_owned()], ""),
            Some(Shortage::default())
        );
        let told = [10, 9, 19, 20]
            .map(|left| gauge.judge(Default::default(), &format!("MemTotal: 100 kB\nMemAvailable: {left} kB")));
        assert_eq!(told, [None, Some(memory), None, Some(Shortage::default())], "by what is in use");
    }
}
