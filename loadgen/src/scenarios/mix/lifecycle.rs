//! The lifecycle of records that are created, changed and removed, with a check of every answer.
//!
//! Two nodes compete for each record. Both create it at the same time. Both then change it at the same revision, one after the
//! other. Finally, both remove it at the same time. Exactly one of each pair may succeed.

use std::time::Duration;

use engine::env::Instant;
use engine::store::Store;
use futures_util::future::join_all;

use super::context::{Change, Context, Table, applied};
use super::model::{Monotonic, Violation, holds, single_winner};
use super::records::Numbered;
use crate::measure::recorder::Outcome;

pub(super) struct Lifecycle<'a, S: Store, R> {
    pub(super) ctx: &'a Context<S>,
    /// The record's table on the two competing nodes.
    pub(super) tables: [&'a Table<S, R>; 2],
    /// The operations that create, read, change and remove the record. An empty name means that the family lacks it.
    pub(super) ops: [&'static str; 4],
    pub(super) name: String,
    /// The number of changes, and the pause between them.
    pub(super) changes: (u32, Duration),
}

impl<S: Store, R: Numbered> Lifecycle<'_, S, R> {
    /// Runs the lifecycle from `due`. Stops early when the record's state is unknown or the run is over.
    pub(super) async fn run(self, due: Instant) {
        let Lifecycle { ctx, tables, ops: [create, read, change, remove], ref name, changes: (changes, pause) } = self;
        let mut record = Monotonic::new(name.as_str());
        if !create_twice(ctx, create, tables, &mut record, due).await {
            return;
        }
        if !read.is_empty() {
            ctx.read(read, tables[1], &mut record, ctx.now()).await;
        }
        for number in 1..=changes {
            let due = due + pause * number;
            if ctx.run.before(due).await {
                return;
            }
            let over = record.stands.1;
            for (table, due) in tables.into_iter().zip([due, ctx.now()]).filter(|_| !change.is_empty()) {
                if !ctx.write(change, table, (&mut record, over), due).await {
                    return;
                }
            }
        }
        if ctx.run.before(due + pause * (changes + 1)).await {
            return;
        }
        ctx.models.members.lock().leaving(R::FAMILY, name);
        let wanted = R::with(name, 1);
        let over = record.stands.1;
        let answers =
            ctx.compete((remove, name), ctx.now(), applied, tables.map(|table| wanted.remove(table, over))).await;
        // The record has no other writers, so the later removal must find nothing.
        let other_stands = answers.iter().any(|answer| matches!(answer, Ok(Change::Conflict(_))));
        ctx.judge(holds(!other_stands, Violation::Record), name);
        record.removed();
        if !read.is_empty() && answers.iter().all(Result::is_ok) {
            ctx.read(read, tables[1], &mut record, ctx.now()).await;
        }
    }
}

/// Two nodes create a record at once: one wins, and the other must get the winner's value. Returns whether the record certainly
/// exists and nothing else may be applied late.
pub(super) async fn create_twice<S: Store, R: Numbered>(
    ctx: &Context<S>,
    op: &str,
    tables: [&Table<S, R>; 2],
    record: &mut Monotonic,
    due: Instant,
) -> bool {
    let records: [R; 2] = [ctx.next(record), ctx.next(record)];
    let create = |(table, record)| ctx.run.ask(op, due, applied, Table::upsert(table, record, 0));
    let answers = join_all(tables.into_iter().zip(&records).map(create)).await;
    let observed: Vec<_> = answers.iter().map(|answer| Outcome::of(answer, applied)).collect();
    let mut verdict = single_winner(&observed, false);
    // The winner's answer is checked first, because the other one must agree with it.
    for is_winner in [true, false] {
        for (next, answer) in records.iter().zip(&answers) {
            verdict = verdict.and_then(|()| match answer {
                Ok(Change::Applied(revision)) if is_winner => record.stored(next.number(), *revision),
                Ok(Change::Conflict(row)) if !is_winner => record.refused(next.number(), 0, R::stands(row)),
                _ => Ok(()),
            });
        }
    }
    ctx.judge(verdict, &record.name);
    let stands = record.stands.1 > 0;
    if stands {
        ctx.models.members.lock().stands(R::FAMILY, &record.name, ctx.now());
    }
    stands && answers.iter().all(Result::is_ok)
}
