//! Planted bugs, which a test switches on to show that it finds them, and the events that a
//! simulated run observes.
//!
//! Each bug is one line of production code, at the protection that it disables: a condition with
//! `planted!(AckBeforeFsync)`. Invariants: without the feature `planted` that macro is the constant
//! `false`, and neither a bug nor an event is compiled. Only `cluster-tests` enables the feature. A
//! bug is on for everything that runs on one thread. Must not know how tests find the bugs, or what
//! an event means.

/// Shows the parts of an event to the observer of this thread. They are evaluated only if there is
/// one.
#[macro_export]
macro_rules! observe {
    ($($part:expr),+) => {
        if let Some(observer) = $crate::planted::observer() {
            observer(&[$(&$part),+]);
        }
    };
}

/// Receives the events of `observe!`.
pub type Observer = fn(&[&dyn std::any::Any]);

/// The product has no observer.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub fn observer() -> Option<Observer> {
    None
}

/// Whether this bug is switched on here. Without the feature: `false`.
#[cfg(feature = "planted")]
#[macro_export]
macro_rules! planted {
    ($plant:ident) => {
        $crate::planted::is_on($crate::planted::Plant::$plant)
    };
}

/// Whether this bug is switched on here. Without the feature: `false`.
#[cfg(not(feature = "planted"))]
#[macro_export]
macro_rules! planted {
    ($plant:ident) => {
        false
    };
}

#[cfg(feature = "planted")]
pub use table::{Plant, is_on, observer, reached, set_observer, switch_on, switch_on_all};

#[cfg(feature = "planted")]
mod table {
    use std::cell::Cell;

    use super::Observer;

    macro_rules! plants {
        ($($plant:ident $name:literal $about:literal,)*) => {
            /// A bug that can be switched on.
            #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
            pub enum Plant {
                $(#[doc = $about] $plant,)*
            }

            impl Plant {
                /// All of them.
                pub const ALL: &[Plant] = &[$(Plant::$plant,)*];

                /// Its name on the command line.
                pub fn name(self) -> &'static str {
                    match self {
                        $(Plant::$plant => $name,)*
                    }
                }

                /// What the bug does, in one line.
                pub fn about(self) -> &'static str {
                    match self {
                        $(Plant::$plant => $about,)*
                    }
                }
            }
        };
    }

    plants! {
        AckBeforeQuorum "ack-before-quorum"
            "A leader acknowledges a put as soon as it is in the leader's own log.",
        AckBeforeFsync "ack-before-fsync"
            "A replica reports entries as durable before it has synced them.",
        IgnoredFsyncError "ignored-fsync-error"
            "The log ignores a failed fsync.",
        VoteNotFsynced "vote-not-fsynced"
            "A replica sends its vote before it has synced it.",
        ResumedLeadership "resumed-leadership"
            "A restarted leader leads on in its old term.",
        StaleLeaderRead "stale-leader-read"
            "A leader confirms the tip of a shard without asking a quorum.",
        SkippedApply "skipped-apply"
            "A follower skips one command in sixteen.",
        NoCrc "no-crc"
            "The log does not check the checksums of entries.",
        TruncationAtRot "truncation-at-bit-rot"
            "A replica takes a damaged entry for a torn tail, and cuts it and all later entries.",
        FailedReadIsDamage "failed-read-is-damage"
            "The log takes a failed read for damage, and forgets the checkpoints that it cannot read.",
        SnapshotPastTrim "snapshot-past-the-trim-point"
            "A replica that lags starts from the newest checkpoint, and lacks retained records before it.",
        PurgeTooFar "purge-too-far"
            "When records expire, replicas purge all applied entries, also retained ones.",
        UnprovenTailDurable "unproven-tail-reported-as-durable"
            "After a restart, a replica reports entries as durable that are only in the page cache.",
        VoteLostWithSegment "newest-vote-lost-with-its-segment"
            "Compaction drops a segment without writing the newest votes in it again.",
        LostAtBorder "one-record-lost-at-a-segments-border"
            "A read from disk that begins at the last entry of a group in a sealed segment skips it.",
        IteratorOffByOne "iterator-off-by-one"
            "An iterator after a sequence number skips the first record of the next entry.",
        EmptyFolderVotes "empty-folder-that-votes"
            "A node with an empty data folder takes the place of the lost one.",
        NoDedupe "no-dedupe"
            "A shard does not remember the calls whose records it has stored.",
        WindowNotHanded "window-not-handed-to-children"
            "The children of a split or merge do not get the calls that their parents remember.",
        SplitWithoutSeal "split-without-seal"
            "A split or merge opens the children and never seals the parents.",
        VersionRaisedEarly "version-raised-early"
            "The cluster version rises although other nodes speak only an older one.",
        OldFolderVotes "stale-directory-that-votes"
            "A node runs on an older copy of its data directory although its peers remember more.",
        ShortenedLogVotes "shortened-log-that-votes"
            "A node takes a log that has lost its end for one with a torn tail.",
        SegmentUnmarked "lost-segment-that-votes"
            "A segment's first blocks are acknowledged before the watermark on disk names one of them.",
        RefusedClaimRepeated "refused-claim-repeated"
            "A leader proposes a claim again at once, although Raft has just refused it.",
        AddresseeUnchecked "addressee-unchecked"
            "A successor responds to the Raft messages that are meant for the node it replaced.",
        PromotedEarly "learner-promoted-early"
            "A learner becomes a voter, and its move ends, before it has caught up.",
        LearnerCounts "learner-counts-in-a-quorum"
            "The acknowledgements of a learner count as those of the voter that it is to replace.",
        JoinerFounds "joiner-founds-a-group"
            "A node that has joined writes a first entry of its own in the groups that it receives.",
        ReturnsEmpty "returned-replica-votes-empty"
            "A node that rejoins sets its data aside and keeps its id.",
        TableReadWithoutBarrier "table-read-without-barrier"
            "A replica of the tables serves a read without a read barrier.",
        EarlyUnlock "early-unlock"
            "The leader of the tables evaluates writes before the earlier ones are applied.",
        RepeatedIdIsRetry "repeated-id-is-retry"
            "A shard takes a second first attempt with the same call ID for a retry.",
        ResendIsNewCall "resend-is-new-call"
            "A request that a client's transport has sent again counts as another first attempt.",
        LateChangeRuns "late-change-runs"
            "An attempt changes a stream although a later attempt of its call has been answered.",
        ForgottenCall "forgotten-call"
            "The tables run a repeated write again.",
        OldEpochAccepted "old-epoch-accepted"
            "A member of a consumer group moves a shard's position after another one has taken the shard.",
        EffectBeforeBounds "effect-before-bounds"
            "A member of a consumer group works on a batch whose bounds are not stored.",
        ArchivedBeforePut "archived-before-put"
            "A shard lists an object before the archive has it.",
        AdoptOwnEnd "adopt-own-end"
            "A leader that finds its next object in the archive assumes that it has the same records as its own.",
        PurgePastArchive "purge-past-archive"
            "Replicas purge old records that are not archived.",
        SkipMissingObject "skip-missing-object"
            "A reader skips an object that the archive lacks.",
        DeleteByNewestManifest "delete-by-newest-manifest"
            "Objects are deleted although an older restore point needs them.",
        ForkUnchecked "fork-unchecked"
            "A cluster goes on writing and deleting although a copy of it writes to the same prefix.",
        DeliverBeforeCommit "deliver-before-commit"
            "A queue returns records before their delivery is committed.",
        CursorWithoutRow "cursor-without-row"
            "A queue moves past a record without noting that it awaits an acknowledgment.",
        StaleHandleExtends "stale-handle-extends"
            "The handle of an earlier receive changes the visibility timeout of a record.",
        ChildStartsAtLatest "child-starts-at-latest"
            "A queue skips the records that a new shard has before the queue first reads it.",
        NoRelay "no-relay"
            "Two nodes whose link is cut do not use a third node that reaches both.",
        PublishBeforeOpen "publish-before-open"
            "The controller publishes the new shard map before it has opened the children.",
        ChildOpensEarly "child-opens-early"
            "A child opens although it lacks a part of a parent's deduplication window.",
        AnyPartTaken "any-part-taken"
            "A child takes a part of a parent's window although an earlier part is missing.",
        WindowDroppedAtSeal "window-dropped-at-seal"
            "A parent drops its deduplication window as soon as it is sealed.",
        ArrivalNotInherited "arrival-not-inherited"
            "The timestamps of a child may begin below those of its parents.",
        SameCreationSecond "same-creation-second"
            "Children are created in the second in which their parents were closed.",
        AppendAfterSeal "append-after-seal"
            "The state machine of a shard stores records that follow its seal.",
        ProposesAfterSeal "proposes-after-seal"
            "A leader keeps proposing puts while its seal is in flight.",
        InFlightUnchecked "in-flight-unchecked"
            "A leader proposes a retried put although the first attempt is in flight.",
        LeaderNotReady "leader-not-ready"
            "A new leader proposes puts before it has applied the entries of earlier terms.",
        ParentInTwoReshards "parent-in-two-reshards"
            "A shard may take part in two reshards at once.",
        MergeNotAdjacent "merge-not-adjacent"
            "Two shards may be merged although a third lies between them.",
        TilingUnchecked "tiling-unchecked"
            "A shard map may have a gap or an overlap.",
        ReaderDoesNotWait "reader-does-not-wait"
            "A consumer reads a child before it has finished the parents.",
        EndBeforePublish "end-before-publish"
            "A reader is told that a sealed shard has ended before its children are published.",
        StaleLagIsZero "stale-lag-is-zero"
            "The Kinesis API reports a lag of 0 at a tip that no quorum has confirmed.",
        RefusalBeforeDeduplication "refusal-before-deduplication"
            "A retry is told that nothing was stored, although nobody has looked for its earlier attempts.",
        ProgressUnchecked "progress-unchecked"
            "A link counts as working as long as pulses pass.",
        OutOfServiceLeads "out-of-service-leads"
            "A node that is isolated or behind keeps its leaderships.",
        BacklogBlocks "backlog-blocks"
            "Metadata and live entries wait behind a backlog, at a node that counts as healthy.",
        BarrierIgnoresVote "barrier-ignores-vote"
            "A leader and one follower confirm a read, although the follower has voted for another leader.",
    }

    thread_local! {
        /// One bit for each bug.
        static ON: Cell<u128> = const { Cell::new(0) };
        static OBSERVER: Cell<Option<Observer>> = const { Cell::new(None) };
        static REACHED: Cell<u64> = const { Cell::new(0) };
    }

    /// Switches on `plant`, and no other bug, for everything that runs on this thread.
    pub fn switch_on(plant: Option<Plant>) {
        switch_on_all(plant.as_slice());
    }

    /// Like [`switch_on`], for several bugs at once.
    pub fn switch_on_all(plants: &[Plant]) {
        ON.set(plants.iter().fold(0, |on, plant| on | 1 << *plant as u32));
        REACHED.set(0);
    }

    /// Sets the observer of this thread.
    pub fn set_observer(observer: Option<Observer>) {
        OBSERVER.set(observer);
    }

    /// The observer of this thread.
    pub fn observer() -> Option<Observer> {
        OBSERVER.get()
    }

    /// Whether the bug is on. Counts how often the program reached it.
    pub fn is_on(plant: Plant) -> bool {
        let on = ON.get() >> plant as u32 & 1 == 1;
        if on {
            REACHED.set(REACHED.get() + 1);
        }
        on
    }

    /// How often the program reached the active bug, on this thread.
    pub fn reached() -> u64 {
        REACHED.get()
    }
}
