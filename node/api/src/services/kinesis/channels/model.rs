//! The members and constraints of the operations on channels, apart from tags.

use tristream_aws::shape::Member;
use tristream_aws::shape::Shape::{self, Boolean, Enum, Integer, List, Structure, Time};
use tristream_aws::validate::{Pattern, Text};

use crate::services::kinesis::validate::{NAME, NEXT_TOKEN, RESOURCE_ARN, STREAM_ARN};

/// The members that the audit log shows.
#[rustfmt::skip]
pub(super) const AUDITED: [&str; 8] = [
    "/ChannelName", "/ChannelARN", "/ResourceARN", "/ServiceExecutionRoleARN", "/StreamConfigurationList/0/StreamARN",
    "/S3DestinationConfiguration/StorageConfiguration/BucketARN", "/S3DestinationConfiguration/DataFreshnessInSeconds",
    "/EncryptionConfiguration/KeyId",
];

macro_rules! text {
    ($max:literal, $pattern:literal) => {{
        static PATTERN: Pattern = Pattern::new($pattern);
        Shape::Text(Text::new(1, $max).matching(&PATTERN))
    }};
}

const CHANNEL: Member =
    ("ChannelARN", true, text!(2048, r"arn:aws.*:kinesis:.*:\d{12}:channel/\S+"));
const STREAM: Member = ("StreamARN", true, Shape::Text(STREAM_ARN));
const BUCKET: Member = ("BucketARN", true, text!(2048, "arn:aws[-a-z0-9]*:s3:::[a-z0-9._-]{3,63}"));
const OWNER: Member = ("ExpectedBucketOwner", true, text!(12, r"\d{12}"));
const SECONDS: Shape = Integer(i64::MIN, i64::MAX);
/// It is refused, whatever it contains.
const TABLES: Member = ("S3TablesDestinationConfiguration", false, Structure(&[]));
#[rustfmt::skip]
const LOGGING: Member = ("LoggingConfiguration", false, Structure(&[("CloudWatchLogs", true, Structure(&[
    ("Enabled", true, Boolean),
    ("LogGroupName", false, text!(512, r"[\.\-_/#A-Za-z0-9]+")),
    ("LogStreamName", false, text!(512, "[^:*]*")),
]))]));

#[rustfmt::skip]
pub(super) fn members(operation: &str) -> &'static [Member] {
    match operation {
        "CreateChannel" => const { &[
            ("ChannelName", true, Shape::Text(NAME)),
            ("ServiceExecutionRoleARN", true, text!(512, r"arn:aws[-a-z0-9]*:iam::\d{12}:role/[a-zA-Z_0-9+=,.@\-_/]+")),
            ("StreamConfigurationList", true, List(10_000, &[STREAM, ("RecordConfiguration", true, Structure(&[
                ("RecordFormatType", true, Enum(&["GSR_JSON", "JSON", "STRING", "BYTE_ARRAY"])),
                ("GSRSchemaARN", false, Shape::Text(Text::new(1, 512))),
            ]))])),
            ("S3DestinationConfiguration", false, Structure(&[
                ("DataFreshnessInSeconds", false, SECONDS),
                ("DeadLetterQueueS3Configuration", false, Structure(&[
                    BUCKET, OWNER, ("ErrorOutputPrefix", false, text!(512, r"[0-9A-Za-z!\-_'.*()\/]+")),
                ])),
                ("StorageConfiguration", true, Structure(&[
                    BUCKET, OWNER, ("OutputKeyTemplate", false, text!(1024, r"[0-9A-Za-z!\-_'.*()\/=:{}]+")),
                    ("StorageClass", false, Enum(&["STANDARD", "INTELLIGENT_TIERING", "GLACIER_IR"])),
                    ("CompressionType", true, Enum(&["NONE", "GZIP", "ZSTD"])),
                ])),
            ])),
            ("EncryptionConfiguration", false, Structure(&[
                ("EncryptionType", true, Enum(&["KMS"])), ("KeyId", true, Shape::Text(Text::new(1, 2048))),
            ])),
            TABLES, LOGGING,
        ] },
        "UpdateChannel" => const { &[
            CHANNEL, TABLES, LOGGING,
            ("S3DestinationConfiguration", false, Structure(&[("DataFreshnessInSeconds", true, SECONDS)])),
        ] },
        "ListChannels" => const { &[
            ("StreamFilter", false, List(10_000, &[STREAM, ("StreamCreationTimestamp", false, Time)])),
            ("MaxResults", false, Integer(1, 10_000)), ("NextToken", false, Shape::Text(NEXT_TOKEN)),
        ] },
        "DescribeChannel" | "DeleteChannel" => &[CHANNEL],
        _ => const { &[("ResourceARN", true, Shape::Text(RESOURCE_ARN))] },
    }
}
