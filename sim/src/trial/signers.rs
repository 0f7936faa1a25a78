//! Signers' turns: sends what they ask, and notes what they hear for [`super::check::register`].

use shoal_proto::model::Timestamp;

use super::Trial;
use super::client::Shared;
use crate::event::{Ask, Event, Outcome};
use crate::host::Asker;
use crate::limits::{ANSWER_TIMEOUT, CLIENTS, SHARED_NODES, SIGNER_PAUSE_MILLIS};
use crate::network::HostId;
use crate::world::World;

impl World<Trial> {
    /// Signers begin. To the world they are clients behind the others.
    pub(super) fn start_signers(&mut self) {
        (0..self.scene.signers.len()).for_each(|signer| self.signer_pauses(signer));
    }

    fn signer_pauses(&mut self, number: usize) {
        let signer = &mut self.scene.signers[number];
        signer.attempt += 1;
        let (pause, attempt) = (signer.draw.millis(SIGNER_PAUSE_MILLIS), signer.attempt);
        self.queue.plan(pause, Event::Client { client: CLIENTS + number, attempt });
    }

    /// A pause is over, or no answer came in time.
    pub(super) fn signer_goes_on(&mut self, number: usize, attempt: u64) {
        if self.scene.signers[number].attempt != attempt {
            return;
        }
        self.scene.signers[number].give_up();
        let (now, managers) = (self.queue.now(), self.managers_known());
        let few = self.hosts.iter().take(SHARED_NODES).map(|host| Shared::Node(host.node));
        let objects: Vec<Shared> = few.chain([Shared::Service("shared")]).collect();
        let signer = &mut self.scene.signers[number];
        signer.attempt += 1;
        let (client, attempt) = (CLIENTS + number, signer.attempt);
        let Some(request) = signer.ask(&objects, now) else { return };
        let to = signer.draw.one_of(&managers).copied().unwrap_or(HostId(0));
        if let Some((object, write)) = signer.writes() {
            self.scene.checks.register.begun(object, write);
        }
        self.note_signer(now, client, || format!("asks {to:?}: {}", crate::text::request(&request)));
        self.queue.plan(ANSWER_TIMEOUT, Event::Client { client, attempt });
        self.ask(Asker::Client { client, attempt }, to, Ask::Control(request));
    }

    pub(super) fn signer_hears(&mut self, number: usize, attempt: u64, outcome: Outcome) {
        let now = self.queue.now();
        let signer = &mut self.scene.signers[number];
        if signer.attempt != attempt {
            return;
        }
        let heard = signer.hear(outcome, now);
        self.note_signer(now, CLIENTS + number, || format!("hears {heard:?}"));
        if let Some((object, ending)) = heard {
            self.scene.checks.signer_heard(object, ending);
        }
        self.signer_pauses(number);
    }

    fn note_signer(&mut self, now: Timestamp, client: usize, text: impl FnOnce() -> String) {
        self.trace.note(now, "signer", client as u64, || format!("{client} {}", text()));
    }
}
