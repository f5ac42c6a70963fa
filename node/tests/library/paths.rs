//! Every public path of release 0.7.0 (commit 84a29e9). A module is covered by the imports of its
//! items.

#![allow(unused_imports)]

use tristream_node::Config as _;
use tristream_node::Node as _;
use tristream_node::World as _;
use tristream_node::access::{
    ADMIN as _, Attempt as _, Call as _, Class as _, FAULTS as _, Guard as _, Metadata as _,
    Need as _, OBSERVE as _, Part as _, Parts as _, Principal as _, Proof as _, Remote as _,
    Resource as _, WORK as _, parse_networks as _,
};
use tristream_node::ages::{Aged as _, Ages as _};
use tristream_node::audit::{
    Audit as _, Class as _, Event as _, Identity as _, Line as _, Refusal as _, SUM_EVERY as _,
    file::Writer as _,
};
use tristream_node::cli::{command as _, main as _, seconds as _};
use tristream_node::clock::{Clock as _, SystemClock as _, steps::watch as _};
use tristream_node::config::{Config as _, Log as _, NodeAddress as _, Placement as _, Raft as _};
use tristream_node::console::{
    Change as _, Console as _, Error as _, FaultOrder as _, FaultRight as _, Parts as _,
    Search as _,
};
use tristream_node::consumer_groups::{
    Assignment as _, Bounds as _, ConsumerGroups as _, Held as _, Member as _, Refusal as _,
    SILENCE_MAX as _, Session as _, Step as _,
    cursor::Store as _,
    items::{
        Cursor as _, Group as _, Key as _, Lease as _, TABLE as _, Target as _, check_name as _,
    },
    jobs::Jobs as _,
    lag::{Destination as _, Lag as _, Parts as _},
    store::{list as _, load as _, write as _},
};
use tristream_node::disk::{
    Call as _, Damage as _, Disk as _, File as _, FileLock as _, Flip as _, FreeSpace as _,
    Lasting as _, Open as _, RealDisk as _, Reserve as _, RowStore as _, SimulatedDisk as _,
    Space as _, Storage as _,
};
use tristream_node::durability::start as _;
use tristream_node::entropy::{Entropy as _, OsEntropy as _};
use tristream_node::failpoint::{Failpoints as _, NoFailpoints as _};
use tristream_node::faults::{
    DELAY_MAX as _, Direction as _, FAULTS_MAX as _, Fault as _, Faults as _, FaultyNet as _,
    Flow as _, Halt as _, Kind as _, LAST_DEFAULT as _, LAST_MAX as _, Order as _, Processes as _,
    Refused as _, Status as _,
};
use tristream_node::founding::{
    Arrival as _, Others as _, SelfPortrait as _, join_or_found as _,
    standing::{ask_peers as _, check_log as _, check_not_stale as _, keep as _},
};
use tristream_node::http::{Limits as _, Origins as _, Server as _};
use tristream_node::identity::{
    FILE as _, FORMAT_JOINED as _, Folder as _, Founder as _, Founding as _, Identity as _,
    parse as _,
};
use tristream_node::kms::{KeyError as _, Kms as _, client as _, parse_endpoint as _};
use tristream_node::log::{
    Config as _, Entry as _, EntryId as _, EntryKind as _, Faulty as _, Flushed as _,
    GroupLog as _, GroupState as _, Log as _, PAYLOAD_BYTES_MAX as _,
};
use tristream_node::members::{
    Address as _, Member as _, Members as _, NODE_IDS_MAX as _, NODES_MAX as _, PerPeer as _,
    Roster as _, Successor as _, check_name as _, succession as _,
};
use tristream_node::memory::{
    Budgets as _, LIMIT_BYTES_MIN as _, Outlet as _, Responses as _, Share as _,
    cgroup::limit_bytes as _,
};
use tristream_node::metadata::{
    Change as _, Command as _, Commitment as _, Consumer as _, DataKeys as _, Distribution as _,
    Goal as _, Handle as _, Health as _, Layout as _, Move as _, Node as _, Order as _,
    Outcome as _, Period as _, Reason as _, Reshard as _, Security as _, Settings as _,
    ShardMetric as _, StoredKey as _, Stream as _, StreamMode as _, StreamStatus as _, Tables as _,
    View as _,
    cluster_version::{
        FIRST as _, GROWTH as _, JOINS as _, NEWEST as _, PULSES as _, SECURITY as _,
        SETTINGS as _, TABLES as _, next as _,
    },
    is_full as _,
    offline::{decode as _, encode as _, replay as _, write as _},
    plan::{Step as _, goal as _, next as _},
};
use tristream_node::metrics::{Metrics as _, Refusal as _, Sample as _, Totals as _};
use tristream_node::moves::{Parts as _, start as _};
use tristream_node::net::{
    Admission as _, BULK_WINDOW_BYTES as _, CONNECTION_WINDOW_BYTES as _, Caller as _, Door as _,
    Duplex as _, Greeter as _, KnownNames as _, Listener as _, Net as _, PeerChannel as _,
    Peers as _, Port as _, Ports as _, Protocol as _, Repeated as _, SecuredNet as _,
    Signpost as _, Stream as _, TcpNet as _, Tls as _, Transport as _, WriteTimeout as _,
    channel as _, is_grpc as _, peer_channel as _, wrong_port_body as _, zone_of_agent as _,
};
use tristream_node::node::{Node as _, Window as _};
use tristream_node::placement::{
    Confirm as _, Handle as _, Parts as _, Retries as _, Tables as _, closed_shards as _,
    new_shards as _, start as _, takes_entries as _,
};
use tristream_node::planted as _;
use tristream_node::quotas::{
    AWS as _, Calls as _, Figures as _, Per as _, Quotas as _, Reads as _, Writes as _,
};
use tristream_node::raft::{
    Config as _, Copies as _, Group as _, Groups as _, Inbound as _, LOG_TARGET as _,
    Leadership as _, Levels as _, Machine as _, MachineError as _, MoveStep as _, Neighbours as _,
    Piece as _, Pieces as _, Proposal as _, ProposeError as _, RECEIPTS_MAX as _, Reader as _,
    Rebuild as _, Renewal as _, Seed as _, Stage as _, Status as _, Voters as _,
};
use tristream_node::reshard::{
    Parts as _,
    autoscale::{Parts as _, start as _},
    autoscale_rule::{Decision as _, HotKey as _, SHARDS_MIN as _, decide as _},
    start as _,
};
use tristream_node::restore::{Report as _, RestoredShard as _, check_unused as _, run as _};
use tristream_node::retention::{Parts as _, start as _};
use tristream_node::router::{
    AWAITS_VERSION as _, Absent as _, Claim as _, ClockSample as _, Error as _, Feed as _,
    Fresh as _, Held as _, Holds as _, Keys as _, Lost as _, MoveMetrics as _, NewStream as _,
    Portion as _, Portions as _, Replica as _, Router as _, SILENT_LEASES as _, ShardMetrics as _,
};
use tristream_node::rpc::{
    CLIENTS_MAX as _, ClientService as _, PeerService as _, RaftService as _, Services as _,
    Slots as _,
    client_service::ClientService as _,
    peer_service::PeerService as _,
    raft_service::RaftService as _,
    serve as _, services as _,
    status::{
        not_leader as _, of_append as _, of_propose as _, of_read as _, of_router as _,
        refusal as _, stale_map as _, stream_not_found as _,
    },
};
use tristream_node::securing::{FILE as _, Keeper as _, Saved as _, Securing as _, Settings as _};
use tristream_node::services::{
    Caller as _, Context as _, Destination as _, Done as _, Handler as _, NO_OPERATION as _,
    Operation as _, Outcome as _, Permission as _, Request as _, SERVICES as _, Service as _,
    cloudwatch::SERVICE as _,
    dynamodb::SERVICE as _,
    firehose::SERVICE as _,
    kinesis::{
        Api as _, Call as _, Error as _, Event as _, Events as _, Name as _, Operation as _,
        Put as _, Records as _, Reply as _, SERVICE as _, Streams as _, denied as _, read_put as _,
        refused as _, serve as _,
    },
    lambda::SERVICE as _,
    sts::SERVICE as _,
};
use tristream_node::shard::{
    AppendError as _, Coalesce as _, Handle as _, Inheritance as _, Inherited as _, Keys as _,
    Load as _, Observed as _, Opening as _, Page as _, PageSize as _, ReadError as _,
    Retained as _, Sealed as _, Shards as _, Summary as _, Told as _, WindowPart as _,
    rebuild::{Copied as _, begin as _, copy as _, creation_second as _},
};
use tristream_node::tables::{
    CallId as _, Handle as _, OpenStore as _, REMEMBERED_MIN as _,
    offline::{from_backup as _, replay as _},
};
use tristream_node::tasks::{Fate as _, Kind as _, Tasks as _, pause_between_passes as _};
use tristream_node::telemetry::{FILTER_VARIABLE as _, init as _};
use tristream_node::trust::{Held as _, Posture as _, Stage as _, Trust as _};
use tristream_node::upgrade::start as _;
use tristream_node::warnings::Warnings as _;
use tristream_node::witness::{FILE as _, Verdict as _, Witness as _};
use tristream_node::world::World as _;

/// Release 0.8.0 defines this enum with a macro, which `xtask/tests/released` does not expand.
mod metric {
    use tristream_node::metrics::traffic::Metric::{
        self, BatchBytes, BatchFailedRecords, BatchLatency, BatchRecords, BatchSuccess,
        BatchSuccessfulRecords, BatchThrottledRecords, BatchTotalRecords, EventBytes, EventLag,
        EventRecords, EventSuccess, GetBytes, GetLatency, GetRecords, GetSuccess, IncomingBytes,
        IncomingRecords, IteratorAge, PutBytes, PutLatency, PutSuccess, ReadThrottled,
        SubscribeRateExceeded, SubscribeSuccess, WriteThrottled,
    };

    const _: &[Metric] = Metric::ALL;
    const _: fn(Metric) -> &'static str = Metric::name;
}
