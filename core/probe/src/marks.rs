//! The marks: moments and conditions in production code that the simulator's runs must reach.
//!
//! To add a mark, add one line here and one `reachable!`, `sometimes!` or `always!` at the moment itself. Put it where
//! a crash is interesting: just before or just after something becomes durable, visible or promised.

/// What the simulator expects of a mark.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Kind {
    /// Its condition holds whenever the mark is reached.
    Always,
    /// Its condition holds at least once in some run.
    Sometimes,
    /// It is reached in some run.
    Reachable,
}

macro_rules! marks {
    ($($mark:ident $name:literal $kind:ident $about:literal;)+) => {
        /// A moment, or a condition.
        #[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum Mark {
            $(#[doc = $about] $mark,)+
        }

        impl Mark {
            /// All marks, in the order of the table.
            pub const ALL: &'static [Mark] = &[$(Mark::$mark,)+];

            /// Its name, in the form `crate_or_module.what_happened`.
            pub const fn name(self) -> &'static str {
                match self { $(Mark::$mark => $name,)+ }
            }

            /// What the simulator expects of it.
            pub const fn kind(self) -> Kind {
                match self { $(Mark::$mark => Kind::$kind,)+ }
            }

            /// Its description.
            pub const fn about(self) -> &'static str {
                match self { $(Mark::$mark => $about,)+ }
            }

            /// The mark with this name.
            pub fn named(name: &str) -> Option<Mark> {
                Mark::ALL.iter().copied().find(|mark| mark.name() == name)
            }
        }
    };
}

#[rustfmt::skip]
marks! {
    // log: writing
    GroupCommit "log.group_commit" Sometimes "one fsync served several entries";
    BatchBeforeFsync "log.batch_before_fsync" Reachable "a batch is about to be written and synced";
    BatchDurable "log.batch_durable" Reachable "a batch is durable, but no caller knows yet";
    DurableNeverBack "log.durable_never_back" Always "the durable index decreases only because of a truncation";
    SegmentRenamed "log.segment_renamed" Reachable "a new segment has its final name, but the name is not durable yet";
    RollBeforeSeal "log.roll_before_seal" Reachable "the next segment is durable, but the full one has no Seal yet";
    SegmentRolled "log.segment_rolled" Reachable "the full segment is sealed, and the next one takes the frames";
    VoteSaved "log.vote_saved" Reachable "a vote is durable, but not answered yet";
    Truncated "log.truncated" Reachable "a truncation is durable";
    Purged "log.purged" Reachable "a purge is durable, but its segments still exist";
    SegmentRemoved "log.segment_removed" Reachable "a purged segment is removed, but not durably yet";
    CheckpointBeforeRename "log.checkpoint_before_rename" Reachable "a checkpoint is durable under its temporary name";
    CheckpointWritten "log.checkpoint_written" Reachable "a checkpoint is durable";
    InstallBeforeRename "log.install_before_rename" Reachable
        "a snapshot's purge is durable, but its checkpoint has no final name yet";
    CheckpointInstalled "log.checkpoint_installed" Reachable "a snapshot's checkpoint has its final name";
    LogFailed "log.failed" Reachable "a log has failed for good";
    RewriteBeforeRename "log.rewrite_before_rename" Reachable
        "a full segment's new file is durable under its temporary name";
    SegmentRepaired "log.segment_repaired" Reachable "a damaged segment's new file has taken the old one's place";
    OnlyDeadCompacted "log.only_dead_compacted" Always "the record index leads no reader to a slice that compaction frees";
    SegmentHollowed "log.segment_hollowed" Reachable "the space of unreadable records is free, and their segment is still there";

    // log: reading
    ReadFromMemory "log.read_from_memory" Sometimes "entries were read from the ring alone";
    ReadFromCache "log.read_from_cache" Reachable "a reader takes entries that another one has read from a file";
    PointsLoaded "log.points_loaded" Reachable "a reader takes the positions of entries from a segment's seal";
    ReadPart "log.read_part" Reachable "a part of an entry is read without the rest";
    ReadFromFile "log.read_from_file" Reachable "entries are read from a file";
    ReadAcrossSegments "log.read_across_segments" Sometimes "one read covered two segments";
    ReadPlannedAgain "log.read_planned_again" Reachable "a truncation or purge ran while a read was in progress";
    LogIdsConsecutive "log.ids_consecutive" Always "entries that were read have consecutive indexes";

    // log: recovery
    TornTailCut "log.torn_tail_cut" Reachable "recovery cuts off a torn tail";
    TornTailHadFrames "log.torn_tail_had_frames" Sometimes "a torn tail contained intact frames after the torn one";
    RollFinished "log.roll_finished" Sometimes "recovery finished an interrupted roll";
    InstallFinished "log.install_finished" Reachable "recovery finishes an interrupted installation of a snapshot";
    PurgeFinished "log.purge_finished" Sometimes "recovery removed files that a purge had left behind";
    CommittedClamped "log.committed_clamped" Reachable "the recovered committed index was beyond the log's end";
    DamageRefused "log.damage_refused" Reachable "a log is refused because it is damaged";

    // raft
    ElectionBegun "raft.election_begun" Sometimes "this node voted for itself";
    VoteGranted "raft.vote_granted" Sometimes "this node voted for another one";
    BecameLeader "raft.became_leader" Reachable "this node was elected, and its vote durably records that";
    SteppedDown "raft.stepped_down" Sometimes "a former leader follows another node";
    LeadershipOffered "raft.leadership_offered" Reachable
        "a leadership is offered to a node that has agreed to take it";
    LeadershipTransferred "raft.leadership_transferred" Sometimes "a leadership was transferred on request";
    ScrubFound "scrub.found" Sometimes "stored data that nobody had asked for could not be read";
    GaveWay "balance.gave_way" Sometimes "a leader on a full disk handed over to another replica";
    SlowDiskGaveWay "balance.slow_disk_gave_way" Sometimes "a leader on a slow or hung disk handed over to another replica";
    DamageFound "raft.damage_found" Reachable "stored data could not be read twice in a row";
    LeadershipKept "raft.leadership_kept" Sometimes "a leadership transfer did not finish in time";
    OfferWithheld "raft.offer_withheld" Reachable
        "a replica is not offered the leadership because it does not vote yet";
    AppendConflict "raft.append_conflict" Sometimes "a follower's log conflicts with its leader's";
    AppendTimedOut "raft.append_timed_out" Sometimes "a follower did not answer an append in time";
    SilentStreamEnded "raft.silent_stream_ended" Reachable
        "a stream to a peer is closed after three seconds without an answer";
    SnapshotSent "raft.snapshot_sent" Reachable "a follower has accepted a snapshot";
    SnapshotReceived "raft.snapshot_received" Reachable "a complete snapshot has arrived";
    SnapshotBeforeInstall "raft.snapshot_before_install" Reachable "a snapshot is about to replace the log";
    SnapshotInstalled "raft.snapshot_installed" Reachable "a snapshot has replaced state, index and log";
    LearnerForgotten "raft.learner_forgotten" Reachable
        "a learner that an interrupted change had left behind is removed";
    VoterAwaited "raft.voter_awaited" Reachable "a new replica has to catch up before it may vote";
    ClockSetByOthers "clock.set_by_others" Sometimes "a node's clock was set to a time far from its own wall clock";
    ClockCaughtUp "clock.caught_up" Sometimes
        "a running node's clock was far behind the time on which three zones agree";
    ClockUndecided "clock.undecided" Sometimes "two zones disagreed on the time, and no third zone answered";
    ClockRunsFree "clock.runs_free" Reachable "a running node got answers from too few zones to agree on the time";
    VoteOwed "raft.vote_owed" Reachable
        "a replica that was once moved away refuses its vote to a candidate with a shorter log than it had";
    VotersHaveTheLog "raft.voters_have_the_log" Always "new voters have the log up to the entry that added them";
    ReplicasAgree "raft.replicas_agree" Always "a comparison finds no erased record, and no replica that differs";
    VotersChanged "raft.voters_changed" Reachable "a group's voters have changed";
    LeaseNotEnough "raft.lease_not_enough" Reachable "a read found no valid lease";
    LeaseRevoked "raft.lease_revoked" Reachable "a follower stopped promising leases to a leader whose stream had ended";
    EarlyElection "raft.early_election" Reachable "a follower is about to start a pre-vote before its election timeout";
    FollowerHurried "raft.follower_hurried" Sometimes "a follower gets entries or the commit index early, because a reader waits there";
    ShortSlicesRestored "raft.short_slices_restored" Reachable "a follower has decompressed the short slices of an entry";
    SpareTookOver "raft.spare_took_over" Sometimes "the spare follower acknowledged an entry before the other one";
    LeaseMistaken "raft.lease_mistaken" Reachable "openraft reported a valid lease without answers from a majority";
    PeerRefused "raft.peer_refused" Reachable "a message was refused because of its sender's identity";
    CheckpointTaken "raft.checkpoint_taken" Reachable
        "the state before a segment is encoded, but nothing of it is written yet";
    StartedFromCheckpoint "raft.started_from_checkpoint" Reachable "a replica starts with a checkpoint's state";
    CheckpointPassedOver "raft.checkpoint_passed_over" Sometimes "a damaged checkpoint was skipped";
    IndexAheadOfLog "raft.index_ahead_of_log" Sometimes "the record index was ahead of the log at startup";
    IndexRebuilt "raft.index_rebuilt" Sometimes "the record index was cleared at startup, to be rebuilt";
    SpaceLow "disk.space_low" Reachable "a node has less free space than its reserve, and refuses records";
    ReplicaEnded "raft.replica_ended" Reachable "a replica ended while its node ran, and is opened again";
    ReplicaRefused "raft.replica_refused" Reachable "a replica does not start";
    LogVanished "raft.log_vanished" Reachable "a log lacks entries that this node once had, and is refused";

    // proposing
    Overloaded "propose.overloaded" Reachable "records were refused before they were proposed";
    BatchBeforePropose "propose.before" Reachable "a batch is about to be proposed";
    BatchBeforeAnswer "propose.before_answer" Reachable "a batch's outcome is known, but no caller has it yet";
    BatchOfManyCallers "propose.many_callers" Sometimes "one entry contains records from several callers";
    BatchUnknown "propose.unknown" Sometimes "a batch's outcome is unknown";
    BatchNotLeader "propose.not_leader" Sometimes "a batch was proposed on a node that does not lead";
    ResponderDropped "propose.responder_dropped" Sometimes "openraft discarded a proposal, or its response";

    // apply
    AppliedAppend "apply.append" Reachable "an append is applied";
    AppliedOpenShards "apply.open_shards" Reachable "shards are opened";
    AppliedDropStream "apply.drop_stream" Reachable "a stream's shards are dropped";
    AppliedTrim "apply.trim" Reachable "a trim is applied";
    AppliedOpenProducer "apply.open_producer" Reachable "a new run of a producer begins";
    NumberRepeated "apply.number_repeated" Reachable "records arrive in the log although their numbers are stored";
    MemberFenced "apply.member_fenced" Reachable "a member sends a heartbeat after a newer one has taken its name";
    ProducerFenced "apply.producer_fenced" Reachable "a run of a producer writes after a newer one has begun";
    OnlyProducerKept "apply.only_producer_kept" Reachable "somebody writes to a stream that takes another producer's records";
    SliceMirrored "apply.slice_mirrored" Reachable "a mirror appends a slice of its source";
    MirrorSkipped "apply.mirror_skipped" Reachable "a mirror's shard continues after records that its source has trimmed";
    MirrorResharded "apply.mirror_resharded" Reachable "a mirror follows a split or merge";
    SourceFenced "apply.source_fenced" Reachable "a stream that took writes becomes a mirror";
    PromotionForced "apply.promotion_forced" Reachable "a mirror is promoted without its source";
    MirrorPromoted "apply.mirror_promoted" Reachable "a mirror begins to take writes";
    NumbersMerged "apply.numbers_merged" Sometimes "a shard takes over a producer's numbers for several hash ranges";
    ProducersFull "apply.producers_full" Reachable "a new producer finds its group full";
    ProducersStaged "apply.producers_staged" Reachable "a group keeps a piece of producers for a shard that it is about to open";
    AppliedConsumerGroup "apply.consumer_group" Reachable "a consumer group's leases or places change";
    LateProgress "apply.late_progress" Reachable "a consumer group's member reports for a shard that it no longer has";
    AppliedTables "apply.tables" Reachable "a change of the tables is applied";
    AppliedMembership "apply.membership" Reachable "a membership change is applied";
    BatchOfManyShards "apply.many_shards" Sometimes "one entry contains records for several shards";
    SliceRefused "apply.slice_refused" Sometimes "a shard refused records";
    ClusterInitialised "apply.cluster_initialised" Reachable "the catalog is initialised";
    NodeRegistered "apply.node_registered" Reachable "a node is registered in the catalog";
    NodeReplaced "apply.node_replaced" Reachable "a node's replicas are assigned to its replacement";
    MoveBegun "apply.move_begun" Reachable "a move of a replica to another node begins";
    LevelSet "apply.level_set" Reachable "a feature level is in force";
    RecordOpened "read.record_opened" Reachable "a record of an encrypted stream is opened";
    ResourceCreated "apply.resource_created" Reachable "a delivery, trigger or channel is created";
    AccessChanged "apply.access_changed" Reachable "a user or an access key has changed";
    GroupLevelSet "apply.group_level_set" Reachable "a data group has learned the feature level in force";
    MoveEnded "apply.move_ended" Reachable "a replica has moved to another node, and the old one may be removed";
    GroupCreated "apply.group_created" Reachable "the catalog has a new group";
    StreamCreating "apply.stream_creating" Reachable "a new stream has a name and a placement";
    StreamActive "apply.stream_active" Reachable "a stream is active";
    StreamUpdating "apply.stream_updating" Reachable "a stream's settings or shards are being changed";
    ReshardCommitted "apply.reshard_committed" Reachable "children have replaced their parents";
    StreamDeleting "apply.stream_deleting" Reachable "a stream is being deleted";
    StreamDropped "apply.stream_dropped" Reachable "a stream is gone";
    StateSound "apply.state_sound" Always "the replicated state satisfies all of its rules";
    AppliedWithinLog "apply.within_log" Always "all applied entries are in this replica's log";
    GroupTimeNeverBack "apply.time_never_back" Always "group time never goes back";

    // control
    BecameMember "control.became_member" Reachable "a node has durably stored the cluster id in its identity";
    IdentityRefused "control.identity_refused" Reachable "a node id came back with another disk";
    OlderCopyNoticed "control.older_copy_noticed" Reachable
        "a node learns that its data directory is an older copy";
    StrangerVouchedFor "control.stranger_vouched_for" Reachable
        "another node confirmed the identity of a node that this one does not know";
    StreamBeforeActive "control.stream_before_active" Sometimes
        "every group has a stream's shards, but the catalog does not know yet";
    SettingsBeforeActive "control.settings_before_active" Reachable
        "every group has a stream's settings, but the catalog does not know yet";
    LeaderLeaves "control.leader_leaves" Reachable "a group's leader hands over because its replica is to be removed";
    GroupRenamed "control.group_renamed" Reachable
        "a group that moved away has its directory renamed, but not removed yet";
    GroupForgotten "control.group_forgotten" Reachable "all data of a group that moved away is removed";
    ParentsSealed "control.parents_sealed" Reachable "a step's parents are sealed, but its children are not open yet";
    SealRepeated "apply.seal_repeated" Sometimes "a closed shard is sealed again";
    ShardMoveBegun "extents.move_begun" Reachable "the catalog has a move of shards, and its source is not asked yet";
    ExtentsSealed "extents.sealed" Reachable "moving shards have left their source, and are not open in their target yet";
    ExtentsSealedAgain "extents.sealed_again" Sometimes "the seal of a move is repeated";
    ExtentsOpen "extents.open" Reachable "moving shards are open in their target, but the catalog does not know yet";
    ShardReturned "extents.shard_returned" Sometimes "a shard moves to a group that has some of its records";
    SealedExtentRead "extents.read" Reachable "a shard's home reads records from a former one";
    SealedExtentTrimmed "extents.trimmed" Reachable "a former home follows a shard's trim horizon";
    SubscriptionFollowed "extents.subscription_followed" Reachable "a subscription continues in its shard's next home";
    GroupAdded "catalog.group_added" Reachable "a running cluster gets another group";
    MigrationBegun "slots.migration_begun" Reachable "the catalog has a migration, and its source is not asked yet";
    SlotsFrozen "slots.frozen" Reachable "migrating slots are frozen, and their target lacks pieces";
    FreezeRepeated "slots.freeze_repeated" Reachable "the freeze of a migration is repeated";
    ImportedInPieces "slots.imported_in_pieces" Sometimes "a migration takes more than one piece";
    SlotsImported "slots.imported" Reachable "the target serves migrating slots, but the catalog does not know yet";
    MigrationCommitted "slots.committed" Reachable "slots have a new home, and the former one still has a copy";
    SlotsReleased "slots.released" Reachable "the source has deleted its copy, and the catalog still has the migration";
    SlotLeftBeforeApply "slots.left_before_apply" Reachable "a command follows the freeze of its slot in the log";
    TablesColocated "slots.colocated" Reachable "a transaction makes its tables migrate to one group";
    StoreConflict "store.conflict" Reachable "a write to the device store is based on an outdated read";
    StoreCompacted "store.compacted" Reachable "a partition of the device store has written all its rows again";
    ObjectPrepared "tier.prepared" Reachable "an upload has its id";
    ObjectUploaded "tier.uploaded" Reachable "an object was read back, and is not committed yet";
    ObjectCommitted "tier.committed" Reachable "an object is committed";
    ObjectVouched "tier.vouched" Reachable "enough replicas have the same records as an object";
    ObjectEvicted "tier.evicted" Reachable "an object's records may leave the log";
    LossSkipped "tier.loss_skipped" Reachable "a read begins after records whose loss is accepted";
    ObjectReverted "tier.reverted" Reachable "an object is lost while its records are still in the log";
    CacheCounted "tier.cache_counted" Always "the cache of objects counts all of its entries, and keeps to its capacity";
    ObjectRead "tier.read" Reachable "a reader gets records from an object";
    ObjectsFolded "tier.folded" Reachable "a manifest replaces rows of the state";
    ManifestSearched "tier.manifest_searched" Reachable "a reader's object is listed in a manifest";
    ManifestUnfolded "tier.unfolded" Reachable "a manifest's rows return to the state";
    ReleasedManifestUnfolded "tier.released_unfolded" Reachable "a manifest's objects become garbage";
    ObjectExpired "tier.expired" Reachable "an object's records are all trimmed";
    ObjectDeleted "tier.deleted" Reachable "garbage was deleted, and is not forgotten yet";
    OrphanDeleted "tier.orphan_deleted" Reachable "an upload has completed after its deletion";
    GroupRetired "catalog.group_retired" Reachable "a group takes no more shards";
    GroupRemoved "catalog.group_removed" Reachable "an empty group is removed";
    NodeEvacuated "catalog.node_evacuated" Reachable "the cluster drains a dead node by itself";
    ReplicaDiscarded "control.replica_discarded" Reachable "a corrupt replica has stored its promises, and its files are still there";
    ChildrenOpen "control.children_open" Reachable "a step's children are open, but the catalog does not know yet";
    StreamBeforeDropped "control.stream_before_dropped" Sometimes
        "no group has a stream's shards any more, but the catalog does not know yet";
    StreamStepAgain "control.stream_step_again" Reachable
        "a step of a stream's creation, change or deletion failed and is repeated";
    TrimProposed "control.trim_proposed" Reachable "records are old enough to be trimmed";
    PurgeAsked "control.purge_asked" Reachable "a log is about to be purged";

    // api and routing
    PutRecordAcknowledged "api.put_record_acknowledged" Reachable
        "PutRecord has succeeded, but its response is not sent yet";
    PutRecordsAnswered "api.put_records_answered" Reachable "PutRecords is done, but its response is not sent yet";
    PutRecordsPartial "api.put_records_partial" Sometimes "some records of a call were refused, others were not";
    PutsCoalesced "api.puts_coalesced" Sometimes "one forwarded call carries the records of several callers";
    PutForwarded "api.put_forwarded" Reachable "records are about to be forwarded to their leader";
    ForwardLost "api.forward_lost" Sometimes "a forwarded call's response was lost";
    LeaderFellSilent "api.leader_fell_silent" Reachable
        "a call is given up because its leader is silent and another node leads";
    CallForwarded "api.call_forwarded" Reachable "a call is about to be forwarded to its leader";
    PutLooksAgain "api.put_looks_again" Reachable "records are routed again";
    CallLooksAgain "api.call_looks_again" Reachable "a call is routed again";
    NotLeaderRefusal "api.not_leader" Reachable "a call is refused because this node does not lead the group";
    DeadlineExceeded "api.deadline_exceeded" Reachable "a call exceeded its deadline, and its outcome is unknown";
    LeaderNotConfirmed "api.leader_not_confirmed" Reachable "a leader could not confirm in time that it still leads";
    PredecessorRefused "api.predecessor_refused" Reachable "a record is refused because the one before it was refused";
    IteratorExpired "api.iterator_expired" Reachable "an iterator has expired";
    ElectionAwaited "route.election_awaited" Reachable "a call waits for an election";
    CatalogBehind "route.catalog_behind" Reachable
        "a node reports that its catalog is behind, instead of that something does not exist";
    CatalogAwaited "route.catalog_awaited" Sometimes "a call waits for the catalog to learn of a stream";
    LeaderGuessed "route.leader_guessed" Reachable "the leader is unknown, so a call tries the replicas in turn";
    RepetitionFound "api.repetition_found" Reachable "a producer repeats a call, and its records are stored already";
    NumberedAgain "api.numbered_again" Reachable "an earlier attempt of the same call was faster";
    ProducerOpenedAgain "api.producer_opened_again" Reachable
        "a producer is opened while a shard is split or merged, or twice at once";
    ProducerRepeats "client.producer_repeats" Reachable "a producer repeats a batch whose outcome is unknown";
    ShardsLeased "api.shards_leased" Reachable "members of a consumer group get shards";
    LostShardsBatch "client.lost_shards_batch" Reachable
        "a consumer group's member has records of a shard that it has lost, and drops them";
    SessionLost "client.session_lost" Reachable "a consumer group's member was silent for a whole session";
    ShardsPacked "catalog.shards_packed" Always "new shards use no more groups than their stream's limits need";
    SliceAppendedWhole "api.slice_appended_whole" Reachable "a client's slice enters the log as it is";
    SlicePutSingly "api.slice_put_singly" Reachable "a client's slice is put record by record";
    PutHeld "api.put_held" Reachable "records that a closed shard refused wait for its children";
    SilentChannelDropped "route.silent_channel_dropped" Reachable
        "another node did not answer calls, so a new connection to it is opened";

    // rates
    ThrottledRecords "throttle.records" Reachable "a shard's limit for records per second is used up";
    ThrottledBytes "throttle.bytes" Reachable "a shard's limit for bytes written per second is used up";
    ThrottledReads "throttle.reads" Reachable "a shard's read limit is used up";
    ThrottleNewTerm "throttle.new_term" Reachable "a new term starts with new buckets for a group";

    // reading
    ReadFromTrimmed "read.from_trimmed" Sometimes "a read began below the trim horizon";
    ReadOvertakenByTrim "read.overtaken_by_trim" Sometimes "a trim removed records while they were being read";
    ReadFromOwnReplica "read.from_own_replica" Reachable "a follower reads the records that its leader has omitted";
    ReadFromNeighbor "read.from_neighbor" Reachable "a node without a replica gets omitted records from one in its zone";
    ReplicaAwaited "read.replica_awaited" Reachable "a read waits until a follower has applied the omitted records";
    ReplicaBehind "read.replica_behind" Reachable "a follower has not applied the omitted records in time";
    OmittedFromLeader "read.omitted_from_leader" Reachable "the leader returns omitted records, because the zone's replica can't";
    OmittedUnavailable "read.omitted_unavailable" Reachable "no replica returns omitted records, so the read begins again";
    OmittedEventsMerged "read.omitted_events_merged" Reachable "a node reads the omitted records of several events together";
    SubscriptionWindowFull "read.subscription_window_full" Sometimes "a leader waits until omitted records have reached their subscriber";
    ClientReadsInZone "read.client_in_zone" Reachable "a client that has named its zone sends a read to a node there";
    ReadAgain "read.again" Reachable "damaged data is read a second time";
    PageFull "read.page_full" Reachable "a response has no room for more records";
    PageLate "read.page_late" Sometimes "a response has fewer records than fit, because looking for them takes too long";
    SubscriptionInterrupted "read.subscription_interrupted" Reachable
        "a subscription ends because its node no longer leads";
    SubscriptionOver "read.subscription_over" Reachable "a subscription's five minutes are over";
    SubscriptionPaced "read.subscription_paced" Sometimes "a subscription waited because of its rate limit";
    SignOfLife "read.sign_of_life" Reachable "an idle subscription sends an empty event";
    NothingSleptThrough "read.nothing_slept_through" Always
        "a subscription that was not woken has missed neither a record nor its shard's end";

    // client
    CallRetried "client.call_retried" Reachable "an admin call is tried at another node";
    ProducerRetries "client.producer_retries" Reachable "a refused record is put back into the queue";
    ProducerSplitsRun "client.producer_splits_run" Reachable "a run of records is split into single ones";
    ProducerUnknown "client.producer_unknown" Reachable "a record's outcome is unknown";
    ProducerOvertaken "client.producer_overtaken" Sometimes
        "a record is given up because a later record with its key was appended";
    ProducerTimedOut "client.producer_timed_out" Sometimes "a record was refused until its time was up";
    RoutesChangedInFlight "client.routes_changed_in_flight" Sometimes "routes changed with batches in progress";
    ConsumerRenews "client.consumer_renews" Reachable "a subscription is renewed";
    ConsumerInterrupted "client.consumer_interrupted" Reachable
        "a consumer starts to read a shard again after a failure";
    ConsumerIteratorStale "client.consumer_iterator_stale" Reachable "a consumer's iterator is no longer valid";
    ConsumerDropsRepeat "client.consumer_drops_repeat" Reachable "a consumer received a record twice, and dropped it";
    ConsumerShardForgotten "client.consumer_shard_forgotten" Reachable
        "a shard was forgotten before the consumer reached its end";
    ConsumerMissed "client.consumer_missed" Sometimes "records were trimmed before the consumer read them";
    LeaderRelocated "raft.leader_relocated" Sometimes "a leadership moved to a better-connected node";
    TransferWithoutEntries "raft.transfer_without_entries" Reachable
        "a successor stands for election without entries that its link to the leader does not carry";
    ElectionDeferred "raft.election_deferred" Reachable "a replica lets a better-connected one go first in an election";
    RefusedWithoutQuorum "routing.refused_without_quorum" Reachable "a node that is cut off refuses a call at once";
    SubscriptionLinkLost "routing.subscription_link_lost" Reachable "a forwarded subscription ends with its link";
    CutRepeated "backup.cut_repeated" Reachable "the catalog changed while a backup looked for the ends of the logs";
}
