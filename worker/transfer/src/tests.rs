//! Copies real directories over a socket pair, and compares the results without the crate's own listing.

mod snapshots;

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{Cursor, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rustix::fs::{CWD, FallocateFlags, FileType, Mode, fallocate, mknodat};
use tempfile::TempDir;

use crate::wire::{Attributes, Kind, Message, hash};
use crate::{LocalCopy, Pass, Progress, Receiver, Sender, Summary, TransferError};

struct Trees {
    _directory: TempDir,
    source: PathBuf,
    target: PathBuf,
    sender: Sender,
    receiver: Receiver,
}

impl Trees {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let source = directory.path().join("source");
        let target = directory.path().join("target");
        fs::create_dir(&source).unwrap();
        let sender = Sender::new(source.clone());
        let receiver = Receiver::create(target.clone()).unwrap();
        Self {
            _directory: directory,
            source,
            target,
            sender,
            receiver,
        }
    }

    fn pass(&mut self, pass: Pass) -> Result<Summary, TransferError> {
        let (mut near, mut far) = UnixStream::pair().unwrap();
        let sender = &mut self.sender;
        let receiver = &mut self.receiver;
        std::thread::scope(|scope| {
            let sending = scope.spawn(move || sender.send(&mut near, pass, &Progress::default()));
            let received = receiver.receive(&mut far, &Progress::default());
            drop(far);
            let sent = sending.join().unwrap();
            assert_eq!(sent.as_ref().ok(), received.as_ref().ok(), "{sent:?} {received:?}");
            received
        })
    }

    fn assert_equal(&self) {
        assert_eq!(describe(&self.source), describe(&self.target));
    }
}

/// Returns the attributes and a hash of the content of each entry.
fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut entries = BTreeMap::new();
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let status = path.symlink_metadata().unwrap();
        if status.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|child| child.unwrap().path()));
        }
        let content = status.is_file().then(|| hash(&fs::read(&path).unwrap()));
        let extended: BTreeMap<_, _> = xattr::list(&path)
            .unwrap()
            .map(|name| (name.clone(), xattr::get(&path, name).unwrap()))
            .collect();
        let numbers = (status.mode(), status.uid(), status.gid(), status.nlink(), status.rdev());
        let text = format!(
            "{:?}",
            (
                numbers,
                status.modified().unwrap(),
                content,
                path.read_link().ok(),
                extended
            )
        );
        entries.insert(path.strip_prefix(root).unwrap().to_owned(), text);
    }
    entries
}

#[test]
fn keeps_every_kind_of_entry_and_attribute() {
    let mut trees = Trees::new();
    let at = |name: &str| trees.source.join(name);
    fs::create_dir_all(at("opaque/empty")).unwrap();
    xattr::set(at("opaque"), "trusted.overlay.opaque", b"y").unwrap();
    fs::write(at("program"), "text").unwrap();
    lchown(at("program"), Some(1000), Some(1001)).unwrap();
    fs::set_permissions(at("program"), Permissions::from_mode(0o4750)).unwrap();
    let capability = [[1, 0, 0, 2], [0, 4, 0, 0], [0; 4], [0; 4], [0; 4]].concat();
    xattr::set(at("program"), "security.capability", &capability).unwrap();
    fs::hard_link(at("program"), at("opaque/link")).unwrap();
    symlink("/no/such/file", at("symlink")).unwrap();
    lchown(at("symlink"), Some(7), Some(7)).unwrap();
    mknodat(CWD, at("whiteout"), FileType::CharacterDevice, Mode::empty(), 0).unwrap();
    mknodat(CWD, at("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    let sparse = File::create(at("sparse")).unwrap();
    sparse.set_len(8 << 20).unwrap();
    sparse.write_all_at(b"island", 3 << 20).unwrap();
    lchown(at(""), Some(999), Some(999)).unwrap();

    assert!(trees.pass(Pass::Live).unwrap().bytes_sent < 64 << 10);
    trees.assert_equal();
    assert_eq!(
        trees.pass(Pass::Final).unwrap(),
        Summary {
            pass: Pass::Final,
            entries: 9,
            bytes_sent: 0
        }
    );
    trees.assert_equal();
    assert!(trees.target.join("sparse").metadata().unwrap().blocks() < 128);
}

#[test]
fn a_later_pass_sends_only_changed_blocks() {
    let mut trees = Trees::new();
    let file = File::create(trees.source.join("data")).unwrap();
    file.write_all_at(&vec![1; 16 << 20], 0).unwrap();
    assert_eq!(trees.pass(Pass::Live).unwrap().bytes_sent, 16 << 20);
    for offset in [5, 15 << 20] {
        file.write_all_at(b"changed", offset).unwrap();
    }
    fallocate(
        &file,
        FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
        1 << 20,
        8 << 20,
    )
    .unwrap();
    assert_eq!(trees.pass(Pass::Final).unwrap().bytes_sent, 16 << 10);
    trees.assert_equal();
    assert!(trees.target.join("data").metadata().unwrap().blocks() * 512 < 9 << 20);
}

#[test]
fn the_final_pass_detects_a_damaged_copy() {
    let mut trees = Trees::new();
    symlink("target", trees.source.join("symlink")).unwrap();
    trees.pass(Pass::Live).unwrap();
    fs::remove_file(trees.target.join("symlink")).unwrap();
    assert!(trees.pass(Pass::Final).is_err());

    let mut trees = Trees::new();
    fs::write(trees.target.join("extra"), "").unwrap();
    assert!(matches!(trees.pass(Pass::Final), Err(TransferError::Mismatch)));
}

#[test]
fn a_mount_that_appears_after_the_first_pass_fails_the_copy() {
    for (name, pass) in [
        ("directory", Pass::Live),
        ("directory", Pass::Final),
        ("file", Pass::Final),
    ] {
        let mut trees = Trees::new();
        let other = trees.source.with_file_name("other");
        for root in [&trees.source, &other] {
            fs::create_dir_all(root.join("directory")).unwrap();
            fs::write(root.join("file"), "").unwrap();
        }
        trees.pass(Pass::Live).unwrap();
        let point = trees.source.join(name);
        rustix::mount::mount_bind(other.join(name), &point).unwrap();
        let sent = trees
            .sender
            .send(&mut Replay(Cursor::default()), pass, &Progress::default());
        rustix::mount::unmount(&point, rustix::mount::UnmountFlags::DETACH).unwrap();
        let error = shoal_fs::chain(&sent.unwrap_err());
        assert!(
            error.contains(&format!("{} is a mount point", point.display())),
            "{error}"
        );
    }
}

/// Makes one random change. Many fail, for example because a directory is missing.
fn change(root: &Path, random: &mut ChaCha8Rng) -> std::io::Result<()> {
    let names = ["a", "b", "c", "d", "a/a", "a/b", "b/a", "a/a/a"];
    let [path, other] = [(); 2].map(|()| root.join(names[random.random_range(..names.len())]));
    let offset = random.random_range(0..100_000u64);
    let length = random.random_range(1..50_000u64);
    let open = || File::options().write(true).create(true).truncate(false).open(&path);
    match random.random_range(0..12) {
        0 => fs::create_dir(&path),
        1 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
        2 => fs::rename(&path, other),
        3 | 4 => fs::hard_link(&path, other),
        5 => symlink("missing/file", &path),
        6 => open()?.set_len(offset),
        7 => Ok(fallocate(
            open()?,
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            offset,
            length,
        )?),
        8 => xattr::remove(&path, "user.a").or_else(|_| xattr::set(&path, "user.a", &length.to_le_bytes())),
        _ => open()?.write_all_at(&vec![random.random(); length as usize], offset),
    }
}

#[test]
fn the_final_pass_is_exact_after_random_changes_during_live_passes() {
    for seed in 0..12 {
        let mut trees = Trees::new();
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let source = trees.source.clone();
        let mut changes = |count| (0..count).filter(|_| change(&source, &mut random).is_ok()).count();
        assert!(changes(40) > 0);
        for concurrent in [0, 300] {
            std::thread::scope(|scope| {
                scope.spawn(|| changes(concurrent));
                trees.pass(Pass::Live).unwrap();
            });
            changes(10);
        }
        trees.pass(Pass::Final).unwrap();
        assert_eq!(describe(&trees.source), describe(&trees.target), "seed {seed}");
    }
}

/// A stream that replays prepared messages.
struct Replay(Cursor<Vec<u8>>);

impl Read for Replay {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for Replay {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Peak memory is a property of the process, so the test runs itself alone in a new one.
#[test]
fn the_sender_keeps_to_its_memory_bound() {
    const FILES: usize = 6000;
    const PATH_BYTES: usize = 8;
    if std::env::var_os("SHOAL_TEST_IS_ALONE").is_none() {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command
            .args(["--exact", std::thread::current().name().unwrap()])
            .env("SHOAL_TEST_IS_ALONE", "1");
        // A pass syncs the whole file system, which takes long on a disk that other tests write to.
        command.env("TMPDIR", "/dev/shm");
        let output = String::from_utf8(command.output().unwrap().stdout).unwrap();
        return assert!(output.contains("ok. 1 passed"), "{output}");
    }
    let peak_after_copying = |files: usize| {
        let mut trees = Trees::new();
        for number in 0..files {
            fs::write(trees.source.join(format!("{number:0PATH_BYTES$}")), "x").unwrap();
        }
        for pass in [Pass::Live, Pass::Final] {
            let mut reply = Vec::new();
            Message::Synced { is_identical: true }.write(&mut reply).unwrap();
            trees
                .sender
                .send(&mut Replay(Cursor::new(reply)), pass, &Progress::default())
                .unwrap();
        }
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let peak = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"))
            .unwrap();
        peak.trim().parse::<usize>().unwrap() * 1024
    };
    // The first copy loads the code and fills the buffers.
    let baseline = peak_after_copying(1000);
    let bytes_per_file = (peak_after_copying(1000 + FILES) - baseline) / FILES;
    assert!(
        bytes_per_file <= 600 + 2 * PATH_BYTES,
        "{bytes_per_file} bytes per file"
    );
}

#[test]
fn a_sender_cannot_reach_outside_the_target() {
    let path = |text: &str| text.as_bytes().to_vec();
    let attributes = Attributes {
        uid: 5,
        gid: 5,
        mode: 0o777,
        accessed: (0, 0),
        modified: (0, 0),
        extended: vec![],
    };
    let set = |name| Message::SetAttributes {
        path: path(name),
        attributes: attributes.clone(),
    };
    let cases = [
        (
            Message::Create {
                path: path("../source/new"),
                kind: Kind::File,
            },
            false,
        ),
        (
            Message::Create {
                path: path("directory/new"),
                kind: Kind::File,
            },
            false,
        ),
        (
            Message::Create {
                path: path("link"),
                kind: Kind::HardLink {
                    target: path("directory/file"),
                },
            },
            false,
        ),
        (
            Message::Remove {
                path: path("directory/file"),
            },
            false,
        ),
        (Message::Remove { path: path("..") }, false),
        (
            Message::Open {
                path: path("file"),
                size: 0,
            },
            false,
        ),
        (
            Message::Data {
                offset: 0,
                length: u64::MAX,
                hash: (0, 0),
            },
            false,
        ),
        (set(".."), false),
        (set("file"), true),
    ];
    for (message, is_accepted) in cases {
        let mut trees = Trees::new();
        fs::write(trees.source.join("file"), "outside").unwrap();
        let before = describe(&trees.source);
        let link = |name, to| Message::Create {
            path: path(name),
            kind: Kind::Symlink { target: path(to) },
        };
        let mut bytes = Vec::new();
        let begin = Message::Begin {
            pass: Pass::Live,
            bytes: 0,
            entries: 0,
        };
        let (links, end) = (
            [link("directory", "../source"), link("file", "../source/file")],
            Message::End { fingerprint: None },
        );
        for message in [&begin, &links[0], &links[1], &message, &end] {
            message.write(&mut bytes).unwrap();
        }
        let result = trees
            .receiver
            .receive(&mut Replay(Cursor::new(bytes)), &Progress::default());
        assert_eq!(result.is_ok(), is_accepted, "{message:?}: {result:?}");
        assert_eq!(describe(&trees.source), before, "{message:?}");
    }
}

#[test]
fn a_local_copy_continues_in_the_same_directory_and_can_be_reversed() {
    let trees = Trees::new();
    let Trees { source, target, .. } = &trees;
    let inodes = || [source, target].map(|root| root.metadata().unwrap().ino());
    let before = inodes();
    fs::write(source.join("table"), vec![1; 100_000]).unwrap();
    fs::write(source.join("old"), "old").unwrap();
    LocalCopy::open(source, target).unwrap().pass(Pass::Live).unwrap();

    let mut copy = LocalCopy::open(source, target).unwrap();
    assert!(
        File::open(target).unwrap().try_lock().is_err(),
        "another copy must wait"
    );
    copy.pass(Pass::Live).unwrap();
    File::options()
        .write(true)
        .open(source.join("table"))
        .unwrap()
        .write_all_at(b"row", 50_000)
        .unwrap();
    fs::remove_file(source.join("old")).unwrap();
    copy.pass(Pass::Final).unwrap();
    trees.assert_equal();

    fs::write(target.join("table"), "newer").unwrap();
    LocalCopy::open(target, source).unwrap().pass(Pass::Final).unwrap();
    assert_eq!(fs::read(source.join("table")).unwrap(), b"newer");
    trees.assert_equal();
    assert_eq!(inodes(), before);
}
