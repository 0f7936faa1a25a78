//! Parses the options of an OCI mount. Later options override earlier ones, and unknown ones are file system data.

use libc::{
    MS_BIND, MS_DIRSYNC, MS_I_VERSION, MS_LAZYTIME, MS_MANDLOCK, MS_NOATIME, MS_NODEV, MS_NODIRATIME, MS_NOEXEC,
    MS_NOSUID, MS_NOSYMFOLLOW, MS_RDONLY, MS_REC, MS_RELATIME, MS_REMOUNT, MS_SILENT, MS_STRICTATIME, MS_SYNCHRONOUS,
};

use crate::plan::mount_steps::{PROPAGATIONS, propagation};
use crate::sys::{self, MountAttributes};

#[derive(Debug, Default)]
pub(super) struct MountOptions<'a> {
    pub(super) flags: Flags,
    /// The flags that also apply to submounts.
    pub(super) recursive: Flags,
    pub(super) propagation: Vec<MountAttributes>,
    /// `Some(true)` for `ridmap` and `Some(false)` for `idmap`.
    pub(super) id_map: Option<bool>,
    /// `tmpcopyup`: a new tmpfs starts with a copy of the files that it covers.
    pub(super) copy_up: bool,
    /// The options that the runtime does not interpret, and passes to the file system.
    pub(super) data: Vec<&'a str>,
}

/// The `MS_*` flags that the options name.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Flags {
    pub(super) set: u64,
    clear: u64,
}

impl<'a> MountOptions<'a> {
    pub(super) fn parse(words: &'a [String]) -> Self {
        let mut options = Self::default();
        for word in words.iter().map(String::as_str) {
            options.add(word);
        }
        options
    }

    fn add(&mut self, word: &'a str) {
        if word == "idmap" || word == "ridmap" {
            self.id_map = Some(word == "ridmap");
            return;
        }
        if word == "tmpcopyup" {
            self.copy_up = true;
            return;
        }
        if RECURSIVE.contains(&word) {
            // The name is that of a plain flag with an `r` in front.
            self.recursive.apply(&word[1..]);
            return;
        }
        let is_flag = self.flags.apply(word);
        if is_flag {
            return;
        }
        match propagation(word) {
            Some(change) => self.propagation.push(change),
            None => self.data.push(word),
        }
    }
}

impl Flags {
    /// Sets or clears the flag that `word` names. Returns `false` if it names none.
    fn apply(&mut self, word: &str) -> bool {
        let Some((_, sets_flag, flag)) = FLAGS.iter().find(|(name, ..)| *name == word) else {
            return false;
        };
        if *sets_flag {
            // The access time modes exclude each other, so setting one clears the others.
            if flag & ATIME_MODES != 0 {
                self.set &= !ATIME_MODES;
            }
            self.set |= flag;
            self.clear &= !flag;
        } else {
            self.set &= !flag;
            self.clear |= flag;
        }
        true
    }

    /// Returns the change to an existing mount, whose other flags stay, or `None` if there is nothing to change.
    pub(super) fn attributes(self, recursive: bool) -> Option<MountAttributes> {
        let set = to_attributes(self.set);
        let mut clear = to_attributes(self.clear);
        if (self.set | self.clear) & ATIME_MODES != 0 {
            // The access time mode is one value, which mount_setattr(2) replaces as a whole.
            clear |= sys::ATTR_ATIME_MODE;
        }
        if set == 0 && clear == 0 {
            return None;
        }
        Some(MountAttributes {
            set,
            clear,
            propagation: None,
            recursive,
        })
    }
}

/// Converts `MS_*` flags to the `MOUNT_ATTR_*` flags that exist for them.
fn to_attributes(flags: u64) -> u64 {
    let mut attributes = 0;
    for (flag, attribute) in ATTRIBUTES {
        if flags & flag != 0 {
            attributes |= attribute;
        }
    }
    attributes
}

/// Returns the names of all options that the runtime interprets.
pub(crate) fn mount_options() -> impl Iterator<Item = &'static str> {
    let flags = FLAGS.iter().map(|(name, ..)| *name);
    let propagations = PROPAGATIONS.iter().map(|(name, ..)| *name);
    flags
        .chain(propagations)
        .chain(RECURSIVE.iter().copied())
        .chain(["idmap", "ridmap", "tmpcopyup"])
}

const ATIME_MODES: u64 = MS_NOATIME | MS_RELATIME | MS_STRICTATIME;

/// Each option, whether it sets or clears its flag, and the flag.
#[rustfmt::skip]
const FLAGS: &[(&str, bool, u64)] = &[
    ("defaults", true, 0), ("remount", true, MS_REMOUNT), ("dirsync", true, MS_DIRSYNC),
    ("bind", true, MS_BIND), ("rbind", true, MS_BIND | MS_REC),
    ("ro", true, MS_RDONLY), ("rw", false, MS_RDONLY),
    ("nosuid", true, MS_NOSUID), ("suid", false, MS_NOSUID),
    ("nodev", true, MS_NODEV), ("dev", false, MS_NODEV),
    ("noexec", true, MS_NOEXEC), ("exec", false, MS_NOEXEC),
    ("nosymfollow", true, MS_NOSYMFOLLOW), ("symfollow", false, MS_NOSYMFOLLOW),
    ("noatime", true, MS_NOATIME), ("atime", false, MS_NOATIME),
    ("nodiratime", true, MS_NODIRATIME), ("diratime", false, MS_NODIRATIME),
    ("relatime", true, MS_RELATIME), ("norelatime", false, MS_RELATIME),
    ("strictatime", true, MS_STRICTATIME), ("nostrictatime", false, MS_STRICTATIME),
    ("lazytime", true, MS_LAZYTIME), ("nolazytime", false, MS_LAZYTIME),
    ("sync", true, MS_SYNCHRONOUS), ("async", false, MS_SYNCHRONOUS),
    ("iversion", true, MS_I_VERSION), ("noiversion", false, MS_I_VERSION),
    ("mand", true, MS_MANDLOCK), ("nomand", false, MS_MANDLOCK),
    ("silent", true, MS_SILENT), ("loud", false, MS_SILENT),
];

/// The options that set or clear a flag on a mount and on all of its submounts.
#[rustfmt::skip]
const RECURSIVE: &[&str] = &[
    "rro", "rrw", "rnosuid", "rsuid", "rnodev", "rdev", "rnoexec", "rexec", "rnosymfollow", "rsymfollow", "rnoatime",
    "ratime", "rnodiratime", "rdiratime", "rrelatime", "rnorelatime", "rstrictatime", "rnostrictatime",
];

/// The flags that belong to a mount and not to its file system.
const ATTRIBUTES: &[(u64, u64)] = &[
    (MS_RDONLY, sys::ATTR_RDONLY),
    (MS_NOSUID, sys::ATTR_NOSUID),
    (MS_NODEV, sys::ATTR_NODEV),
    (MS_NOEXEC, sys::ATTR_NOEXEC),
    (MS_NOSYMFOLLOW, sys::ATTR_NOSYMFOLLOW),
    (MS_NOATIME, sys::ATTR_NOATIME),
    (MS_STRICTATIME, sys::ATTR_STRICTATIME),
    (MS_NODIRATIME, sys::ATTR_NODIRATIME),
];
