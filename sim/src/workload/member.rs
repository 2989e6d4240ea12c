//! A client that is a member of a consumer group, and comes, goes and dies like one.

use std::sync::Arc;
use std::time::Duration;

use braid_client::{Client, Error, ErrorKind, GroupConsumer, GroupOptions, Reason};
use braid_env::time::{self, Instant};

use super::producer::options;
use super::spec::MemberSpec;
use super::{Actor, RETRY};
use crate::history::{GroupBatch, Note, Recorder};

/// All members of a stream are in one group.
const GROUP: &str = "group";

/// How long a member waits for its next batch before it looks whether it is over.
const PATIENCE: Duration = Duration::from_secs(2);

pub async fn work(mut actor: Actor, spec: MemberSpec) {
    let (mut run, mut name, mut has_ended) = (0, String::new(), false);
    while !actor.is_over() {
        run += 1;
        let endpoints = actor.scene.endpoints.clone();
        let Ok(client) = Client::connect(endpoints, actor.reader_options()).await else {
            actor.rest(RETRY).await;
            continue;
        };
        // A member that comes back under its old name gets its shards at once. A dropped one may still be saying how far it is, as no
        // dead process does.
        if !has_ended || actor.dice.percent(30) {
            name = format!("m{}-{run}", actor.spec.id);
        }
        let mut options = GroupOptions::default().member(&name).session(Duration::from_millis(spec.session_ms));
        options.max_poll_records = spec.poll_max;
        if let Ok(member) = client.stream(&actor.stream()).group(GROUP, options.clone()).await {
            has_ended = live(&mut actor, &spec, &client, member, options).await;
        }
        note_places(&actor, &client).await;
        actor.rest(RETRY).await;
    }
}

/// Processes records, is sometimes replaced by a second process of its name, and ends. Returns whether it has ended gracefully.
async fn live(
    actor: &mut Actor,
    spec: &MemberSpec,
    client: &Client,
    mut member: GroupConsumer,
    options: GroupOptions,
) -> bool {
    loop {
        if !process(actor, spec, client, &mut member).await {
            return false;
        }
        let Some(older) = member.incarnation().filter(|_| !actor.is_over() && actor.dice.percent(40)) else { break };
        let Ok(twin) = client.stream(&actor.stream()).group(GROUP, options.clone()).await else { return false };
        // A node that has not heard of level 7 yet issues no incarnation.
        let Some(newer) = twin.incarnation() else { return false };
        let replaced = std::mem::replace(&mut member, twin);
        let older_served = is_still_served(actor, replaced, options.session).await;
        let (stream, member) = (actor.stream(), options.member.clone());
        actor.scene.recorder.note(Note::MemberReplaced { stream, member, older, newer, older_served });
    }
    match actor.dice.below(4) {
        0 | 1 => member.leave().await,
        2 => member.stop().await,
        _ => return false,
    }
    true
}

/// Whether a member that was just replaced still returns records a session later. By then it is fenced, or has given up its shards.
async fn is_still_served(actor: &mut Actor, mut replaced: GroupConsumer, session: Duration) -> bool {
    let start = Instant::now();
    time::sleep_until((start + session).min(actor.scene.until)).await;
    start.elapsed() >= session && matches!(time::timeout(RETRY, replaced.next()).await, Ok(Ok(_)))
}

/// Processes records for a while. Returns whether the member is still alive.
async fn process(actor: &mut Actor, spec: &MemberSpec, client: &Client, member: &mut GroupConsumer) -> bool {
    let until = Instant::now() + Duration::from_millis(actor.dice.between(spec.keep_ms / 2, spec.keep_ms));
    let (recorder, id) = (actor.scene.recorder.clone(), actor.calls.client);
    let stores_elsewhere = actor.dice.percent(30);
    while !actor.is_over() && Instant::now() < until {
        let batch = match time::timeout(PATIENCE, member.next()).await {
            Ok(Ok(batch)) => batch,
            Ok(Err(error)) => {
                if error.reason() == Some(Reason::MemberFenced) {
                    recorder.note(Note::NewestFenced { stream: actor.stream(), client: id });
                }
                return false;
            }
            Err(_) => continue,
        };
        let first = batch.records.first().map(|it| it.sequence_number);
        let note = GroupBatch {
            stream: actor.stream(),
            client: id,
            shard: recorder.intern(&batch.shard.to_string()),
            created_s: first.map(|it| it.created_s),
            from: first.map_or(0, |it| it.offset.0),
            to: batch.records.last().map_or(0, |it| it.sequence_number.offset.0 + 1),
            ended: batch.end_of_shard,
        };
        recorder.note(Note::GroupGot(note.clone()));
        actor.maybe_pause().await;
        if stores_elsewhere {
            store_elsewhere(actor).await;
        }
        if actor.dice.percent(3) {
            return false; // it dies while it processes the batch
        }
        if batch.records.len() > 1 && actor.dice.percent(10) {
            let count = actor.dice.between(0, batch.records.len() as u64 - 1) as usize;
            let to = batch.records[count].sequence_number.offset.0;
            recorder.note(Note::GroupProcessed(GroupBatch { to, ended: false, ..note }));
            member.done_up_to(&batch, count).expect("the batch in progress");
        } else {
            recorder.note(Note::GroupProcessed(note));
        }
        if actor.dice.percent(20) {
            note_places(actor, client).await;
        }
    }
    member.done();
    true
}

/// The application stores its results over the same network. While that is down, the member may lose the shard, and get it again
/// before the application continues.
async fn store_elsewhere(actor: &mut Actor) {
    let stream = actor.stream();
    let mut longer = Duration::from_millis(actor.dice.between(0, 2_000));
    while actor.shards(&stream).await.is_empty() && !actor.is_over() {
        longer = Duration::from_millis(actor.dice.between(0, 20_000));
        actor.rest(RETRY).await;
    }
    actor.rest(longer).await;
}

/// Notes how far the group is, as the cluster says.
async fn note_places(actor: &Actor, client: &Client) {
    let stream = actor.stream();
    let since_ns = actor.scene.recorder.now_ns();
    let Ok(groups) = client.consumer_groups(&stream, Some(GROUP)).await else { return };
    let places = groups.into_iter().flat_map(|it| it.shards).filter_map(|it| Some((it.processed?, it.finished)));
    actor.scene.recorder.note(Note::GroupPlaces { stream, since_ns, places: places.collect() });
}

/// A member that joins when all others are gone.
const HEIR: &str = "heir";

/// After this time, the sessions of all members that died are over.
const SESSION: Duration = Duration::from_secs(15);

/// Joins the stream's consumer group, if it has one, after all its members have left or died. Records whether the new member
/// gets all shards that somebody held, within `bound` after the others' sessions.
pub async fn inherit(recorder: Recorder, endpoints: Vec<String>, stream: Arc<str>, bound: Duration) {
    time::sleep(SESSION).await;
    let (since_ns, until) = (recorder.now_ns(), Instant::now() + bound);
    let (mut heir, mut last) = (None, "not tried".to_owned());
    let mut done = false;
    while !done && Instant::now() < until {
        match shards_of_others(&endpoints, &stream, &mut heir).await {
            Ok(others) => (done, last) = (others == Some(0), format!("{others:?} shards are with others")),
            Err(error) if error.kind() == ErrorKind::NotFound => return,
            Err(error) => last = error.to_string(),
        }
        time::sleep(RETRY).await;
    }
    let what = format!("a new member gets the shards of {stream} that dead ones had");
    recorder.note(Note::Probe { what, since_ns, done, last });
}

/// How many shards other members hold; `None` while the heir has none.
async fn shards_of_others(
    endpoints: &[String],
    stream: &str,
    heir: &mut Option<GroupConsumer>,
) -> Result<Option<usize>, Error> {
    let client = Client::connect(endpoints.to_vec(), options(5_000)).await?;
    let group = client.consumer_groups(stream, Some(GROUP)).await?;
    if heir.is_none() {
        *heir = Some(client.stream(stream).group(GROUP, GroupOptions::default().member(HEIR)).await?);
    }
    let holders: Vec<String> = group.into_iter().flat_map(|it| it.shards).filter_map(|it| it.member).collect();
    let own = holders.iter().filter(|it| *it == HEIR).count();
    Ok((own > 0).then_some(holders.len() - own))
}
