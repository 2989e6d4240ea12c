//! The part of the effects checker for what a group must remember in order to fence: producers, and the names of members.
//!
//! Groups forget these after days, or after dozens of other members. No run has that many, so this tries it on copies of the state.

use std::collections::BTreeSet;

use braid_stream::command::{SetSettings, Trim};
use braid_stream::consumer_group::{Change, ConsumerGroupCommand, Join};
use braid_stream::extent::{ExtentCommand, OpenExtents};
use braid_stream::limits::{GROUP_FORMER_MEMBERS_KEPT, PRODUCER_MS};
use braid_stream::producer::pieces::{StageProducers, Successor};
use braid_stream::producer::{Epoch, Inherited};
use braid_stream::{Applied, ConsumerName, Group, GroupCommand, Level, MemberName, ProducerName, Shard, StreamId};

use crate::checkers::transitions::GroupStep;

const LONG_RETENTION_MS: u64 = 7 * PRODUCER_MS;

pub fn check(step: &GroupStep<'_>) -> Result<(), String> {
    match step.command {
        GroupCommand::OpenProducer(open) => {
            let epoch = |group: &Group| group.producer_epoch(open.stream, &open.producer);
            let has_begun = epoch(step.before) != epoch(step.after);
            if has_begun && epoch(&aged(step.after, PRODUCER_MS - 1)).is_none() {
                return Err(format!("producer {} would be forgotten within a day", open.producer));
            }
            check_long_retention(step, open.stream)
        }
        GroupCommand::Extents(ExtentCommand::Seal(seal)) if step.after.level() >= Level::PROOFS => {
            check_long_retention(step, seal.stream)
        }
        GroupCommand::Extents(ExtentCommand::Open(open)) if step.after.level() >= Level::PROOFS => {
            check_pieces(step, open)
        }
        GroupCommand::ConsumerGroup(ConsumerGroupCommand { stream, name, change }) => {
            let members = Members { group: step.after, stream: *stream, name };
            match change {
                Change::Join(join) => members.check_former_members().and(members.check_restore(&join.member)),
                Change::Assign { given, .. } => given.first().map_or(Ok(()), |given| members.check_holder(&given.to)),
                _ => Ok(()),
            }
        }
        _ => Ok(()),
    }
}

/// A producer may repeat a record for as long as the stream keeps it, also while its shards are between two groups.
fn check_long_retention(step: &GroupStep<'_>, stream: StreamId) -> Result<(), String> {
    let Some(shard) = step.before.shards_of(stream).next() else { return Ok(()) };
    // A clock may have jumped by days since the producers were heard, also with this command.
    let jump_ms = step.after.last_time_ms() - step.before.last_time_ms();
    if aged(step.before, jump_ms).producer_entries(stream) < step.before.producer_entries(stream) {
        return Ok(());
    }
    let known = step.before.settings_revision(stream).unwrap_or(0);
    let only_producer = step.before.only_producers().get(stream).cloned();
    let settings = SetSettings {
        stream,
        revision: known + 1,
        retention_ms: LONG_RETENTION_MS,
        limits: shard.limits,
        only_producer,
    };

    let mut group = step.before.clone();
    group.apply_next(&GroupCommand::SetSettings(settings));
    group.apply_next(step.command);
    if aged(&group, 2 * PRODUCER_MS).producer_entries(stream) < group.producer_entries(stream) {
        return Err(format!("with a retention of a week, stream {stream} would forget producers after two days"));
    }
    Ok(())
}

/// A producer may be opened again between two pieces of a hand-over, and pieces may arrive in any order. The newest counts.
fn check_pieces(step: &GroupStep<'_>, open: &OpenExtents) -> Result<(), String> {
    let has_arrived = |shard: &&Shard| step.before.shard(shard.id).is_none() && step.after.shard(shard.id).is_some();
    let Some(shard) = open.hand_over.shards.iter().map(|moved| &moved.shard).find(has_arrived) else { return Ok(()) };
    let producer = ProducerName::parse("stranger").expect("a valid name");
    let now_ms = step.after.last_time_ms();
    let stage = |last_ms: u64| {
        GroupCommand::Extents(ExtentCommand::StageProducers(StageProducers {
            successor: Successor { shard: shard.id, created_s: shard.created_s },
            revision: Some(open.settings.revision),
            producers: vec![Inherited {
                producer: producer.clone(),
                epoch: Epoch(last_ms),
                last_ms,
                areas: Vec::new(),
            }],
        }))
    };
    let mut group = step.before.clone();
    for last_ms in [0, now_ms, 1] {
        group.apply_next(&stage(last_ms));
    }
    group.apply_next(step.command);
    if aged(&group, PRODUCER_MS - 1).producer_epoch(shard.id.stream, &producer) != Some(Epoch(now_ms)) {
        return Err(format!("shard {} would arrive without the newest of a producer's pieces", shard.id));
    }
    Ok(())
}

fn aged(group: &Group, by_ms: u64) -> Group {
    let mut aged = group.clone();
    aged.apply_next(&GroupCommand::Trim(Trim {
        at_ms: group.last_time_ms() + by_ms,
        through: None,
        shards: Vec::new(),
    }));
    aged
}

/// The members of one consumer group.
#[derive(Clone, Copy)]
struct Members<'a> {
    group: &'a Group,
    stream: StreamId,
    name: &'a ConsumerName,
}

impl Members<'_> {
    /// Of many former members, only the oldest are forgotten, and only if no newer process has their name.
    fn check_former_members(self) -> Result<(), String> {
        if self.group.consumers().get(self.stream, self.name).is_none() || !self.expired(self.group, &[]).is_empty() {
            return Ok(());
        }
        let mut group = self.group.clone();
        // Their names sort against their age.
        let strangers = Vec::from_iter((0..GROUP_FORMER_MEMBERS_KEPT + 2).rev().map(stranger));
        for (incarnation, member) in (group.last_incarnation() + 1..).zip(&strangers) {
            self.join(&mut group, member, incarnation, Vec::new());
        }
        let (alive, oldest) = (&strangers[0], &strangers[1]);
        let mut expired = self.expired(&group, std::slice::from_ref(alive));
        expired.retain(|(member, _)| strangers.contains(member));
        let Some(incarnation) = self.incarnation(&group, oldest) else { return Err("a join has no effect".into()) };
        if expired != [(oldest.clone(), incarnation)] {
            return Err(format!("consumer group {} would forget {expired:?}, and not only {oldest}", self.name));
        }

        let newest = group.last_incarnation() + 1_000;
        self.join(&mut group, alive, newest, vec![(oldest.clone(), incarnation - 1)]);
        let is_kept_if_newer = self.incarnation(&group, oldest).is_some();
        self.join(&mut group, alive, newest, expired);
        if !is_kept_if_newer || self.incarnation(&group, oldest).is_some() {
            return Err(format!("consumer group {} would forget the wrong process of a member", self.name));
        }
        Ok(())
    }

    /// A member that holds a shard is not forgotten: an older process could then take its name again.
    fn check_holder(self, member: &MemberName) -> Result<(), String> {
        let found = self.group.consumers().get(self.stream, self.name);
        let holds_shard = found.is_some_and(|found| found.leases_of(member).next().is_some());
        let Some(incarnation) = self.incarnation(self.group, member).filter(|_| holds_shard) else { return Ok(()) };
        let mut group = self.group.clone();
        self.join(&mut group, &stranger(0), self.group.last_incarnation(), vec![(member.clone(), incarnation)]);
        if self.incarnation(&group, member).is_none() {
            return Err(format!("member {member} would be forgotten while it holds a shard"));
        }
        Ok(())
    }

    /// A process that has outlived a restore has an incarnation ahead of the log. Its successor must still get a higher one.
    fn check_restore(self, member: &MemberName) -> Result<(), String> {
        let mut group = self.group.clone();
        let ahead = group.last_incarnation() + 1_000;
        self.join(&mut group, member, ahead, Vec::new());
        if self.incarnation(&group, member) != Some(ahead) {
            return Ok(());
        }
        let issue = self.command(Change::IssueIncarnation { member: member.clone() });
        match (group.apply_next(&issue), group.apply_next(&issue)) {
            (Applied::Incarnation(first), Applied::Incarnation(second)) if ahead < first && first < second => Ok(()),
            issued => Err(format!("after incarnation {ahead}, member {member} would get {issued:?}")),
        }
    }

    fn incarnation(self, group: &Group, member: &MemberName) -> Option<u64> {
        group.consumers().incarnations().current(self.stream, self.name, member)
    }

    fn expired(self, group: &Group, alive: &[MemberName]) -> Vec<(MemberName, u64)> {
        group.consumers().incarnations().expired(self.stream, self.name, &BTreeSet::from_iter(alive.iter().cloned()))
    }

    fn join(self, group: &mut Group, member: &MemberName, incarnation: u64, expired: Vec<(MemberName, u64)>) {
        group.apply_next(&self.command(Change::Join(Join { member: member.clone(), incarnation, expired })));
    }

    fn command(self, change: Change) -> GroupCommand {
        GroupCommand::ConsumerGroup(ConsumerGroupCommand { stream: self.stream, name: self.name.clone(), change })
    }
}

fn stranger(number: usize) -> MemberName {
    MemberName::parse(&format!("stranger-{number:03}")).expect("a valid name")
}
