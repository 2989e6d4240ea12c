//! The planted bugs: deliberate mistakes that the simulator's checkers must find.
//!
//! Each breaks one promise of the contract in one place. To add a bug, add one line here and one `if planted(Bug::…)`
//! in the code that it breaks.

/// The part of the code that contains a bug.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Layer {
    /// The segmented log and its recovery.
    Log,
    /// The code between openraft and the log, the network and the callers.
    Raft,
    /// Replicated state, and proposals that change it.
    Apply,
    /// Splits, merges, and the relations between parent and child shards.
    Lineage,
    /// Rate limits.
    Throttle,
    /// Reading, the API, routing and the client.
    Read,
}

macro_rules! bugs {
    ($($bug:ident $name:literal $layer:ident $about:literal, $hint:literal;)+) => {
        /// A mistake that the simulator can plant.
        #[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum Bug {
            $(#[doc = $about] $bug,)+
        }

        impl Bug {
            /// All bugs, in the order of the table.
            pub const ALL: &'static [Bug] = &[$(Bug::$bug,)+];

            /// Its name on the command line.
            pub const fn name(self) -> &'static str {
                match self { $(Bug::$bug => $name,)+ }
            }

            /// The part of the code that contains it.
            pub const fn layer(self) -> Layer {
                match self { $(Bug::$bug => Layer::$layer,)+ }
            }

            /// What the code does wrong.
            pub const fn about(self) -> &'static str {
                match self { $(Bug::$bug => $about,)+ }
            }

            /// What a run needs to expose it.
            pub const fn hint(self) -> &'static str {
                match self { $(Bug::$bug => $hint,)+ }
            }

            /// The bug with this name.
            pub fn named(name: &str) -> Option<Bug> {
                Bug::ALL.iter().copied().find(|bug| bug.name() == name)
            }
        }
    };
}

#[rustfmt::skip]
bugs! {
    // The log.
    AckBeforeFsync "ack-before-fsync" Log "a batch is acknowledged after its write, without an fsync",
        "power cut of a majority at the same time, soon after an acknowledgement";
    FsyncRetried "fsync-retried" Log "a failed fsync is retried, and the log continues if the second one succeeds",
        "an fsync error on a replica, then a power cut of that replica";
    VoteNotAwaited "vote-not-awaited" Log "a vote is answered before it is durable",
        "power cut of a voter just after it granted a vote, and a second candidate in the same term";
    TornTailAccepted "torn-tail-accepted" Log "recovery accepts a frame whose payload does not match its checksum",
        "power cut of a single node during a large write: the replica must continue afterwards";
    DamageCutAsTorn "damage-cut-as-torn" Log "recovery cuts off damaged durable data as if it were a torn tail",
        "flipped bits in a replica's last segment while it is down, then a majority that depends on this replica";
    LastBatchDropped "last-batch-dropped" Log "recovery drops the last intact batch of the log",
        "crash of all replicas, or of two in turn, soon after an acknowledgement";
    TruncationNotLogged "truncation-not-logged" Log
        "a truncation changes the state in memory, but is not written to the log",
        "a deposed leader with uncommitted entries is truncated, then restarted";
    SegmentNameNotSynced "segment-name-not-synced" Log "the directory is not synced after a new segment is renamed",
        "power cut after a segment roll, small segments";
    CommittedNotClamped "committed-not-clamped" Log "recovery reports a committed index beyond the log's end",
        "power cut of a leader with a slow disk: the mark at a batch's start survives, the batch's entries do not";
    CheckpointNotAwaited "checkpoint-not-awaited" Log
        "a checkpoint is written before the entries that it covers are durable",
        "power cut of a replica with a slow disk just after a segment roll";
    PurgeTakesOneTooMany "purge-one-too-many" Log
        "a purge also removes the segment that contains the first remaining entry",
        "retention short enough to trim during the run, then reads of the oldest records, or a restart";
    RepairNotSynced "repair-not-synced" Log "a full segment's new file takes the old one's place before it is synced",
        "damage in a full segment that a node repairs while it runs, then a power cut of that node";
    HollowTooMuch "hollow-too-much" Log
        "a shard's oldest readable records count as unreadable, and their space is freed",
        "a trim, or a deleted stream, in a segment that stays; then a reader from the beginning";
    HollowBeyondApplied "hollow-beyond-applied" Log
        "compaction takes a shard that the replica has not opened yet for a deleted one",
        "a replica applies a full segment with a new shard's records while its compaction runs";
    RingKeepsTruncated "ring-keeps-truncated" Log "the ring keeps truncated entries instead of those that replace them",
        "a deposed leader with uncommitted entries is truncated, and applies the entries that replace them";

    // Between openraft and everything else.
    FlushedTooEarly "flushed-too-early" Raft "appended entries are reported as flushed before they are",
        "power cut of a majority at the same time, soon after an acknowledgement";
    VoteForgotten "vote-forgotten" Raft
        "after a restart, a replica has forgotten its vote for a candidate that was not elected yet",
        "crash of a voter during an election with two candidates";
    DiscardedIsCertain "discarded-is-certain" Raft
        "an entry counts as certainly not appended if its responder was dropped",
        "a leader is stopped, or overtaken by a snapshot, with proposals in progress that its successor commits";
    AnswersSwapped "answers-swapped" Raft "the first two callers of a batch get each other's results",
        "three or more producers that write to one group at the same time";
    LostAppendCounted "lost-append-counted" Raft "an append to a follower counts as successful if no response arrives",
        "a leader cut off from both followers under load";
    CommitAhead "commit-ahead" Raft
        "the message that sends new entries to a follower already says that they are committed",
        "the leader is lost while only one follower has its newest entries, and another replica is elected";
    SnapshotTooNew "snapshot-too-new" Raft
        "the newest checkpoint is offered as a snapshot, not the one at the trim point",
        "trims during the run, a new replica or one that lags behind the trim point, then reads from it as leader";
    VoterDropped "voter-dropped" Raft "a leaving replica is removed from the voters, but its replacement is not added",
        "a node is replaced, then one of the other two is lost";

    // Replicated state.
    GapAfterLargeSlice "gap-after-large-slice" Apply "an offset is skipped after a slice of more than 20 records",
        "batches of more than 20 records for one shard";
    TimeGoesBack "time-goes-back" Apply "group time follows the leader's timestamp, even backwards",
        "a leader change to a node whose clock is behind";
    SliceAppliedTwice "slice-applied-twice" Apply
        "the first slice of a batch with three or more slices is applied twice",
        "records for three shards of one group in one batch";
    LateSliceLost "late-slice-lost" Apply
        "a slice that begins beyond 16 KiB of its entry is acknowledged but not applied",
        "batches for several shards with more than 16 KiB";
    UnstableOrder "unstable-order" Apply "a batch's records are grouped by shard with an unstable sort",
        "more than 20 records for several shards in one batch";
    BoundaryKeyAstray "boundary-key-astray" Apply "the first hash key of a shard's range goes to the previous shard",
        "explicit hash keys at the start of a range";
    DropLeavesShard "drop-leaves-shard" Apply "deleting a stream leaves its last shard in the group",
        "deletion of a stream with two shards in one group";
    TrimOneTooMany "trim-one-too-many" Apply "a trim removes one record more than the command says",
        "retention short enough to trim during the run";
    LocalClockInApply "local-clock-in-apply" Apply
        "each replica uses its own wall clock as the creation time of new shards",
        "a stream is created, and the replicas' states are compared";
    StreamIdReused "stream-id-reused" Apply "the id of the newest stream is reused after its deletion",
        "deletion of the newest stream, then creation of another one";

    SettingsHalfTold "settings-half-told" Apply "a stream's new settings are sent only to its first group",
        "a stream in two groups whose retention changes";

    DoubtForgotten "doubt-forgotten" Read
        "a producer that numbers its records gives a batch up although the cluster does not know its outcome yet",
        "a node that loses another node's answer to an exactly-once producer";
    RetryStoredTwice "retry-stored-twice" Apply "a number that a producer repeats is appended again",
        "a producer whose answer is lost, and that sends the same records again at once";
    EpochIgnored "epoch-ignored" Apply "an old run of a producer may still write after a new one has begun",
        "a producer that is paused, replaced by a new run, and continues";
    ChildForgetsNumbers "child-forgets-numbers" Lineage "a shard that continues others begins without their producers' numbers",
        "a producer whose answer is lost while the shard is split or merged";
    SuccessorForgetsEpoch "successor-forgets-epoch" Lineage "a shard's successor begins without its producers' epochs",
        "an idempotent producer, and a split or move into another group";
    RepeatedSealForgets "repeated-seal-forgets" Lineage "a seal that is repeated hands over no producers",
        "an idempotent producer, and a crash between a split's seal and its opening";
    ConditionOffByOne "condition-off-by-one" Apply "a conditional append succeeds one record too late",
        "two clients that append on a condition to one shard";
    TwoOpenExtents "two-open-extents" Lineage "a shard that moves stays open in its former group", "a move";
    BorderSkipsOffset "border-skips-offset" Lineage "a shard that has moved continues one offset too late", "a move";
    BorderRepeatsOffset "border-repeats-offset" Lineage "a shard that has moved gives out its last offset again", "a move";
    MoveLosesNumbers "move-loses-numbers" Lineage "a shard moves without its producers' numbers",
        "an idempotent producer, and a move";
    MoveLosesEpochs "move-loses-epochs" Lineage "a shard moves without the epochs of producers that have not written to it",
        "an idempotent producer, and a move";
    HandOverInOneMessage "hand-over-in-one-message" Lineage "a sealed shard's producers travel in one message, whatever its size",
        "more producers than a peer's request holds, and a move, split or merge";
    StagedProducerLost "staged-producer-lost" Lineage "a shard opens without the last producer that was staged for it",
        "more producers than a piece holds, and a move";
    ChildrenCopyProducers "children-copy-producers" Lineage "each child of a split gets its own copy of every producer's numbers",
        "an idempotent producer, and a split within a group";
    StreamLocksOthersOut "stream-locks-others-out" Apply "a group that is full of one stream's producers refuses those of all streams",
        "a full group, and a new producer of another stream";
    MoveFillsBuckets "move-fills-buckets" Throttle "a shard that moves gets full token buckets", "a move under overload";
    ExtentTrimmedEarly "extent-trimmed-early" Apply "a former home drops a shard's records before retention has passed them",
        "a move, and a trim";
    FrozenSlotWritten "frozen-slot-written" Apply "a group applies a command for a slot that has left",
        "a write that is proposed while its slot is being frozen";
    IncarnationsRestart "incarnations-restart" Apply "a slot's new home issues lower incarnations than the former one",
        "a migration to a group with a shorter log";
    CommitsLeftBehind "commits-left-behind" Apply "a consumer group migrates without its commits' metadata",
        "a migration after a commit";
    TokensLeftBehind "tokens-left-behind" Apply "a table migrates without its transactions' tokens",
        "a migration between a transaction and its repetition";
    StoreTrimmedEarly "store-trimmed-early" Apply "a partition of the device store keeps the log only from its last write on",
        "two items in one partition";
    SlotOnBelief "slot-on-belief" Apply "a group answers a read for a slot that has left",
        "a read during a migration";
    EvictedUnverified "evicted-unverified" Apply "records leave the log although the blocks of their object were not checked",
        "an upload with a wrong bit";
    TrimIgnoresObjects "trim-ignores-objects" Apply "retention takes evicted records for expired, because the index lacks them",
        "a trim after an eviction";
    ObjectDeletedEarly "object-deleted-early" Apply "an object is deleted when its first record expires, and not its last",
        "a short retention";
    ObjectNameReused "object-name-reused" Apply "an upload takes the name of a failed one",
        "a failed upload";
    OrphansKept "orphans-kept" Apply "nobody lists the bucket",
        "an upload that completes after its deletion";
    SweepIgnoresManifests "sweep-ignores-manifests" Apply "the sweep takes the objects that manifests list for orphans",
        "a sweep after a fold";
    ProducerForgottenEarly "producer-forgotten-early" Apply "a producer is forgotten after a second without records",
        "a trim between a producer's call and its repetition";
    OneParentsNumbers "one-parents-numbers" Lineage "a merged shard takes over its producers' numbers from one parent only",
        "a producer whose answer is lost while its shard is merged";
    FencedInPart "fenced-in-part" Lineage
        "a new run of a producer begins although a shard that is being split has not heard of it",
        "a producer that is opened again during a split, while its old run still writes";
    WholeShardClaimed "whole-shard-claimed" Apply "a shard takes a call for some of its hash keys for one that is about all of them",
        "a producer with records for both parents of a merged shard, that does not know of the merge yet";
    ProgressBeforeDone "progress-before-done" Read
        "a consumer group's member reports a batch as processed when the application gets it",
        "a member that is killed while it processes a batch";
    PlaceForgotten "place-forgotten" Apply "a consumer group's shard begins anew when another member gets it",
        "a member that dies, and another one that gets its shards";
    OldReadingReturned "old-reading-returned" Read
        "a consumer group's member returns what it had read of a shard before it lost it",
        "a member that loses a shard, and gets it again after others were further";
    ChildLeasedEarly "child-leased-early" Lineage "a consumer group reads a shard before its parents are finished",
        "a consumer group that is behind when a shard is split or merged";
    FirstNumberForAll "first-number-for-all" Read
        "all records that a producer repeats are acknowledged with the sequence number of the first one",
        "a producer whose answer about several records is lost";
    RepetitionRefused "repetition-refused" Read
        "a record is refused because an earlier attempt of the same call has stored it a moment before",
        "a producer that repeats a call while the first attempt is still under way";
    StoredByTheHighest "stored-by-the-highest" Read
        "a new run of a producer takes the highest number that is stored for that of all keys",
        "a producer that begins again when one shard is further than another";
    EpochNotStored "epoch-not-stored" Apply
        "a new run of a producer locks out the one before only when it writes",
        "a producer that is replaced while it writes";
    ProducersNotCopied "producers-not-copied" Apply "a replica that begins with a checkpoint knows no producers",
        "a restart or a move, and a producer with numbers before it";
    LeasesNotCopied "leases-not-copied" Apply "a replica that begins with a checkpoint knows no consumer groups",
        "a restart or a move, and a consumer group before it";
    ClosedIsFinished "closed-is-finished" Lineage "a consumer group takes a closed shard for one that it has processed",
        "a consumer group that is behind when a shard is split or merged";
    GroupBeginsLate "group-begins-late" Read
        "a consumer group gets only the records that arrive after it has begun to read the shard",
        "records before the first member of a consumer group";
    NewPlaceForgotten "new-place-forgotten" Apply "a consumer group forgets its place in a new shard that its leader's catalog lacks",
        "a new leader that has not heard of a split, and a group that has begun to read the children";
    DeadMembersHold "dead-members-hold" Apply "the shards of a dead member of a consumer group are given to nobody",
        "a member that dies, and does not come back soon";
    FencedBeforeFound "fenced-before-found" Apply
        "a repetition is refused because another run of the producer has begun, although its records are stored",
        "a producer that is replaced while it waits for an answer, and then repeats its call";
    UnsettledTimeTaken "unsettled-time-taken" Apply
        "a node that has just started stamps what it asks another group's leader for with its own clock",
        "a node whose clock has jumped is started again, and a producer begins there";
    JumpForgetsProducers "jump-forgets-producers" Apply "producers are forgotten by a time that may have jumped forward",
        "a producer that repeats its records after the wall clocks of two zones have jumped by more than a day";
    InterruptedCounts "interrupted-counts" Read
        "records whose results were being stored count as processed, although that was interrupted",
        "a program that transforms a stream, is interrupted, and goes on as the same member";
    MemberNotFenced "member-not-fenced" Apply "an older process keeps its member name when a newer one joins",
        "two live members of a consumer group with one name";
    CommitNotFenced "commit-not-fenced" Apply "a commit is stored although its lease has ended",
        "a holder of a lease that commits after another member has got the shard";
    ProcessedAgain "processed-again" Read
        "a member that gave up a shard, and gets it back, processes again what it could not report",
        "a member of a consumer group that is cut off for longer than its session, and alone";
    HeldClaimAll "held-claim-all" Apply
        "records that waited for a split or merge claim the hash keys of those that did not, whose places are forgotten",
        "a call for two shards that are merged before the second one has its records, and an answer that is lost";
    MirrorTakesWrites "mirror-takes-writes" Apply "a mirror, or a fenced source, takes a producer's records",
        "a producer that writes to a site while it is read-only";
    MirrorStampsItsTime "mirror-stamps-its-time" Apply "a mirrored record arrives when it is copied, and so gets another sequence number",
        "a mirror with a record";
    ForcedPromotionKeepsShards "forced-promotion-keeps-shards" Apply "a forced promotion continues the mirrored shards",
        "a forced promotion of a mirror that lags, and a record after it";
    SwitchBeforeDrain "switch-before-drain" Apply "a planned promotion does not wait for the fenced source's last records",
        "a planned promotion while a producer writes";
    OnlyProducerIgnored "only-producer-ignored" Apply "a stream that takes one producer's records takes everybody's",
        "a stream with an only producer, and somebody else who writes to it";
    OnlyProducerBeforeLog "only-producer-before-log" Apply
        "only a shard's leader checks whose records the stream takes, and not the log",
        "records that are on their way when their stream gets an only producer";
    ChildTakesAll "child-takes-all" Lineage "a shard that continues others takes everybody's records",
        "a split of a stream with an only producer, into a group that had none of its shards";
    ConditionIgnored "condition-ignored" Apply "a conditional write to a table is made even if its condition fails",
        "two clients that take the same lease at the same time";
    TableOnBelief "table-on-belief" Read "a leader answers a read of a table without confirming that it still leads",
        "clients that take leases while the leader of the tables' group is cut off";

    // Moves.
    ForgottenOnBelief "forgotten-on-belief" Raft
        "a node deletes a group's data because its own, possibly old, catalog says that the group has left",
        "a replica moves to a node that was restarted and has not caught up with the catalog";
    ChangedOnBelief "changed-on-belief" Raft
        "a group's leader changes the voters according to its own, possibly old, catalog",
        "a leader whose catalog is behind, after another leader finished a move";
    BegunOnceMoved "begun-once-moved" Raft "a replica that was moved to an empty node initialises the group again",
        "a move whose target hears nothing from the group's leader for three seconds";
    EndedStaysClosed "ended-stays-closed" Raft "a replica that ended is not opened again before its node restarts",
        "a failed write, and no restart of the node until the end";
    ReopenedAtOnce "reopened-at-once" Raft
        "a replica that ended votes again while a leader that it answered may still read by its lease",
        "a leader cut off right after one of its followers ended";
    LeavingNotOpened "leaving-not-opened" Raft "a restarted node does not open a replica that is moving away from it",
        "a restart during a move, and the loss of another replica of the group";
    SilentCounted "silent-counted" Raft "the check whether a node can be stopped also counts voters that don't respond",
        "the check for a zone while a voter in another zone is down or new";
    JoiningNotCounted "joining-not-counted" Raft
        "the check whether a node can be stopped does not count a replica that gets its vote while nodes are asked",
        "the check for a node while a replica moves to it, and another node does not answer";
    TwoInAZone "two-in-a-zone" Raft "a replica moves to the least loaded node, whatever its zone",
        "a drain while there is a free node in the zone of another replica";

    // Splits and merges.
    SealIgnored "seal-ignored" Lineage "a sealed shard still accepts records",
        "writes through a node that has not heard of a split or merge";
    ChildrenSwapped "children-swapped" Lineage "the two children of a split get each other's hash ranges",
        "a split, then writes";
    ChildNotYounger "child-not-younger" Lineage "a child's sequence numbers begin with the same second as its parent's",
        "a split or merge within a second of the parent's creation";
    EndBeforeLast "end-before-last" Lineage "a closed shard ends before its last record",
        "a reader at the end of a shard that is split or merged";
    HeldReordered "held-reordered" Lineage "records that waited for a split are forwarded in reverse order",
        "PutRecords with several records for a shard that is split or merged during the call";
    MovedIsAppended "moved-is-appended" Lineage "records that a sealed shard refused count as appended",
        "writes to a shard while it is split or merged";

    ScalePlanDropped "scale-plan-dropped" Lineage "a change of the number of shards stops after its first steps",
        "a stream is scaled to more than twice, or less than half, its number of shards";
    ScalingOutlives "scaling-outlives" Lineage "deleting a stream does not cancel a change of its number of shards",
        "deletion of a stream while its number of shards changes";
    QuotaIgnored "quota-ignored" Apply "an account gets more streams and shards than its quota allows",
        "a quota, and a new stream or more shards beyond it";
    ForgottenEarly "forgotten-early" Lineage "a closed shard is forgotten after half of its retention",
        "a split or merge in a stream with a short retention";
    OpenUntilSealed "open-until-sealed" Lineage
        "a shard is listed as open until it was sealed, not until its children replaced it",
        "ListShards for a time between the seals of a merge's two parents";
    LateOpenRevives "late-open-revives" Lineage "a delayed command opens a forgotten shard again",
        "a change of a stream that two leaders carried out, then forgetting";

    // Rates.
    BucketFullAtFailover "bucket-full-at-failover" Throttle "a new leader starts with full buckets",
        "a shard with more load than its limit while its leader changes";
    BucketsOutliveTerm "buckets-outlive-term" Throttle
        "a node that becomes leader again continues with its old buckets",
        "a shard with more load than its limit while its leader changes back and forth";
    BytesRoundedDown "bytes-rounded-down" Throttle "records are charged in whole KiB, rounded down",
        "more than 1 MiB/s of records whose size is not a multiple of 1 KiB";
    RefundOnRefusal "refund-on-refusal" Throttle "a refused record refunds tokens that it never took",
        "a shard with several times the load of its limit";
    BurstDoubled "burst-doubled" Throttle "a bucket can save up two seconds of its rate",
        "a pause of two seconds, then more load than the limit";
    ChargedPerRequest "charged-per-request" Throttle "only the first record for each shard in a call is charged",
        "PutRecords calls with many records, above the limit";
    WallClockThrottle "wall-clock-throttle" Throttle "buckets are filled according to the wall clock",
        "a wall clock that jumps in either direction, under load";
    ThrottledYetAppended "throttled-yet-appended" Throttle "a throttled record is appended all the same",
        "more load than the limit";
    ReadsNotCharged "reads-not-charged" Throttle "the records that a read returns are not charged",
        "GetRecords of more than 2 MiB/s";

    // Reading, the API, routing, the client.
    ReadsOnBelief "reads-on-belief" Read "a leader serves reads without confirming that it still leads",
        "reads at a deposed leader that is cut off";
    BehindIsCaughtUp "behind-is-caught-up" Read
        "a follower that has not applied the omitted records yet responds without them",
        "reads at the tip through a node in another zone than the leader's";
    BehindIsOutOfRange "behind-is-out-of-range" Read
        "a follower that has not applied the omitted records yet refuses the reader's position",
        "reads at the tip through a node in another zone than the leader's";
    GrantsIgnored "grants-ignored" Read
        "a leader trusts openraft's lease check, which ignores the lease that a follower has promised",
        "a leader that is cut off and gets a read, while its followers elect another one early";
    LeaseByOwnSetting "lease-by-own-setting" Read
        "a leader's lease is as long as its own election timeout, not as its followers'",
        "a leader that is cut off, with followers whose election timeout is shorter";
    LeaseCutShort "lease-cut-short" Read "when a leader's stream ends, its followers don't wait for the leases they promised",
        "reads at a leader that is cut off just after its connections were reset";
    ReadBeforeCatchUp "read-before-catch-up" Read
        "a new leader confirms that it leads, but does not wait until it has applied all committed entries",
        "reads just after a leader change, under load";
    IndexMarkIgnored "index-mark-ignored" Read "after a restart, the record index counts as complete",
        "restart of a node whose index lost unflushed entries, or everything, after a segment roll";
    LatestInsideSlice "latest-inside-slice" Read
        "LATEST points to the second record of the last slice if that has several",
        "LATEST iterators after batches of several records";
    AfterLastIsAt "after-last-is-at" Read "AFTER_SEQUENCE_NUMBER of the last record returns that record again",
        "iterators after the newest record";
    TimestampSkipsEqual "timestamp-skips-equal" Read "AT_TIMESTAMP skips records with exactly that time",
        "AT_TIMESTAMP with the arrival time of a record";
    TrimmedStartSkipsOne "trimmed-start-skips-one" Read "a reader whose position was trimmed skips one record too many",
        "retention short enough to trim during the run, and a slower reader";
    PageDropsRecord "page-drops-record" Read "the first record that does not fit into a response is skipped",
        "more than 1 MiB to read by subscription, or 10 MiB by GetRecords";
    PageWithoutEnd "page-without-end" Read "a read goes on until its answer is full, however long that takes",
        "a slow disk, and more records than can be read before the reader's deadline";
    PartUnchecked "part-unchecked" Read "the records of a shard are read from an entry without comparing their checksum",
        "damaged disks, segments written anew, and consumers that catch up alone";
    BehindAtTip "behind-at-tip" Read "MillisBehindLatest is the last record's age, even at the tip",
        "reads that reach the tip";
    SignOfLifeSkips "sign-of-life-skips" Read "a subscription skips a record after an empty event",
        "a shard that is idle for more than five seconds, then gets two records";
    MarkedAfterLooking "marked-after-looking" Read
        "a subscription marks its shard's changes as seen after it has looked for records, not before",
        "a shard that gets two records within milliseconds while a client subscribes to it, and then none for seconds";
    VerdictsShifted "verdicts-shifted" Read
        "PutRecords returns its results in the order of the groups, not of the request",
        "PutRecords for shards in several groups";
    KeepOrderIgnored "keep-order-ignored" Read "keep_order does not refuse the records that follow a refused one",
        "PutRecords with keep_order, with small and large records, above the limit";
    ForwardRetried "forward-retried" Read "a forwarded call is sent again after its response was lost",
        "the connection between two nodes breaks, or one of them crashes, with calls in progress";
    LostChangeMade "lost-change-made" Read "a change of the catalog counts as done if its response was lost",
        "the catalog's leader crashes, or is cut off, while another node waits for it to create a stream";
    DeadlineIsRefused "deadline-is-refused" Read "a call that exceeded its deadline is reported as refused",
        "a leader that can't commit for longer than a request's deadline, and then can";
    StaleRoutes "stale-routes" Read "cached routes of an active stream are kept when the catalog changes",
        "a stream is deleted and created again under the same name";
    UnknownRetried "unknown-retried" Read "the producer sends records again although their outcome is unknown",
        "a leader or a connection is lost with batches in progress";
    RetryReorders "retry-reorders" Read "the producer puts refused records back in reverse order",
        "several records with one key in a batch that is refused as a whole";
    ResumeSwallowsEvent "resume-swallows-event" Read "the consumer loses the first event after an interruption",
        "a leader change while a consumer reads";
    LatestNotAnchored "latest-not-anchored" Read
        "a consumer that started at LATEST of an empty shard starts at LATEST again after an interruption",
        "a consumer at LATEST on a new stream, interrupted while the first records arrive";

    // Mistakes that Braid really had and the simulator found. They are kept so that the checkers always find them.
    ProducerSpins "producer-spins" Read "the producer wakes up again and again while it waits for a list of shards",
        "a ListShards call that takes longer than the pause between two of them";
    TransferNotTakenBack "transfer-not-taken-back" Raft
        "after a failed leadership transfer, the leader never leaves the transfer state",
        "the leader with the longest log transfers its leadership to a node that has just died";
    OffersToTheDead "offers-to-the-dead" Raft "leaderships are offered to nodes that do not respond",
        "a zone that is lost for good";
    OffersToLearners "offers-to-learners" Raft "leaderships are offered to replicas that do not vote yet",
        "a move to the node that should lead, while another new replica of the group is lost and can't catch up";
    DeadTargetAwaited "dead-target-awaited" Raft "a group waits for a copy to a node that has been evacuated",
        "a node dies for good while a replica moves to it";
    MoveToItself "move-to-itself" Apply
        "if the target of a move is replaced by the move's source, the move continues from that node to itself",
        "a node is lost while a replica moves to it, and is replaced by the node from which the replica moves";
    PeersForgotten "peers-forgotten" Raft "a node that joined does not store the addresses of the nodes that it met",
        "a node that replaces another is restarted before its catalog lists any nodes";
    CatalogVotesByNode "catalog-votes-by-node" Raft "every founding node votes in the catalog, whatever its zone",
        "two of four founding nodes in the zone that is lost";
    LeaseForgotten "lease-forgotten" Raft
        "a restarted node votes at once, although a leader may still rely on the lease that this node granted",
        "a follower restarts at once and elects another leader, while the old leader still reads with its lease";
    AbsentOnBelief "absent-on-belief" Read
        "a node reports that a stream does not exist without checking that its catalog is current",
        "a stream is created while another node wrongly believes that it leads the catalog";
    ReadsFullAtFailover "reads-full-at-failover" Throttle "a new leader gives an empty shard full read buckets",
        "GetRecords from a shard without records while its leader changes";
    ResignsForAnother "resigns-for-another" Raft "a leader that resigns votes for a node that did not ask for its vote",
        "a transfer times out, and its target is elected one term earlier, in a group that has lost a replica";
    DamagedKeepsLeading "damaged-keeps-leading" Read
        "a leader that can't read its stored data continues to lead, and its readers wait for ever",
        "damage in a sealed segment of a leader, and a reader that needs this segment";
    RepairedOnBelief "repaired-on-belief" Read
        "a replica counts as repaired, and may lead again, without a repair of its damaged segment",
        "damage in a full segment of a node that should lead the group";
    VoterWithoutLog "voter-without-log" Raft "a new replica votes before it has all committed entries",
        "a node that replaces another is lost before it has caught up";
    ClockOfItsOwn "clock-of-its-own" Apply
        "a restarted node uses its own wall clock without checking it against other nodes",
        "a node with a wrong wall clock that restarts and becomes leader";
    ClockPulledAlone "clock-pulled-alone" Apply "a running node follows its own wall clock, whatever the others show",
        "a leader whose wall clock jumps, and some time";
    UntouchedOnBelief "untouched-on-belief" Throttle
        "a new leader treats a shard as never written before it has applied the shard's records",
        "a shard's first second of load, while its leader changes";
    StrangersStayStrangers "strangers-stay-strangers" Raft
        "a node that gets a message from an unknown node does not ask others about it",
        "a replacement node leads the catalog before a third node, which was away, has applied its registration";
    SilentPeerKept "silent-peer-kept" Read "calls to another node continue to use a channel that does not respond",
        "a connection between two nodes that silently drops everything, and calls that are forwarded over it";
    IdentityNameUnsynced "identity-name-unsynced" Raft
        "a node relies on an identity file whose name may not be durable",
        "a new node is killed just after it renamed its identity file, restarts, registers, and then loses power";
    OlderCopyHeard "older-copy-heard" Raft "nodes go on hearing a node whose disk was replaced by an older copy",
        "a node's disk is rolled back to a copy of some ten seconds before";
    CopyUnasked "copy-unasked" Raft "a node takes part before any other one has said whether its disk is an older copy",
        "a node whose disk was replaced by an older copy, and whose network comes up late";
    VanishedLogReplaced "vanished-log-replaced" Raft
        "a replica whose directory was lost starts with an empty log, unless the record index shows the loss",
        "the directory of the catalog's replica is lost while its node is down";
    LeaseOfToday "lease-of-today" Raft
        "a restarted node waits for the lease of its present setting, not for the one that it had granted",
        "a follower restarts with a shorter election timeout and elects another leader, while the old one still reads";
    SilentStreamKept "silent-stream-kept" Raft "a stream to a peer is kept although nothing is answered on it",
        "a connection between two nodes that silently drops everything, with only heartbeats on it";
    ReplacedOnce "replaced-once" Raft
        "if a catalog voter's replacement is replaced too, the first replacement still counts as a voter",
        "a node that replaces another is lost before the catalog's membership has settled";
    UnheardIsAbsent "unheard-is-absent" Read
        "a node reports that an unknown stream or shard does not exist without checking that its catalog is current",
        "a stream is created or a shard split, while a node that gets requests hears nothing from the catalog's leader";
    NamesakeKept "namesake-kept" Read "a shard is looked up in the stream that had the name when the call arrived",
        "a stream is deleted and recreated while a node that gets requests hears nothing from the catalog's leader";
    ResourceUpdateLost "resource-update-lost" Apply "the catalog applies a resource's update whatever version it was for",
        "two clients update one resource at the same time";
    DocumentUpdateLost "document-update-lost" Apply "the catalog stores a document whatever revision it was to replace",
        "two clients change one schema at the same time";
    ResourceGroupKept "resource-group-kept" Apply "a deleted resource's consumer group stays",
        "a resource is deleted, and its source is not";
    LevelIgnored "level-ignored" Apply "commands are proposed without checking the feature level",
        "a node of an older version in the cluster, while streams are created with tags";
    GroupToldEarly "group-told-early" Apply "a data group gets a feature level before it is in force",
        "a node of an older version has a replica of a group that a newer node leads";
    GroupNotTold "group-not-told" Apply "data groups never learn the feature level in force",
        "a cluster at a higher level than the first";
    SilentNodeUpgraded "silent-node-upgraded" Apply
        "the feature level is raised although a node has not reported which levels it supports",
        "an operator finalizes an upgrade while a node of the older version is down";
    NamesakeNumbers "namesake-numbers" Lineage
        "a recreated stream's sequence numbers begin where the old stream's began",
        "a stream is deleted and recreated within the second of its creation, and both get records";
    PromiseForgotten "promise-forgotten" Raft
        "when a replica moves away, its node does not keep its vote and the end of its log",
        "a move; then, while another voter has not heard of it, the old node restarts with an old catalog";
    UnlistedIsPast "unlisted-is-past" Read
        "the consumer treats a shard as past retention because an outdated list of shards lacks it",
        "a split, then a merge of one child with another shard, while a node that is behind lists the shards";
    UnledByOneReplica "unled-by-one-replica" Raft
        "for a group without a leader, only one replica is asked who votes, and a new replica doesn't know",
        "a new replica in a group without a leader, while an operator asks whether a node can be stopped";
    SourceReplicaNotAsked "source-replica-not-asked" Lineage
        "a group gets no changes of its streams while the source node of a move leads it",
        "a move that can't finish because another new replica of the group is lost, and a change of a stream meanwhile";
    SnapshotTooLate "snapshot-too-late" Raft "no snapshot is offered until the log is trimmed up to it",
        "a leader that trims for the first time while it waits for a node that does not respond";
    TornAtFirstSight "torn-at-first-sight" Log "recovery cuts off a torn tail without reading it a second time",
        "a misread bit in the last, large batch on one of the two replicas that have it";
    ClosedBeforeOpen "closed-before-open" Lineage
        "a shard is listed as closed from its own seal's time, even if its parents' seals have a later time",
        "a node whose clock is ahead seals a shard, and a node whose clock is right splits one of its children";
    CutOnBelief "cut-on-belief" Read "a backup takes the end of a log from a node that only believes it leads",
        "a backup while a group's old leader is cut off";
    CatalogReadOnce "catalog-read-once" Lineage
        "a backup does not check whether the catalog changed while it looked for the ends of the logs",
        "a backup in the moment in which a stream is split";
    BetweenIsRead "between-is-read" Read
        "a resumed consumer takes shards between two of its positions for read",
        "a consumer restarts when it has read one parent of a merged shard, and not yet the other one's parent";
    ListedByWrongTime "listed-by-wrong-time" Read
        "shards are listed by the zones' time, and their records deleted by another",
        "the wall clocks of two zones jump forward by more than a stream's retention";
    JumpForgotten "jump-forgotten" Apply "a node that starts deletes data by the zones' time, although the others know that it has jumped",
        "a node restarts after the wall clocks of two zones have jumped forward by more than a stream's retention";
    JumpDeletes "jump-deletes" Apply "data is deleted by the zones' time, however far it has jumped",
        "the wall clocks of two zones jump forward by more than a stream's retention";
    StrangersAdmitted "strangers-admitted" Read "a valid certificate is enough for the peer port, whatever cluster it is for",
        "somebody with a certificate of another cluster";
    SealedOnBelief "sealed-on-belief" Apply "a leader stores records as its own copy of the catalog says, however old that is",
        "a node whose catalog is behind leads a group of a stream that was just encrypted";
    LeadsOverBrokenLink "leads-over-broken-link" Raft "a leader stays for as long as its heartbeats reach a majority",
        "the link between two nodes is down, or drops large packets";
    SilentNodeIsWell "silent-node-is-well" Read "the verdict takes the replicas of a node that does not answer for sound",
        "a node is down while an operator asks for the cluster's health";
    AlarmStays "alarm-stays" Read "a health check that passes does not replace its last result",
        "a node with an object store, whose first probe succeeds";
    LeadershipFlaps "leadership-flaps" Raft "a leadership is given back to a node whose link is still faulty",
        "a fault of a link that lasts for several rounds of balancing";
}
