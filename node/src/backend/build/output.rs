//! Renders a build's events as the messages of Docker's classic builder, whose wording clients parse. No I/O.

use std::collections::VecDeque;

use serde_json::json;
use shoal_api::types::{ErrorDetail, ProgressMessage};
use shoal_build::{BuildError, ErrorKind, Event, Step};
use shoal_engine::OutputStream;
use shoal_image::{ImageId, Reference};

use crate::backend::images::progress_message;
use crate::limits::QUIET_BUILD_OUTPUT_BYTES;

/// The rendering state of one build.
pub(super) struct Output {
    /// The number of the step that the last line belongs to, or 0 before the first step.
    current: usize,
    /// For a quiet build, the last lines. They are shown only if it fails.
    withheld: Option<VecDeque<String>>,
    withheld_bytes: usize,
}

impl Output {
    pub(super) fn new(quiet: bool) -> Self {
        Self {
            current: 0,
            withheld: quiet.then(VecDeque::new),
            withheld_bytes: 0,
        }
    }

    /// Returns the messages for an event. A quiet build withholds them instead.
    pub(super) fn event(&mut self, event: Event) -> Vec<ProgressMessage> {
        let lines = match event {
            Event::Pull { progress, .. } if self.withheld.is_none() => return vec![progress_message(&progress)],
            Event::Started(step) => {
                self.current = step.number;
                vec![format!("Step {}/{} : {}\n", step.number, step.total, step.text)]
            }
            Event::Output {
                step,
                stream: OutputStream::Stdout,
                data,
            } => self.of_step(&step, String::from_utf8_lossy(&data).into_owned()),
            Event::Output { step, data, .. } => {
                // As in Docker, standard error is shown in red.
                self.of_step(&step, format!("\x1b[91m{}\x1b[0m", String::from_utf8_lossy(&data)))
            }
            Event::Finished { step, cached: true } => self.of_step(&step, " ---> Using cache\n".to_owned()),
            Event::Warning(text) => vec![format!("[Warning] {text}\n")],
            Event::Pull { .. } | Event::Finished { .. } | Event::Failed { .. } => Vec::new(),
        };
        let Some(withheld) = &mut self.withheld else {
            return lines.into_iter().map(ProgressMessage::stream).collect();
        };
        self.withheld_bytes += lines.iter().map(String::len).sum::<usize>();
        withheld.extend(lines);
        while self.withheld_bytes > QUIET_BUILD_OUTPUT_BYTES
            && let Some(oldest) = withheld.pop_front()
        {
            self.withheld_bytes -= oldest.len();
        }
        Vec::new()
    }

    /// Returns the last messages: the image's ID and tags, or the withheld lines and the error.
    pub(super) fn finish(self, outcome: Result<ImageId, BuildError>, tags: &[Reference]) -> Vec<ProgressMessage> {
        let id = match outcome {
            Ok(id) => id,
            Err(BuildError { kind, message, .. }) => {
                // The CLI exits with the code of a failed `RUN` step. Zero means that the error has no code.
                let code = if let ErrorKind::Exit(code) = kind {
                    code.into()
                } else {
                    0
                };
                let error_detail = Some(ErrorDetail {
                    code,
                    message: message.clone(),
                });
                let failure = ProgressMessage {
                    error_detail,
                    ..ProgressMessage::failure(message)
                };
                let lines = self.withheld.into_iter().flatten().map(ProgressMessage::stream);
                return lines.chain([failure]).collect();
            }
        };
        let mut messages = vec![ProgressMessage {
            aux: Some(json!({"ID": id.as_str()})),
            ..ProgressMessage::default()
        }];
        if self.withheld.is_some() {
            messages.push(ProgressMessage::stream(format!("{id}\n")));
        } else {
            messages.push(ProgressMessage::stream(format!(
                "Successfully built {}\n",
                id.0.short()
            )));
            messages.extend(
                tags.iter()
                    .map(|tag| ProgressMessage::stream(format!("Successfully tagged {}\n", tag.familiar()))),
            );
        }
        messages
    }

    /// Returns the lines to print for a line of a step. Stages run in parallel, so the step is named again whenever the
    /// output switches to another step.
    fn of_step(&mut self, step: &Step, line: String) -> Vec<String> {
        if self.current == step.number {
            return vec![line];
        }
        self.current = step.number;
        vec![format!(" ---> Continuing step {}/{}\n", step.number, step.total), line]
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_image::Digest;

    use super::*;

    /// Renders two steps that overlap, and returns the text with the last message.
    fn render(quiet: bool, outcome: Result<ImageId, BuildError>) -> (String, ProgressMessage) {
        let step = |number| {
            Arc::new(Step {
                number,
                total: 2,
                text: format!("RUN {number}"),
                ..Step::default()
            })
        };
        let events = [
            Event::Started(step(1)),
            Event::Started(step(2)),
            Event::Finished {
                step: step(2),
                cached: true,
            },
            Event::Output {
                step: step(1),
                stream: OutputStream::Stdout,
                data: "a\n".into(),
            },
            Event::Output {
                step: step(1),
                stream: OutputStream::Stderr,
                data: "b\n".into(),
            },
        ];
        let mut output = Output::new(quiet);
        let mut messages: Vec<_> = events.into_iter().flat_map(|event| output.event(event)).collect();
        messages.extend(output.finish(outcome, &[Reference::parse("web").unwrap()]));
        (
            messages.iter().map(|message| message.stream.as_str()).collect(),
            messages.pop().unwrap(),
        )
    }

    const STEPS: &str =
        "Step 1/2 : RUN 1\nStep 2/2 : RUN 2\n ---> Using cache\n ---> Continuing step 1/2\na\n\x1b[91mb\n\x1b[0m";

    #[test]
    fn a_build_ends_with_its_id_and_tags_or_when_quiet_shows_only_the_id() {
        let id = ImageId(Digest::sha256(b""));
        let expected = format!("{STEPS}Successfully built e3b0c44298fc\nSuccessfully tagged web:latest\n");
        assert_eq!(render(false, Ok(id.clone())).0, expected);
        assert_eq!(render(true, Ok(id.clone())).0, format!("{id}\n"));
    }

    #[test]
    fn a_failure_shows_the_output_and_the_exit_code_even_when_quiet() {
        for quiet in [false, true] {
            let (text, last) = render(quiet, Err(BuildError::new(ErrorKind::Exit(3), "failed")));
            assert_eq!(
                (text.as_str(), last.error_detail),
                (
                    STEPS,
                    Some(ErrorDetail {
                        code: 3,
                        message: "failed".into()
                    })
                )
            );
        }
    }
}
