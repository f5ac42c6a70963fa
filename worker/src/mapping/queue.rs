//! Sends a failure record to an SQS queue or an SNS topic, with the Query protocol that both
//! accept.
//!
//! Invariant: the server and the key come from `worker.toml`, never from a mapping.

use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Request, Uri};
use tristream_cli::when;
use tristream_http::credentials::Source;
use tristream_http::{Limits, Web};
use tristream_jobs::catalog::{is_queue, parse_url};

use crate::progress::Trouble;
use crate::settings::BucketEntry;

const LIMITS: Limits = Limits::new(Duration::from_secs(30), 1 << 20);

/// A queue or a topic.
pub(crate) struct Queue {
    endpoint: Uri,
    region: String,
    service: String,
    /// The body of a request up to its message.
    form: String,
    credentials: Source,
    web: Web,
}

impl Queue {
    pub(crate) fn new(
        arn: &str,
        endpoint: String,
        mut entry: BucketEntry,
    ) -> anyhow::Result<Queue> {
        let (true, &[_, _, service, region, account, name]) =
            (is_queue(arn), &Vec::from_iter(arn.split(':'))[..])
        else {
            bail!("the name must be the ARN of a standard SQS queue or SNS topic");
        };
        let region = entry.region.get_or_insert_with(|| region.to_owned()).clone();
        parse_url(&endpoint).map_err(|why| anyhow!("endpoint {why}"))?;
        let is_plain = region.bytes().all(|byte| byte.is_ascii_graphic());
        ensure!(is_plain, "region has a space or a special character");
        let url = format!("{}/{account}/{name}", endpoint.trim_end_matches('/'));
        let form = match service {
            "sqs" => format!(
                "Action=SendMessage&Version=2012-11-05&QueueUrl={}&MessageBody=",
                encode(url.as_bytes())
            ),
            _ => format!(
                "Action=Publish&Version=2010-03-31&TopicArn={}&Message=",
                encode(arn.as_bytes())
            ),
        };
        Ok(Queue {
            credentials: entry.source(&endpoint)?,
            endpoint: endpoint.parse()?,
            region,
            service: service.to_owned(),
            form,
            web: entry.proxy.unwrap_or_default().0,
        })
    }

    pub(super) async fn send(&self, message: &[u8]) -> Result<(), Trouble> {
        const CODE: &str = "Lambda.FailureDestination";
        let send = async {
            let key = self.credentials.key().await?;
            let body = Bytes::from(self.form.clone() + &encode(message));
            let head = Request::post(&self.endpoint)
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
            let parts = key.sign((&self.region, &self.service), head, &body, when::now())?;
            let response = self.web.fetch(parts, body, LIMITS).await?;
            if response.status() == http::StatusCode::FORBIDDEN {
                self.credentials.refused();
            }
            // Any web server could return 200.
            let has_id = String::from_utf8_lossy(response.body()).contains("MessageId");
            let is_stored = response.status().is_success() && has_id;
            ensure!(
                is_stored,
                "{} has not confirmed the failure record: {}",
                self.service,
                Trouble::of_response(CODE, &response).message
            );
            Ok(())
        };
        send.await.map_err(|error| Trouble::new(CODE, error))
    }
}

fn encode(text: &[u8]) -> String {
    form_urlencoded::byte_serialize(text).collect()
}
