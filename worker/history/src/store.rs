//! Stores a node's usage history in rotating files, at several resolutions. For the resolution of one minute, `60s.0`
//! is being written, and `60s.7` is the oldest.
//!
//! A frame holds the samples of all series for one interval. It is stored as one line,
//! `CRC32 START SECONDS SERIES:SAMPLE...`. Nothing is synced or repaired, because a reader skips a line with a wrong
//! checksum. Files rotate when they are full, and frames may be in any order, so a jump of the clock neither deletes
//! nor hides any.
//!
//! A level is the set of files of one resolution. The finest level stores each frame as it arrives. A coarser level
//! adds frames up in memory, in its open frame, and writes that when its interval has ended.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use shoal_fs::state_file::{self, Durability};
use shoal_proto::codec;
use shoal_proto::model::HealthReport;

use crate::limits::{FILE_BYTES_MAX, OLD_FILES, REPORT_AGE_MAX, RESOLUTIONS, Resolution};
use crate::{Frame, Grid, Sample};

const REPORT_FILE: &str = "health";
/// The `since` with which [`read_lines`] reads a file of any age.
const ANY_TIME: u64 = 0;
/// The prefix that matches every series.
const ALL_SERIES: &str = "";

/// The frames and the latest health report of one node, in a directory.
#[derive(Debug)]
pub struct Store {
    directory: PathBuf,
    levels: [Level; RESOLUTIONS.len()],
    /// The start of the newest frame when the store was opened.
    last_start: Option<u64>,
}

/// The files of one resolution.
#[derive(Debug)]
struct Level {
    prefix: PathBuf,
    /// The length of a frame, in seconds.
    resolution: u64,
    frames_per_file: u64,
    /// The frames in the newest file.
    frames: u64,
    /// The sum so far of the interval that is not yet complete. It stays empty in the finest level.
    open: Frame,
}

impl Store {
    /// Opens the store without creating any file. Rebuilds the open frames of the coarser levels from the finest level.
    #[must_use]
    pub fn open(directory: &Path) -> Self {
        let mut levels = RESOLUTIONS.map(|resolution| Level::open(directory, resolution));
        let [finest, coarser @ ..] = &mut levels;
        // The open interval of a coarser level may have begun in the previous file.
        let newest_files = [finest.path(1), finest.path(0)];
        let mut last_start = None;
        for path in &newest_files {
            read_lines(path, ANY_TIME, &mut |line| last_start = Some(line.start));
        }
        for level in coarser {
            level.rebuild_open_frame(&newest_files, last_start.unwrap_or(0));
        }
        Self {
            directory: directory.to_owned(),
            levels,
            last_start,
        }
    }

    /// Adds the newest frame. After an error, the resolutions that could not be written have a gap.
    pub fn append(&mut self, frame: &Frame) -> io::Result<()> {
        let [finest, coarser @ ..] = &mut self.levels;
        let mut outcome = create_directory(&self.directory).and_then(|()| finest.write(frame));
        for level in coarser {
            let start = level.start_of(frame.start);
            if level.open.start != start {
                let complete = std::mem::take(&mut level.open);
                level.open.start = start;
                if complete.seconds > 0 {
                    outcome = outcome.and(level.write(&complete));
                }
            }
            level.open.seconds += frame.seconds;
            for (series, sample) in &frame.series {
                level.open.add(series, *sample);
            }
        }
        outcome
    }

    /// Adds up the series whose names begin with `prefix`, for each interval of a valid grid. An interval in which none
    /// has a sample gets the default.
    #[must_use]
    pub fn query(&self, prefix: &str, grid: Grid) -> Vec<Sample> {
        let level = self
            .levels
            .iter()
            .rfind(|level| level.resolution <= grid.step)
            .unwrap_or(&self.levels[0]);
        let mut intervals = vec![Interval::default(); grid.count];
        let mut add = |line: Line<'_>| {
            let Some(index) = grid.index_of(line.start, level.resolution) else {
                return;
            };
            let interval = &mut intervals[index];
            // A frame's time counts even if it lacks the series. A task that moves between nodes is then averaged over
            // the whole interval on each of them, and counts once when their results are added.
            interval.seconds += line.seconds;
            for (_, sample) in line.samples(prefix) {
                interval.sum.get_or_insert_default().add(sample);
            }
        };
        for number in 0..=OLD_FILES {
            read_lines(&level.path(number), grid.since, &mut add);
        }
        add(Line {
            start: level.open.start,
            seconds: level.open.seconds,
            records: &records(&level.open),
        });
        intervals.into_iter().map(Interval::into_sample).collect()
    }

    /// Returns the previous daemon's report, or an empty one if its last frame is too old to describe the present.
    /// Returns `None` if the store had no frames when it was opened.
    #[must_use]
    pub fn saved_report(&self, now: u64) -> Option<HealthReport> {
        if now.abs_diff(self.last_start?) > REPORT_AGE_MAX.as_secs() {
            return Some(HealthReport::default());
        }
        let bytes = fs::read(self.directory.join(REPORT_FILE)).unwrap_or_default();
        Some(codec::decode(&bytes).unwrap_or_default())
    }

    /// Stores the report for the next daemon, without syncing it.
    pub fn save_report(&self, report: &HealthReport) -> io::Result<()> {
        create_directory(&self.directory)?;
        let bytes = codec::encode(report).map_err(io::Error::other)?;
        state_file::replace(&self.directory.join(REPORT_FILE), &bytes, Durability::Unsynced)
    }
}

/// What a query has found for one interval of its grid.
#[derive(Clone, Default)]
struct Interval {
    /// The time that the node has recorded.
    seconds: u64,
    /// `None` if no matching series has a sample.
    sum: Option<Sample>,
}

impl Interval {
    fn into_sample(self) -> Sample {
        match self.sum {
            Some(sum) => Sample {
                seconds: self.seconds,
                ..sum
            },
            None => Sample::default(),
        }
    }
}

impl Level {
    /// Counts the frames in the newest file.
    fn open(directory: &Path, resolution: Resolution) -> Self {
        let mut level = Self {
            prefix: directory.join(format!("{}s", resolution.frame_seconds)),
            resolution: resolution.frame_seconds,
            frames_per_file: resolution.frames_per_file,
            frames: 0,
            open: Frame::default(),
        };
        read_lines(&level.path(0), ANY_TIME, &mut |_| level.frames += 1);
        level
    }

    /// Adds up the finest frames that are in the same interval as `last_start`, because that sum was only in memory.
    fn rebuild_open_frame(&mut self, finest_files: &[PathBuf], last_start: u64) {
        self.open.start = self.start_of(last_start);
        let mut replay = |line: Line<'_>| {
            if self.start_of(line.start) == self.open.start {
                self.open.seconds += line.seconds;
                for (series, sample) in line.samples(ALL_SERIES) {
                    self.open.add(series, sample);
                }
            }
        };
        for path in finest_files {
            read_lines(path, ANY_TIME, &mut replay);
        }
    }

    fn path(&self, number: u64) -> PathBuf {
        self.prefix.with_extension(number.to_string())
    }

    fn start_of(&self, time: u64) -> u64 {
        time - time % self.resolution
    }

    fn write(&mut self, frame: &Frame) -> io::Result<()> {
        let text = format!("{} {} {}", frame.start, frame.seconds, records(frame));
        // The first newline ends a line that a crash or a full disk has cut short.
        let line = format!("\n{:08x} {text}\n", crc32fast::hash(text.as_bytes()));
        let size = self.path(0).metadata().map_or(0, |metadata| metadata.len());
        if self.frames >= self.frames_per_file || size + line.len() as u64 > FILE_BYTES_MAX {
            self.rotate()?;
        }
        OpenOptions::new()
            .append(true)
            .create(true)
            .open(self.path(0))?
            .write_all(line.as_bytes())?;
        self.frames += 1;
        Ok(())
    }

    /// Renames each file to the next number, which replaces the oldest.
    fn rotate(&mut self) -> io::Result<()> {
        for number in (0..OLD_FILES).rev() {
            match fs::rename(self.path(number), self.path(number + 1)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                renamed => renamed?,
            }
        }
        self.frames = 0;
        Ok(())
    }
}

fn create_directory(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// Encodes a frame's samples as `SERIES:SAMPLE` records. Each has a space before it, by which a query finds its series
/// without parsing the others.
fn records(frame: &Frame) -> String {
    frame
        .series
        .iter()
        .flat_map(|(series, sample)| [format!(" {series}:"), sample.encode()])
        .collect()
}

/// A frame whose records have not been parsed.
struct Line<'a> {
    start: u64,
    seconds: u64,
    records: &'a str,
}

impl<'a> Line<'a> {
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (checksum, text) = str::from_utf8(bytes).ok()?.split_once(' ')?;
        if u32::from_str_radix(checksum, 16) != Ok(crc32fast::hash(text.as_bytes())) {
            return None;
        }
        let mut words = text.splitn(3, ' ');
        Some(Self {
            start: words.next()?.parse().ok()?,
            seconds: words.next()?.parse().ok()?,
            records: words.next()?,
        })
    }

    /// Decodes the samples of the series whose names begin with `prefix`. The records are sorted, so these are
    /// adjacent.
    fn samples(&self, prefix: &str) -> impl Iterator<Item = (&'a str, Sample)> {
        let from_first_match = self
            .records
            .find(&format!(" {prefix}"))
            .map_or("", |index| &self.records[index + 1..]);
        let records = from_first_match
            .split(' ')
            .take_while(move |record| record.starts_with(prefix));
        records
            .filter_map(|record| record.split_once(':'))
            .map(|(series, text)| (series, Sample::decode(text)))
    }
}

/// Visits the intact frames of a file, unless it was last written before `since`.
fn read_lines(path: &Path, since: u64, visit: &mut dyn FnMut(Line<'_>)) {
    let read = File::open(path).and_then(|file| {
        if file.metadata()?.mtime().unsigned_abs() >= since {
            for line in BufReader::with_capacity(1 << 16, file.take(FILE_BYTES_MAX)).split(b'\n') {
                if let Some(line) = Line::parse(&line?) {
                    visit(line);
                }
            }
        }
        Ok(())
    });
    if let Err(error) = read
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "failed to read a file of the usage history");
    }
}
