//! Builds the stored records of problems, and deletes the old ones.

use std::cmp::Reverse;

use shoal_proto::model::{Meta, Problem, ProblemEnd, ProblemId, ProblemRecord, Rule, Timestamp};

use crate::alerts::{is_due, skip_unheard};
use crate::limits::{PROBLEM_HISTORY, PROBLEM_RECORDS_MAX};
use crate::plan::Step;
use crate::store::Tables;

/// Builds the record to write. It keeps the stored record's notes on what has been announced to each channel.
pub(super) fn record(
    tables: &Tables,
    id: ProblemId,
    problem: Problem,
    end: Option<ProblemEnd>,
    now: Timestamp,
) -> Box<ProblemRecord> {
    let stored = tables.problem_record(id);
    let meta = stored.map_or(
        Meta {
            created_at: now,
            ..Meta::default()
        },
        |stored| stored.meta,
    );
    let announced = stored.map(|stored| stored.announced.clone()).unwrap_or_default();
    let mut record = ProblemRecord {
        id,
        meta,
        problem,
        end,
        announced,
    };
    if end.is_some() {
        skip_unheard(tables, &mut record, now);
    }
    Box::new(record)
}

/// Deletes the ended records that are too old or too many. The limit is doubled for undelivered ones.
pub(super) fn trim(tables: &Tables, now: Timestamp) -> Vec<Step> {
    let mut ended: Vec<_> = tables
        .problem_records()
        .filter_map(|record| Some((record.end?.at, record)))
        .collect();
    ended.sort_by_key(|(at, _)| Reverse(*at));
    // The records of releases have a limit of their own.
    let mut releases = 0;
    let mut others = 0;
    let mut steps = Vec::new();
    for (ended_at, record) in ended {
        let count = if record.problem.rule == Rule::Release {
            &mut releases
        } else {
            &mut others
        };
        *count += 1;
        let is_expired = *count > PROBLEM_RECORDS_MAX || now.since(ended_at) > PROBLEM_HISTORY;
        let awaits_delivery = || *count <= 2 * PROBLEM_RECORDS_MAX && is_due(tables, record, now);
        if is_expired && !awaits_delivery() {
            steps.push(Step::DeleteProblemRecord { id: record.id });
        }
    }
    steps
}
