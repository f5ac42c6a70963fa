//! Amazon Data Firehose. Nodes keep the definitions of deliveries, and workers run them
//! (docs/guides/firehose.md).
//!
//! A DirectPut delivery reads a hidden stream, which its puts write to.

mod deliveries;
mod direct_put;

use tristream_aws::{Exception, Members, Model, Protocol};
use tristream_services::access::Class::{self, Change, Data, Read};

use super::jobs::{self, Failure, run};
use super::{Caller, Handler, Operation, Permission, Service};

/// Firehose.
pub static SERVICE: Service = Service {
    model: Model::new("Firehose", "firehose", &[Protocol::Json11])
        .with_target_prefix("Firehose_20150804")
        .with_limits(6 << 20, 8_192),
    handler: Handler::Table(OPERATIONS),
};

#[rustfmt::skip]
const OPERATIONS: &[Operation] = &[
    Operation::new("PutRecordBatch", on("firehose:PutRecordBatch", Data), |context, caller, input| Box::pin(direct_put::put_batch(context, caller, input))),
    Operation::new("PutRecord", on("firehose:PutRecord", Data), |context, caller, input| Box::pin(direct_put::put(context, caller, input))),
    Operation::new("CreateDeliveryStream", on("firehose:CreateDeliveryStream", Change), run!(deliveries::create, exception)),
    Operation::new("DeleteDeliveryStream", on("firehose:DeleteDeliveryStream", Change), run!(deliveries::delete, exception)),
    Operation::new("DescribeDeliveryStream", on("firehose:DescribeDeliveryStream", Read), run!(deliveries::describe, exception)),
    Operation::new("ListDeliveryStreams", Permission::OnAccount("firehose:ListDeliveryStreams", Read), run!(deliveries::list, exception)),
    Operation::new("ListTagsForDeliveryStream", on("firehose:ListTagsForDeliveryStream", Read), run!(deliveries::list_tags, exception)),
    Operation::new("StartDeliveryStreamEncryption", on("firehose:StartDeliveryStreamEncryption", Change), run!(direct_put::start_encryption, exception)),
    Operation::new("StopDeliveryStreamEncryption", on("firehose:StopDeliveryStreamEncryption", Change), run!(direct_put::stop_encryption, exception)),
    Operation::new("TagDeliveryStream", on("firehose:TagDeliveryStream", Change), run!(deliveries::tag, exception)),
    Operation::new("UntagDeliveryStream", on("firehose:UntagDeliveryStream", Change), run!(deliveries::untag, exception)),
    Operation::new("UpdateDestination", on("firehose:UpdateDestination", Change), run!(deliveries::update, exception)),
];

const fn on(action: &'static str, class: Class) -> Permission {
    Permission::OnResource(action, class, |caller, input: &Members| {
        arn(caller, input.peek("DeliveryStreamName").unwrap_or_default())
    })
}

fn arn(caller: Caller<'_>, name: &str) -> String {
    jobs::arn(caller, "firehose", &format!("deliverystream/{name}"))
}

fn not_found(caller: Caller<'_>, name: &str) -> Failure {
    Failure::NotFound(format!("Firehose {name:.100} under account {} not found.", caller.account))
}

fn exception(failure: Failure) -> Exception {
    match failure {
        Failure::Invalid(why) => Exception::new("InvalidArgumentException").with_message(why),
        Failure::NotFound(why) => Exception::new("ResourceNotFoundException").with_message(why),
        Failure::Exists(why) => Exception::new("ResourceInUseException").with_message(why),
        Failure::Other(exception) => exception,
    }
}
