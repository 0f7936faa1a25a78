//! Snapshots and their replicas, with a crash at each stage.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tempfile::TempDir;

use super::{change, describe};
use crate::sender::Reading;
use crate::{Pass, Progress, Receiver, Replica, Sender, Sink, Size, Snapshotter, TransferError, replica};

struct Pair {
    directory: TempDir,
    source: PathBuf,
    sender: Snapshotter,
    trees: [String; 1],
}

impl Pair {
    /// The files are in memory, because syncs take long on a disk that other tests write to.
    fn new() -> Self {
        let directory = TempDir::new_in("/dev/shm").unwrap();
        let source = directory.path().join("source");
        fs::create_dir(&source).unwrap();
        let sender = Snapshotter::new(source.clone(), directory.path().join("scratch")).unwrap();
        Self {
            directory,
            source,
            sender,
            trees: ["tree".to_owned()],
        }
    }

    fn replica(&self) -> Replica {
        Replica::open(self.directory.path().join("replica")).unwrap()
    }

    fn restart_sender(&mut self) {
        self.sender = Snapshotter::new(self.source.clone(), self.directory.path().join("scratch")).unwrap();
        let mut index = Vec::new();
        Receiver::resume(&self.replica().tree("tree"))
            .unwrap()
            .send_index(&mut index)
            .unwrap();
        self.sender.read_index(&mut &index[..]).unwrap();
    }

    /// Returns the stream of a snapshot. `write` runs before and after the freeze.
    fn snapshot(&mut self, mut write: impl FnMut()) -> Vec<u8> {
        let mut stream = Vec::new();
        let progress = Progress::default();
        self.sender
            .live_pass(&mut Sink::Stream(&mut stream), &progress)
            .unwrap();
        write();
        self.sender.flush().unwrap();
        self.sender.capture(&progress).unwrap();
        write();
        self.sender.finish(&mut Sink::Stream(&mut stream), &progress).unwrap();
        stream
    }

    fn receive(&self, mut stream: &[u8], manifest: u8) -> Result<(), TransferError> {
        self.replica()
            .receive(&mut stream, &self.trees, &[manifest], Size::default())
    }

    /// Commits a snapshot, and applies its journal up to a random byte.
    fn crash_while_applying(&self, mut stream: &[u8], manifest: u8, random: &mut ChaCha8Rng) {
        let replica = self.replica();
        replica.write_journal(&mut stream, &self.trees, &[manifest]).unwrap();
        replica.commit().unwrap();
        let last = random.random_range(0..2);
        for round in 0..=last {
            let path = self.directory.path().join(format!("replica/journal/{round}/tree"));
            let pass = fs::read(&path).unwrap();
            let end = if round < last || random.random() {
                pass.len()
            } else {
                random.random_range(..pass.len())
            };
            let applied = replica::apply(&mut &pass[..end], &mut Receiver::resume(&replica.tree("tree")).unwrap());
            assert_eq!(applied.is_ok(), end == pass.len());
            if round < last {
                fs::remove_file(path).unwrap();
            }
        }
    }
}

#[test]
fn a_replica_holds_a_complete_snapshot_after_any_crash() {
    for seed in 0..30 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut pair = Pair::new();
        let source = pair.source.clone();
        let mut complete = None;
        for number in 0..12 {
            let mut states = Vec::new();
            let stream = pair.snapshot(|| {
                (0..12).for_each(|_| drop(change(&source, &mut random)));
                states.push(describe(&source));
            });
            let frozen = Some((vec![number], states.remove(0)));
            match random.random_range(0..3) {
                0 => {
                    pair.receive(&stream[..random.random_range(..stream.len())], number)
                        .unwrap_err();
                    pair.restart_sender();
                }
                1 if complete.is_some() => {
                    pair.crash_while_applying(&stream, number, &mut random);
                    complete = frozen;
                }
                _ => {
                    pair.receive(&stream, number).unwrap();
                    complete = frozen;
                }
            }
            let replica = pair.replica();
            let found = replica
                .manifest()
                .unwrap()
                .map(|manifest| (manifest, describe(&replica.tree("tree"))));
            assert_eq!(found, complete, "seed {seed}, snapshot {number}");
        }
    }
}

#[test]
fn a_pass_sends_the_changed_blocks_of_a_clone_and_deletes_it() {
    let pair = Pair::new();
    let path = pair.source.join("data");
    let clones = pair.directory.path().join("scratch");
    let file = File::create(&path).unwrap();
    let mut sender = Sender::new(pair.source.clone());
    for (byte, written, sent) in [(1, 64 << 10, 64 << 10), (2, 1, 8 << 10), (2, 1, 0), (1, 1, 8 << 10)] {
        file.write_all_at(&vec![byte; written], 0).unwrap();
        // A tmpfs cannot clone, so a copy stands in.
        fs::copy(&path, clones.join("1")).unwrap();
        let scan = sender.scan(Pass::Final).unwrap();
        let mut stream = Vec::new();
        let mut sink = Sink::Stream(&mut stream);
        let summary = sender.write_pass(scan, Reading::Clones(&clones), &mut sink, &Progress::default());
        assert_eq!(summary.unwrap().bytes_sent, sent);
        assert!(!clones.join("1").exists());
        pair.receive(&stream, 0).unwrap();
        assert_eq!(describe(&pair.replica().tree("tree")), describe(&pair.source));
    }
}

#[test]
fn a_new_sender_sends_only_the_changed_blocks() {
    let mut pair = Pair::new();
    let file = File::create(pair.source.join("data")).unwrap();
    file.write_all_at(&vec![1; 4 << 20], 0).unwrap();
    let stream = pair.snapshot(|| ());
    pair.receive(&stream, 0).unwrap();
    file.write_all_at(b"changed", 1 << 20).unwrap();
    pair.restart_sender();
    let stream = pair.snapshot(|| ());
    assert!(stream.len() < 10 << 10, "{} bytes", stream.len());
    pair.receive(&stream, 1).unwrap();
    assert_eq!(describe(&pair.replica().tree("tree")), describe(&pair.source));
}

#[test]
fn a_replica_that_was_changed_counts_as_incomplete_until_it_is_repaired() {
    for damage in [
        |tree: PathBuf| fs::write(tree.join("extra"), ""),
        |tree: PathBuf| fs::remove_file(tree.join("data")),
    ] {
        let mut pair = Pair::new();
        fs::write(pair.source.join("data"), "text").unwrap();
        let stream = pair.snapshot(|| ());
        pair.receive(&stream, 0).unwrap();
        damage(pair.replica().tree("tree")).unwrap();
        let stream = pair.snapshot(|| ());
        pair.receive(&stream, 1).unwrap_err();
        assert_eq!(pair.replica().manifest().unwrap(), None);
        pair.restart_sender();
        let stream = pair.snapshot(|| ());
        pair.receive(&stream, 2).unwrap();
        assert_eq!(describe(&pair.replica().tree("tree")), describe(&pair.source));
    }
}
