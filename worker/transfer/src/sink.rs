//! Where the messages of a pass go.

use std::fmt;
use std::fs::File;
use std::io::Write;

use crate::wire::Message;
use crate::{Receiver, TransferError};

/// The destination of passes.
pub enum Sink<'a> {
    /// A connection to another host. It should be buffered.
    Stream(&'a mut dyn Write),
    /// A file from which the pass is read later.
    Spool(&'a mut dyn Write),
    /// A directory of this host. It is not synced.
    Local(&'a mut Receiver),
}

impl Sink<'_> {
    pub(crate) fn write(&mut self, message: Message, data: &[u8]) -> Result<(), TransferError> {
        match self {
            Self::Stream(stream) => {
                message.write(stream)?;
                stream.write_all(data).map_err(TransferError::Connection)
            }
            // A spool file has the format of a stream, but a failure to write it is an error of the storage.
            Self::Spool(file) => match Sink::Stream(*file).write(message, data) {
                Err(TransferError::Connection(error)) => Err(TransferError::Storage(error)),
                result => result,
            },
            Self::Local(receiver) => receiver.apply(message, data),
        }
    }

    /// Tries to give the open file all data of `original` without copying it.
    pub(crate) fn share_data(&self, original: &File) -> bool {
        matches!(self, Self::Local(receiver) if receiver.share_data(original))
    }
}

impl fmt::Debug for Sink<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Sink")
    }
}
