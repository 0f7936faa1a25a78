//! The tables of problem records, alert channels and silences.

use std::cmp::Reverse;
use std::sync::Arc;

use shoal_proto::model::{AlertChannel, AlertChannelId, Id, ProblemId, ProblemRecord, Silence, SilenceId, Timestamp};

use super::Tables;
use super::cow_map::CowMap;

#[derive(Debug, Clone, Default)]
pub(super) struct Alerts {
    records: CowMap<ProblemId, Arc<ProblemRecord>>,
    /// The records of each problem key: first the open one, then the ended ones, latest first.
    records_by_key: CowMap<(String, Reverse<Timestamp>, ProblemId), ()>,
    channels: CowMap<AlertChannelId, Arc<AlertChannel>>,
    silences: CowMap<SilenceId, Arc<Silence>>,
}

/// Stands for the end of an open record.
const NEVER: Timestamp = Timestamp(i64::MAX);

impl Tables {
    #[must_use]
    pub fn problem_record(&self, id: ProblemId) -> Option<&Arc<ProblemRecord>> {
        self.alerts.records.get(&id)
    }

    /// Returns the open record of the problem with this key, or else the one that ended last.
    #[must_use]
    pub fn newest_problem_record(&self, key: &str) -> Option<&Arc<ProblemRecord>> {
        let first = (key.to_owned(), Reverse(NEVER), ProblemId::from_random(0));
        let ((found, _, id), ()) = self.alerts.records_by_key.iter_from(first).next()?;
        if found == key { self.problem_record(*id) } else { None }
    }

    /// Returns the open and the ended records in ID order.
    pub fn problem_records(&self) -> impl Iterator<Item = &Arc<ProblemRecord>> {
        self.alerts.records.values()
    }

    #[must_use]
    pub fn alert_channel(&self, id: AlertChannelId) -> Option<&Arc<AlertChannel>> {
        self.alerts.channels.get(&id)
    }

    pub fn alert_channels(&self) -> impl Iterator<Item = &Arc<AlertChannel>> {
        self.alerts.channels.values()
    }

    #[must_use]
    pub fn silence(&self, id: SilenceId) -> Option<&Arc<Silence>> {
        self.alerts.silences.get(&id)
    }

    /// Includes those that have expired and are not yet removed.
    pub fn silences(&self) -> impl Iterator<Item = &Arc<Silence>> {
        self.alerts.silences.values()
    }

    pub(super) fn set_problem_record(
        &mut self,
        id: ProblemId,
        record: Option<Arc<ProblemRecord>>,
    ) -> Option<Arc<ProblemRecord>> {
        let entry = |record: &ProblemRecord| {
            (
                record.problem.key(),
                Reverse(record.end.map_or(NEVER, |end| end.at)),
                id,
            )
        };
        if let Some(before) = self.alerts.records.get(&id) {
            self.alerts.records_by_key.remove(&entry(before));
        }
        if let Some(after) = &record {
            self.alerts.records_by_key.insert(entry(after), ());
        }
        set(&mut self.alerts.records, id, record)
    }

    pub(super) fn set_alert_channel(
        &mut self,
        id: AlertChannelId,
        channel: Option<Arc<AlertChannel>>,
    ) -> Option<Arc<AlertChannel>> {
        set(&mut self.alerts.channels, id, channel)
    }

    pub(super) fn set_silence(&mut self, id: SilenceId, silence: Option<Arc<Silence>>) -> Option<Arc<Silence>> {
        set(&mut self.alerts.silences, id, silence)
    }
}

/// Sets or removes an object and returns the previous value.
pub(super) fn set<I: Ord + Clone, T>(table: &mut CowMap<I, Arc<T>>, id: I, object: Option<Arc<T>>) -> Option<Arc<T>> {
    let before = table.remove(&id);
    if let Some(object) = object {
        table.insert(id, object);
    }
    before
}
