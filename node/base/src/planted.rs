//! Planted bugs, which a test switches on to show that a simulated run finds them.
//!
//! Each bug is one line of production code, at the protection that it disables: a condition with
//! `planted!(AckBeforeFsync)`. Invariants: without the feature `planted` the macro is the constant
//! `false`, and no bug is compiled. Only `cluster-tests` enables the feature, and only its simulation
//! switches a bug on. At most one is on, for everything that runs on one thread. Must not know how
//! tests find them.

/// Whether this build contains the bugs. With `--workspace`, Cargo enables them for `tristream` too.
pub const COMPILED: bool = cfg!(feature = "planted");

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
pub use table::{Plant, is_on, reached, switch_on};

#[cfg(feature = "planted")]
mod table {
    use std::cell::Cell;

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
    }

    thread_local! {
        static ON: Cell<Option<Plant>> = const { Cell::new(None) };
        static REACHED: Cell<u64> = const { Cell::new(0) };
    }

    /// Switches on `plant`, and no other bug, for everything that runs on this thread.
    pub fn switch_on(plant: Option<Plant>) {
        ON.set(plant);
        REACHED.set(0);
    }

    /// Whether the bug is on. Counts how often the program reached it.
    pub fn is_on(plant: Plant) -> bool {
        let on = ON.get() == Some(plant);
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
