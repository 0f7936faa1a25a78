//! The progress of a build. Events of steps in different stages interleave; each entry point renders them its own way.

use std::sync::Arc;

use bytes::Bytes;
use shoal_engine::OutputStream;
use shoal_image::Progress;

#[derive(Debug, Clone)]
pub enum Event {
    /// All pulls end before the first step starts.
    Pull {
        image: String,
        progress: Progress,
    },
    Started(Arc<Step>),
    Output {
        step: Arc<Step>,
        stream: OutputStream,
        data: Bytes,
    },
    Finished {
        step: Arc<Step>,
        cached: bool,
    },
    /// Also sent for a step that is cancelled.
    Failed {
        step: Arc<Step>,
        message: String,
    },
    Warning(String),
}

/// One instruction of a stage that is being built.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Step {
    /// Counted from 1 over the whole build.
    pub number: usize,
    /// The number of steps in the whole build.
    pub total: usize,
    /// The stage's name, or `stage-N`.
    pub stage: String,
    /// The instruction on one line, with control characters escaped.
    pub text: String,
    /// The instruction's first line in the Dockerfile. It is 0 for the step that adds the request's labels, which has
    /// no line.
    pub line: usize,
    /// The `(2, 5)` of BuildKit's `[2/5]`: the step's number within its stage, and the stage's total. Only `FROM` and
    /// the steps that can change files are counted, and the others have `None`.
    pub position: Option<(usize, usize)>,
}
