//! CloudWatch's PutMetricData, which the KPL and the KCL call beside Kinesis, so that one endpoint
//! is enough for them. `/metrics` shows what they report. The other operations read the metrics of
//! streams (docs/guides/cloudwatch.md).

mod get_metric_data;
mod get_metric_statistics;
mod list_metrics;
mod put_metric_data;
mod series;

use tristream_aws::{Model, Protocol};
use tristream_services::access::Class;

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

const fn on(action: &'static str) -> Permission {
    Permission::OnAccount(action, Class::Data)
}

const OPERATIONS: &[Operation] = &[
    Operation::new("PutMetricData", on("cloudwatch:PutMetricData"), |context, _, input| {
        Box::pin(put_metric_data::run(context.metrics, input))
    })
    .without_cluster(),
    Operation::new("GetMetricData", on("cloudwatch:GetMetricData"), |context, caller, input| {
        Box::pin(get_metric_data::run(context, caller, input))
    }),
    Operation::new(
        "GetMetricStatistics",
        on("cloudwatch:GetMetricStatistics"),
        |context, caller, input| Box::pin(get_metric_statistics::run(context, caller, input)),
    ),
    Operation::new("ListMetrics", on("cloudwatch:ListMetrics"), |context, caller, input| {
        Box::pin(list_metrics::run(context, caller, input))
    }),
];
