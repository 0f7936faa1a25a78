//! Gets the images that tasks need, and the spare copies that the leader assigns.
//!
//! All tasks that need one image share a pull. If the image is pinned by digest and this host lacks it, the pull has a
//! [`Search`] and the leader chooses its sources. Any other pull goes straight to the image store. The tasks handle the
//! result.
//!
//! A search alternates between *waiting* for the leader to name a source, which is a peer or the registry, and
//! downloading from that source. Its `since` is when the wait began or the download last made progress.
//!
//! A spare copy is an image that the leader asks this host to keep although no task waits for it. A grant allows
//! another node to fetch an image from this host. A session is one connection to a leader, and the shell is the I/O
//! code that performs this crate's actions.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AssignmentSet, HeldImage, ImageAnswer, ImageDigest, ImageGrant, ImageReport, ImageRequest, ImageSource, PeerFault,
    Platform, PullCredentials, REPORTED_IMAGES_MAX, Task, TaskId, Timestamp,
};
use shoal_syntax::project_files;

use crate::image_holdings::Holdings;
use crate::image_search::Search;
use crate::outputs::Outputs;
use crate::{Action, CoreConfig, CoreLimits, Failure, FailureKind, PullId};

/// The pulls in progress, and this host's part in the distribution of images.
#[derive(Debug, Clone, Default)]
pub(crate) struct Images {
    pulls: BTreeMap<PullId, Pull>,
    last_pull: u64,
    /// The number of the last request for a source. The leader echoes it, so that outdated answers are recognized.
    last_attempt: u64,
    /// `None` until the shell has listed the images.
    holdings: Option<Holdings>,
    /// The requests that were last sent in this session.
    requested: BTreeMap<ImageDigest, ImageRequest>,
    grants: BTreeSet<ImageGrant>,
    /// Whether the held images or the images to keep may have changed since the pulls of spare copies were updated.
    are_spares_stale: bool,
    session_ended_at: Timestamp,
    wake: Option<Timestamp>,
}

#[derive(Debug, Clone)]
struct Pull {
    image: String,
    credentials: Option<PullCredentials>,
    /// Empty for a spare copy.
    waiting: BTreeSet<TaskId>,
    search: Option<Search>,
}

/// News for the tasks that wait for a pull.
#[derive(Debug)]
pub(crate) enum PullNews {
    Status(String),
    Failed(Failure),
}

/// What [`Images::step`] needs from the core.
#[derive(Debug)]
pub(crate) struct ImageContext<'a> {
    pub(crate) config: &'a CoreConfig,
    pub(crate) assignments: &'a AssignmentSet,
    /// `None` while there is no leader.
    pub(crate) leader_version: Option<FormatVersion>,
    pub(crate) is_shutting_down: bool,
}

impl ImageContext<'_> {
    /// Returns whether the leader is from before format version 5, and so does not choose the sources of images.
    fn is_leader_old(&self) -> bool {
        self.leader_version.is_some_and(|version| version < FormatVersion::V5)
    }
}

impl Pull {
    fn is_spare(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the action that takes the image from the image store, or else from its registry.
    fn action(&self, pull: PullId) -> Action {
        Action::Pull {
            pull,
            image: self.image.clone(),
            credentials: self.credentials.clone(),
        }
    }

    /// Returns the action that cancels the download, if one is running.
    fn cancel(&self, pull: PullId) -> Option<Action> {
        let awaits_source = self.search.as_ref().is_some_and(Search::is_waiting);
        if awaits_source {
            None
        } else {
            Some(Action::CancelPull { pull })
        }
    }
}

impl Images {
    /// Makes a task wait for one of its images, by joining the pull in progress or starting one.
    pub(crate) fn want(&mut self, task: &Task, image: &String, platform: &Platform, out: &mut Outputs) -> PullId {
        let credentials = &task.spec.container.credentials_for(image).cloned();
        let task = task.id;
        let is_same = |pull: &Pull| pull.image == *image && pull.credentials == *credentials && !pull.is_spare();
        if let Some((id, pull)) = self.pulls.iter_mut().find(|(_, pull)| is_same(pull)) {
            pull.waiting.insert(task);
            return *id;
        }
        let id = self.new_pull_id();
        let mut pull = Pull {
            image: image.clone(),
            credentials: credentials.clone(),
            waiting: [task].into(),
            search: None,
        };
        let is_missing = |digest| self.holdings.as_ref().is_some_and(|held| !held.has(digest, platform));
        match ImageDigest::of_reference(image) {
            Some(digest) if is_missing(digest) => {
                // An image that holds a project's files is in no registry.
                let skips_registry = project_files::is_reference(image);
                pull.search = Some(self.new_search(digest, skips_registry, out.now));
            }
            Some(_) | None => out.actions.push(pull.action(id)),
        }
        self.pulls.insert(id, pull);
        id
    }

    /// Removes a task from a pull, and cancels the pull if no task is left.
    pub(crate) fn leave(&mut self, task: TaskId, id: PullId) -> Option<Action> {
        let pull = self.pulls.get_mut(&id)?;
        pull.waiting.remove(&task);
        if !pull.waiting.is_empty() {
            return None;
        }
        self.pulls.remove(&id)?.cancel(id)
    }

    /// Returns the tasks that wait for a pull.
    pub(crate) fn waiting(&self, id: PullId) -> BTreeSet<TaskId> {
        self.pulls.get(&id).map(|pull| pull.waiting.clone()).unwrap_or_default()
    }

    /// Returns the reference of a pull's image.
    pub(crate) fn reference(&self, id: PullId) -> Option<&String> {
        self.pulls.get(&id).map(|pull| &pull.image)
    }

    /// Removes a pull that has ended, and returns the tasks that waited for it.
    pub(crate) fn finish(&mut self, id: PullId) -> BTreeSet<TaskId> {
        self.pulls.remove(&id).map(|pull| pull.waiting).unwrap_or_default()
    }

    /// Records a pull's progress, and returns the text for its tasks' status.
    pub(crate) fn progressed(&mut self, id: PullId, progress: &str, now: Timestamp) -> Option<String> {
        match &mut self.pulls.get_mut(&id)?.search {
            Some(search) if search.is_waiting() => None,
            Some(search) => Some(search.progressed(progress, now)),
            None => Some(progress.to_owned()),
        }
    }

    /// Records that a pull's image is on this host.
    pub(crate) fn arrived(&mut self, id: PullId, platform: &Platform) {
        let search = self.pulls.get(&id).and_then(|pull| pull.search.as_ref());
        if let (Some(search), Some(holdings)) = (search, &mut self.holdings) {
            holdings.add(
                search.digest,
                HeldImage {
                    platforms: vec![platform.clone()],
                    in_registry: search.uses_registry(),
                },
            );
            self.are_spares_stale = true;
        }
    }

    /// Records a failed download. Returns the failure for the pull's tasks, or `None` if another source will be tried.
    pub(crate) fn failed(
        &mut self,
        id: PullId,
        failure: Failure,
        fault: PeerFault,
        has_leader: bool,
        now: Timestamp,
    ) -> Option<Failure> {
        let Some(search) = &mut self.pulls.get_mut(&id)?.search else {
            return Some(failure);
        };
        if search.uses_registry() && !has_leader {
            // Another node may have the image, so the task must not fail before a leader has been asked. An `Early`
            // failure does not count against its retry limit.
            return Some(Failure {
                kind: FailureKind::Early,
                ..failure
            });
        }
        if !search.is_waiting() {
            self.last_attempt += 1;
            search.failed(failure, fault, self.last_attempt, now);
        }
        None
    }

    /// Records the images that the shell has found in the image store.
    pub(crate) fn set_held(&mut self, held: Vec<(ImageDigest, HeldImage)>) {
        self.holdings.get_or_insert_default().set(held);
        self.are_spares_stale = true;
    }

    /// Records the images that local tasks can use, but that cannot be served to peers.
    pub(crate) fn set_unservable(&mut self, digests: BTreeSet<ImageDigest>) {
        self.holdings.get_or_insert_default().unservable = digests;
        self.are_spares_stale = true;
    }

    /// Makes the next step look again at the images to keep and to report.
    pub(crate) fn assignments_changed(&mut self) {
        if let Some(holdings) = &mut self.holdings {
            holdings.assignments_changed();
        }
        self.are_spares_stale = true;
    }

    /// Ends a session. Its grants end with it, because the leader can no longer revoke them.
    pub(crate) fn reset_session(&mut self, out: &mut Outputs) {
        if let Some(holdings) = &mut self.holdings {
            holdings.reset_session();
        }
        self.session_ended_at = out.now;
        self.set_grants(BTreeSet::new(), out);
    }

    /// Tells the shell which peers may fetch which images, if that has changed.
    pub(crate) fn set_grants(&mut self, grants: BTreeSet<ImageGrant>, out: &mut Outputs) {
        if self.grants != grants {
            self.grants.clone_from(&grants);
            out.actions.push(Action::GrantImages(grants));
        }
    }

    /// Starts the download that the leader has chosen, unless its answer is outdated.
    pub(crate) fn follow(
        &mut self,
        answer: ImageAnswer,
        limits: &CoreLimits,
        out: &mut Outputs,
    ) -> Option<(PullId, PullNews)> {
        let is_answered = |search: &Search| search.is_waiting() && search.request.attempt == answer.attempt;
        let (&id, pull) = self
            .pulls
            .iter_mut()
            .find(|(_, pull)| pull.search.as_ref().is_some_and(is_answered))?;
        let search = pull.search.as_ref()?;
        let (action, status) = match &answer.source {
            ImageSource::Peer(peer) => {
                let action = Action::FetchImage {
                    pull: id,
                    image: pull.image.clone(),
                    peer: peer.clone(),
                };
                (action, Some(format!("fetching the image from node {}", peer.name)))
            }
            // A spare copy comes only from peers, so the leader is asked again later.
            ImageSource::Registry | ImageSource::Nowhere if pull.is_spare() => {
                self.last_attempt += 1;
                let request = ImageRequest {
                    attempt: self.last_attempt,
                    skips_registry: true,
                    ..Default::default()
                };
                pull.search = Some(Search::new(search.digest, request, out.now + limits.retry_max));
                return None;
            }
            ImageSource::Registry => {
                // The status needs replacing only if it says that the tasks are waiting.
                let status = search.is_wait_shown.then(|| "pulling the image".to_owned());
                (pull.action(id), status)
            }
            ImageSource::Nowhere => return Some((id, PullNews::Failed(search.exhausted(&pull.image)))),
        };
        pull.search.as_mut()?.begin_download(answer.source, out.now);
        out.actions.push(action);
        status.map(|status| (id, PullNews::Status(status)))
    }

    /// Does what is due: starts and ends spare copies, ends waits, and reports to the leader.
    pub(crate) fn step(&mut self, context: &ImageContext<'_>, out: &mut Outputs) -> Vec<(PullId, PullNews)> {
        if self.are_spares_stale || context.is_shutting_down {
            self.are_spares_stale = false;
            self.update_spares(context, out);
        }
        let news = self.step_searches(context, out);
        if context.leader_version.is_some() && !context.is_leader_old() {
            out.actions.extend(self.report(context.assignments, out.now));
        }
        news
    }

    /// Handles the deadlines of all searches, ends those that need no source any more, and sets the next wake-up.
    fn step_searches(&mut self, context: &ImageContext<'_>, out: &mut Outputs) -> Vec<(PullId, PullNews)> {
        let limits = &context.config.limits;
        let platform = &context.config.description.platform;
        let now = out.now;
        let has_leader = context.leader_version.is_some();
        let is_leader_old = context.is_leader_old();
        let is_held = |digest| self.holdings.as_ref().is_some_and(|held| held.has(digest, platform));
        let mut news = Vec::new();
        let mut wakes = Vec::new();
        for (id, pull) in &mut self.pulls {
            let is_spare = pull.is_spare();
            let Some(search) = &mut pull.search else { continue };
            let show_wait_at = search.since + limits.source_notice;
            // Without a leader, the search falls back to the registry after a while. A project's files are in no
            // registry, so they keep waiting.
            let falls_back = !has_leader && !project_files::is_reference(&pull.image);
            let fallback_at = search.since.max(self.session_ended_at) + limits.leader_wait;
            if !search.is_waiting() {
                // A download is running.
                wakes.extend(search.check_stall(now, limits));
            } else if is_spare {
                // A spare copy is requested again at `since`, if that is in the future.
                wakes.push(search.since);
            } else if is_leader_old || is_held(search.digest) {
                // No source will be named, or none is needed any more, so this becomes an ordinary pull.
                pull.search = None;
                out.actions.push(pull.action(*id));
            } else if falls_back && now >= fallback_at {
                search.begin_download(ImageSource::Registry, now);
                wakes.extend(search.check_stall(now, limits));
                out.actions.push(pull.action(*id));
            } else {
                // The search keeps waiting. After a moment, the tasks' status says so.
                if now >= show_wait_at && !search.is_wait_shown {
                    search.is_wait_shown = true;
                    let status = match context.leader_version {
                        Some(_) => "waiting for another node to download the image",
                        None => "waiting for a manager to find the image",
                    };
                    news.push((*id, PullNews::Status(status.to_owned())));
                }
                wakes.push(show_wait_at);
                if falls_back {
                    wakes.push(fallback_at);
                }
            }
        }
        self.wake = wakes.into_iter().filter(|at| *at > now).min();
        news
    }

    /// Returns when [`Images::step`] is due if no input arrives.
    pub(crate) fn wake(&self) -> Option<Timestamp> {
        self.wake
    }

    /// Makes the pulls of spare copies match the images that this host must keep and lacks.
    fn update_spares(&mut self, context: &ImageContext<'_>, out: &mut Outputs) {
        let Some(holdings) = &self.holdings else { return };
        let mut lacking: BTreeMap<&String, ImageDigest> = BTreeMap::new();
        if !context.is_shutting_down {
            for image in &context.assignments.kept_images {
                if let Some(digest) = ImageDigest::of_reference(image)
                    && !holdings.has(digest, &context.config.description.platform)
                {
                    lacking.insert(image, digest);
                }
            }
        }
        self.pulls.retain(|id, pull| {
            if !pull.is_spare() {
                return true;
            }
            // Take the image off the list, so that the loop below starts no second pull for it.
            let is_wanted = lacking.remove(&pull.image).is_some();
            if !is_wanted {
                out.actions.extend(pull.cancel(*id));
            }
            is_wanted
        });
        for (image, digest) in lacking {
            let id = self.new_pull_id();
            // A spare copy comes only from peers.
            let skips_registry = true;
            let search = Some(self.new_search(digest, skips_registry, out.now));
            self.pulls.insert(
                id,
                Pull {
                    image: image.clone(),
                    credentials: None,
                    waiting: BTreeSet::new(),
                    search,
                },
            );
        }
    }

    /// Returns a report if the held images or the requests have changed. Of several searches for one digest, only one
    /// is reported at a time: the one that is downloading, or else a task's.
    fn report(&mut self, assignments: &AssignmentSet, now: Timestamp) -> Option<Action> {
        let held = self.holdings.as_mut()?.take_report(assignments);
        let searches = self
            .pulls
            .values()
            .filter_map(|pull| Some((pull.search.as_ref()?, pull.is_spare())));
        let mut due: Vec<_> = searches
            .filter(|(search, is_spare)| !is_spare || search.since <= now)
            .collect();
        // `false` sorts first: running downloads before waiting searches, and then those of tasks before spare copies.
        due.sort_by_key(|(search, is_spare)| (search.is_waiting(), *is_spare));
        let mut requests = BTreeMap::new();
        for (search, _) in due.into_iter().take(REPORTED_IMAGES_MAX) {
            requests.entry(search.digest).or_insert_with(|| search.request.clone());
        }
        if held.is_none() && requests == self.requested {
            return None;
        }
        self.requested.clone_from(&requests);
        Some(Action::ReportImages(ImageReport { held, requests }))
    }

    fn new_pull_id(&mut self) -> PullId {
        self.last_pull += 1;
        PullId(self.last_pull)
    }

    fn new_search(&mut self, digest: ImageDigest, skips_registry: bool, now: Timestamp) -> Search {
        self.last_attempt += 1;
        let request = ImageRequest {
            attempt: self.last_attempt,
            skips_registry,
            ..Default::default()
        };
        Search::new(digest, request, now)
    }
}
