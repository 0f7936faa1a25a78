//! What follows the ends of persons' containers: addresses and ports are given up, the container is removed or started
//! again; and what a former daemon left is taken over.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_network::ContainerRef;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::limits::{RESTART_FIRST, RESTART_LATE, RESTART_SETTLED};
use super::spec::Kept;
use super::{Persons, PersonsError, RestartWish};
use crate::container::ContainerLife;

/// Sees to what follows the ends of persons' containers.
#[derive(Debug)]
pub(crate) struct PersonsKeeper {
    persons: Persons,
    ends: mpsc::Receiver<(String, i32)>,
    /// Containers whose pause is over, and whether they got what they need of other hosts.
    restarts: JoinSet<(String, Result<(), PersonsError>)>,
    tried: BTreeMap<String, Tries>,
}

/// How often a container was started again.
#[derive(Debug, Clone, Copy, Default)]
struct Tries {
    count: u32,
    pause: Duration,
}

impl PersonsKeeper {
    /// Nothing is seen to until [`PersonsKeeper::run`].
    pub(super) fn new(persons: Persons, ends: mpsc::Receiver<(String, i32)>) -> Self {
        Self { persons, ends, restarts: JoinSet::new(), tried: BTreeMap::new() }
    }

    /// Restores what ran, then sees to ends until the containers are gone. Containers live on.
    pub(crate) async fn run(mut self) {
        if let Err(error) = self.restore().await {
            tracing::error!(error = &error as &dyn std::error::Error, "this host's own networks are not restored");
        }
        self.settle();
        loop {
            tokio::select! {
                // Exits first: a start waits for the observer, which blocks while the queue of exits is full.
                biased;
                end = self.ends.recv() => match end {
                    Some((id, code)) => self.see_to(&id, code).await,
                    None => return,
                },
                Some(due) = self.restarts.join_next() => if let Ok((id, gathered)) = due {
                    self.restart(&id, gathered).await;
                },
            }
        }
    }

    /// Endpoints of what runs are kept, what ended meanwhile is seen to, and what should run is started.
    async fn restore(&mut self) -> Result<(), PersonsError> {
        let persons = self.persons.clone();
        let turn = persons.turn().await;
        let kept = persons.inner.kept().clone();
        let (mut standing, mut ended) = (persons.unreadable_endpoints(), Vec::new());
        for (id, kept) in kept {
            if persons.stands(&id)? {
                if kept.spec.mode != "host" {
                    standing.push((id, kept.spec.name, kept.spec.networks));
                }
            } else if let Ok(view) = persons.inner.containers.inspect(&id)
                && let ContainerLife::Exited(end) = &view.life
            {
                if kept.spec.restart == RestartWish::Always {
                    persons.want(&id, true)?;
                }
                ended.push((id, end.code));
            }
        }
        persons.inner.networks.restore(&standing).await?;
        drop(turn);
        for (id, code) in ended {
            self.see_to(&id, code).await;
        }
        Ok(())
    }

    /// Places on networks of the swarm stay for those that run or will; the others are given up.
    fn settle(&self) {
        let known: Vec<String> = self.persons.inner.kept().keys().cloned().collect();
        let comes = |id: &String| self.tried.contains_key(id) || self.persons.stands(id).is_ok_and(|stands| stands);
        let unreadable = self.persons.inner.containers.live_unreadable();
        self.persons.inner.networks.finish_restore(&known.into_iter().filter(comes).chain(unreadable).collect());
    }

    async fn see_to(&mut self, id: &str, code: i32) {
        let persons = self.persons.clone();
        let _turn = persons.turn().await;
        persons.inner.remember(id, code);
        if persons.inner.restarting().contains(id) {
            return;
        }
        let Ok(view) = persons.inner.containers.inspect(id) else { return };
        let ContainerLife::Exited(end) = &view.life else { return };
        let Ok(kept) = persons.kept(id) else { return };
        let done = if kept.spec.auto_remove {
            self.tried.remove(id);
            persons.remove_in_turn(id, true).await
        } else {
            persons.release(id).await
        };
        if let Err(error) = done {
            tracing::warn!(
                container = id,
                error = &error as &dyn std::error::Error,
                "a container's end left something"
            );
        }
        let ran = end.finished_at.since(end.started_at);
        let networks = &persons.inner.networks;
        if self.plan_restart(id, &kept, (code, ran)) {
            networks.reserve_addresses(ContainerRef { id, name: &kept.spec.name }, &kept.spec.networks);
        } else {
            networks.release_addresses(id, None);
        }
    }

    /// Says whether it comes again.
    fn plan_restart(&mut self, id: &str, kept: &Kept, (code, ran): (i32, Duration)) -> bool {
        let tries = self.tried.entry(id.to_owned()).or_default();
        let wished = match kept.spec.restart {
            RestartWish::No => false,
            RestartWish::Always | RestartWish::UnlessStopped => kept.wanted,
            RestartWish::OnFailure(most) => kept.wanted && code != 0 && (most == 0 || tries.count < most),
        };
        if !wished || kept.spec.auto_remove {
            self.tried.remove(id);
            return false;
        }
        tries.count += 1;
        tries.pause = match tries.pause {
            Duration::ZERO => RESTART_FIRST,
            _ if ran > RESTART_SETTLED => RESTART_FIRST,
            pause => (pause * 2).min(RESTART_LATE),
        };
        let (persons, id, pause) = (self.persons.clone(), id.to_owned(), tries.pause);
        self.restarts.spawn(async move {
            tokio::time::sleep(pause).await;
            let gathered = persons.gather(&id).await;
            (id, gathered)
        });
        true
    }

    async fn restart(&mut self, id: &str, gathered: Result<(), PersonsError>) {
        let persons = self.persons.clone();
        let started = {
            let _turn = persons.turn().await;
            // A person stopped, started or removed it meanwhile.
            if persons.stands(id).is_ok_and(|stands| stands) {
                return;
            }
            if !persons.kept(id).is_ok_and(|kept| kept.wanted) {
                persons.inner.containers.release_volumes(id);
                return;
            }
            persons.start_gathered(id, gathered).await
        };
        if let Err(error) = started {
            tracing::warn!(
                container = id,
                error = &error as &dyn std::error::Error,
                "a container was not started again"
            );
        }
    }
}
