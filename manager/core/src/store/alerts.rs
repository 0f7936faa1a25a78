//! The records of problems, the channels and the silences.

use std::sync::Arc;

use shoal_proto::model::{AlertChannel, AlertChannelId, ProblemId, ProblemRecord, Silence, SilenceId};

use super::Tables;
use super::cow_map::CowMap;

#[derive(Debug, Clone, Default)]
pub(super) struct Alerts {
    records: CowMap<ProblemId, Arc<ProblemRecord>>,
    channels: CowMap<AlertChannelId, Arc<AlertChannel>>,
    silences: CowMap<SilenceId, Arc<Silence>>,
}

impl Tables {
    #[must_use]
    pub fn problem_record(&self, id: ProblemId) -> Option<&Arc<ProblemRecord>> {
        self.alerts.records.get(&id)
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
fn set<I: Ord + Clone, T>(table: &mut CowMap<I, Arc<T>>, id: I, object: Option<Arc<T>>) -> Option<Arc<T>> {
    let before = table.remove(&id);
    if let Some(object) = object {
        table.insert(id, object);
    }
    before
}
