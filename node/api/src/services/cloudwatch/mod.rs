//! CloudWatch's PutMetricData, which the KPL and the KCL call beside Kinesis, so that one endpoint is enough for them.
//! `/metrics` shows what they report.

mod put_metric_data;

use tristream_aws::{Model, Protocol};
use tristream_router::access::Class;

use super::{Handler, Operation, Permission, Service};

/// AWS accepts 1 MB, compressed or not.
const BODY_BYTES_MAX: usize = 4 << 20;
/// The largest valid request has 1,000 metrics of about 400 values each.
const VALUES_MAX: usize = 1 << 19;

/// CloudWatch.
pub static SERVICE: Service = Service {
    model: Model::new("CloudWatch", "monitoring", PROTOCOLS)
        .with_target_prefix("GraniteServiceVersion20100801")
        .with_query("2010-08-01", "http://monitoring.amazonaws.com/doc/2010-08-01/")
        .with_limits(BODY_BYTES_MAX, VALUES_MAX),
    handler: Handler::Table(OPERATIONS),
};

const PROTOCOLS: &[Protocol] = &[Protocol::Query, Protocol::Json10, Protocol::RpcV2Cbor];

const PUT: Permission = Permission::OnAccount("cloudwatch:PutMetricData", Class::Data);

const OPERATIONS: &[Operation] = &[Operation::new("PutMetricData", PUT, |context, _, input| {
    Box::pin(put_metric_data::run(context.metrics, input))
})
.without_cluster()];
