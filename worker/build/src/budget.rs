//! Counts the memory that planning allocates, so that a short Dockerfile cannot exhaust the daemon's memory.
//!
//! The planner charges every value that it copies once for each word, step or stage. The count never goes down, even
//! when a value is freed.

use std::cell::Cell;
use std::fmt::{self, Write as _};
use std::rc::Rc;

use crate::error::BuildError;
use crate::limits::{PLAN_BYTES_MAX, PLAN_PIECE_OVERHEAD_BYTES};

/// The bytes charged so far. Clones share the count.
#[derive(Debug, Clone, Default)]
pub(crate) struct Budget(Rc<Cell<usize>>);

impl Budget {
    /// Fails if the total is over the limit. Every later charge then fails too.
    pub(crate) fn charge(&self, bytes: usize) -> Result<(), BuildError> {
        self.0.set(self.0.get().saturating_add(bytes));
        if self.0.get() <= PLAN_BYTES_MAX {
            return Ok(());
        }
        Err(BuildError::invalid(format!(
            "the Dockerfile takes more than {} MiB of memory once it is expanded: keep large values in files, because \
             each RUN and each stage has a copy of the variables",
            PLAN_BYTES_MAX >> 20
        )))
    }

    /// Charges an estimate of a value's size. It is taken from the derived `Debug` output, which covers every field.
    pub(crate) fn charge_for(&self, value: &impl fmt::Debug) -> Result<(), BuildError> {
        let mut size = Size(0);
        let bytes = write!(size, "{value:?}").map_or(usize::MAX, |()| size.0);
        self.charge(bytes)
    }
}

/// A writer that discards its text and only adds up the estimated bytes.
struct Size(usize);

impl fmt::Write for Size {
    fn write_str(&mut self, piece: &str) -> fmt::Result {
        self.0 += piece.len() + PLAN_PIECE_OVERHEAD_BYTES;
        Ok(())
    }
}
