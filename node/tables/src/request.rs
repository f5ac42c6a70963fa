//! A call as it arrives, and its parsed form.

use std::{fmt, io};

use bytes::Bytes;
use md5::{Digest, Md5};
use tristream_aws::Exception;
use tristream_proto::domain::Timestamp;

use crate::error::{Error, Result, unsupported};
use crate::operations::{get, page, settings, tables, write};
use crate::response::Json;
use crate::{Draft, Response, constraints};

/// The JSON of an item can be nine times its size, so only the items of a transaction can exceed
/// this.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Declares each operation once, for both [`OPERATIONS`] and the dispatch.
macro_rules! operations {
    (served { $($name:ident => $parse:path,)* } refused { $($feature:literal: $($other:ident)*,)* }) => {
        /// The names of the operations that clients may call: those that are served, and those that
        /// are refused by name.
        pub const OPERATIONS: &[&str] = &[$(stringify!($name),)* $($(stringify!($other),)*)*];

        pub(crate) fn is_served(operation: &str) -> bool {
            matches!(operation, $(stringify!($name))|*)
        }

        fn dispatch(call: &Call) -> Result<Request> {
            let feature = match call.operation.as_str() {
                $(stringify!($name) => return $parse(call),)*
                "ListAllTables" if call.is_internal => return tables::list_all(call),
                $($(stringify!($other))|* => $feature,)*
                _ => return Err(Exception::unknown_operation().into()),
            };
            let message = unsupported(&format!("{feature} ({})", call.operation));
            Err(Exception::unknown_operation().with_message(message).into())
        }
    };
}

operations! {
    served {
        BatchGetItem => get::batch,
        BatchWriteItem => write::batch,
        CreateTable => tables::create,
        DeleteItem => write::delete,
        DeleteTable => tables::delete,
        DescribeContinuousBackups => settings::describe_backups,
        DescribeLimits => settings::describe_limits,
        DescribeTable => tables::describe,
        DescribeTimeToLive => settings::describe_time_to_live,
        GetItem => get::item,
        ListTables => tables::list,
        ListTagsOfResource => settings::list_tags,
        PutItem => write::put,
        Query => page::query,
        Scan => page::scan,
        TagResource => settings::tag,
        TransactGetItems => get::transaction,
        TransactWriteItems => write::transaction,
        UntagResource => settings::untag,
        UpdateContinuousBackups => settings::update_backups,
        UpdateItem => write::update,
        UpdateTable => tables::update,
        UpdateTimeToLive => settings::update_time_to_live,
    }
    refused {
        "PartiQL": BatchExecuteStatement ExecuteStatement ExecuteTransaction,
        "backups of single tables": CreateBackup DeleteBackup DescribeBackup ListBackups
            RestoreTableFromBackup RestoreTableToPointInTime,
        "bulk operations": CancelBulkOperation DescribeBulkOperation ListBulkOperations
            StartBulkPutItems,
        "Contributor Insights": DescribeContributorInsights ListContributorInsights
            UpdateContributorInsights,
        "endpoint discovery": DescribeEndpoints,
        "global tables": CreateGlobalTable DescribeGlobalTable DescribeGlobalTableSettings
            DescribeTableReplicaAutoScaling ListGlobalTables UpdateGlobalTable
            UpdateGlobalTableSettings UpdateTableReplicaAutoScaling,
        "imports and exports": DescribeExport DescribeImport ExportTableToPointInTime ImportTable
            ListExports ListImports,
        "resource policies": DeleteResourcePolicy GetResourcePolicy PutResourcePolicy,
        "table streams": DescribeKinesisStreamingDestination DisableKinesisStreamingDestination
            EnableKinesisStreamingDestination UpdateKinesisStreamingDestination DescribeStream
            GetRecords GetShardIterator ListStreams,
        "vector indexes": SearchVectors,
    }
}

/// A call of DynamoDB's API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Call {
    /// The caller's account.
    pub account: String,
    /// The caller's region.
    pub region: String,
    /// The operation, such as `PutItem`.
    pub operation: String,
    /// Its input in JSON.
    pub body: Bytes,
    /// Whether the cluster itself calls. Only it may change the tables whose names begin with
    /// `tristream.`, and call `ListAllTables`.
    pub is_internal: bool,
}

type Run = dyn Fn(&mut Draft<'_>, Timestamp) -> Result<Json> + Send + Sync;

/// A call that has passed every check that needs no rows.
pub struct Request {
    run: Box<Run>,
    is_write: bool,
    token: Option<(String, Token)>,
}

/// What identifies a transaction that has a `ClientRequestToken`.
#[derive(Clone, Copy, Debug)]
pub struct Token {
    /// A hash of the token, the account and the region.
    pub id: [u8; 16],
    /// A hash of the input, which does not depend on the order of its members.
    pub digest: [u8; 16],
}

impl Request {
    /// Parses and validates a call.
    pub fn parse(call: &Call) -> Result<Request, Response> {
        // Parsing reads no rows, so it has no I/O errors.
        let internal = |_| Exception::internal().into();
        dispatch(call).map_err(|error| {
            constraints::complete(call, error).into_response().unwrap_or_else(internal)
        })
    }

    /// Whether it may change rows.
    pub fn is_write(&self) -> bool {
        self.is_write
    }

    /// The `ClientRequestToken` of a transaction.
    pub fn token(&self) -> Option<&str> {
        self.token.as_ref().map(|it| it.0.as_str())
    }

    /// The hashes by which a second use of that token is recognized.
    pub fn idempotency(&self) -> Option<Token> {
        self.token.as_ref().map(|it| it.1)
    }

    /// Evaluates the request. If the response is an error, `rows` is unchanged.
    ///
    /// # Errors
    /// The rows cannot be read.
    pub fn run(&self, rows: &mut Draft<'_>, now: Timestamp) -> io::Result<Response> {
        let mut draft = Draft::new(rows);
        match (self.run)(&mut draft, now) {
            Ok(output) => {
                let response = output.into_response(200);
                if response.body.len() > RESPONSE_BYTES_MAX {
                    let message = "The response would exceed 16 MiB. Request fewer items.";
                    return Error::invalid(message).into_response();
                }
                let changes = draft.into_changes();
                rows.extend(changes);
                Ok(response)
            }
            Err(error) => error.into_response(),
        }
    }

    pub(crate) fn reading(
        run: impl Fn(&Draft<'_>) -> Result<Json> + Send + Sync + 'static,
    ) -> Request {
        Request { is_write: false, ..Request::writing(move |rows, _| run(rows)) }
    }

    /// A request that may fail after it has changed the draft: the changes are then dropped.
    pub(crate) fn writing(
        run: impl Fn(&mut Draft<'_>, Timestamp) -> Result<Json> + Send + Sync + 'static,
    ) -> Request {
        Request { run: Box::new(run), is_write: true, token: None }
    }

    pub(crate) fn with_token(self, call: &Call, token: Option<String>) -> Request {
        let token = token.map(|text| {
            let id = Md5::digest(format!("{} {} {text}", call.account, call.region)).into();
            let digest = match serde_json::from_slice::<serde_json::Value>(&call.body) {
                Ok(mut input) => {
                    input.sort_all_objects();
                    Md5::digest(input.to_string())
                }
                Err(_) => Md5::digest(&call.body),
            };
            (text, Token { id, digest: digest.into() })
        });
        Request { token, ..self }
    }
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").field("is_write", &self.is_write).finish_non_exhaustive()
    }
}
