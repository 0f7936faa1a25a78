//! Copies a tree in passes to another directory of this host, for a migration from or to Docker.

use std::fs::File;
use std::io::{self, BufReader};
use std::path::Path;

use crate::error::AtPath;
use crate::sender::Reading;
use crate::{Pass, Progress, Receiver, Sender, Sink, TransferError};

/// Makes an existing directory equal to a tree. It keeps the directory itself, and writes only what differs.
#[derive(Debug)]
pub struct LocalCopy {
    sender: Sender,
    receiver: Receiver,
    _lock: File,
}

impl LocalCopy {
    /// Waits until no other copy writes to `to`, and reads what `to` already contains.
    pub fn open(from: &Path, to: &Path) -> Result<Self, TransferError> {
        let lock = File::open(to).at(to)?;
        lock.lock().at(to)?;
        let receiver = Receiver::with_margin(to.to_owned())?;
        let mut sender = Sender::new(from.to_owned());
        // As between hosts, the receiver describes what it has, so that the sender leaves that out.
        let (input, mut output) = io::pipe()?;
        std::thread::scope(|scope| {
            let receiver = &receiver;
            let indexing = scope.spawn(move || receiver.send_index(&mut output));
            let read = sender.read_index(&mut BufReader::new(input));
            let indexed = indexing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            indexed.and(read)
        })?;
        Ok(Self {
            sender,
            receiver,
            _lock: lock,
        })
    }

    /// Runs one pass, and returns once it is on disk.
    pub fn pass(&mut self, pass: Pass) -> Result<(), TransferError> {
        let reading = Reading::of(pass);
        let scan = self.sender.scan(pass)?;
        self.sender.write_pass(
            scan,
            reading,
            &mut Sink::Local(&mut self.receiver),
            &Progress::default(),
        )?;
        Ok(self.receiver.sync_changes()?)
    }
}
