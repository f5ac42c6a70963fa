//! Sends a failure record to an SQS queue or an SNS topic, with the Query protocol that both accept.
//!
//! Invariant: the server and the key come from `worker.toml`, never from a mapping.

use std::time::Duration;

use anyhow::{bail, ensure};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Request, Uri};
use object_store::aws::AwsCredentialProvider;
use tristream_cli::when;
use tristream_client::Credentials;
use tristream_http::{Limits, Web, sign_for};
use tristream_jobs::catalog::is_queue;

use crate::bucket::S3;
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
    credentials: AwsCredentialProvider,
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
            credentials: S3::new(name, &endpoint, &entry)?.credentials(),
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
            let key = self.credentials.get_credential().await?;
            let body = Bytes::from(self.form.clone() + &encode(message));
            let mut head = Request::post(&self.endpoint)
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
            if let Some(token) = &key.token {
                head = head.header("x-amz-security-token", token);
            }
            let key = Credentials {
                access_key_id: key.key_id.clone(),
                secret_access_key: key.secret_key.clone(),
            };
            let host = self.endpoint.authority().map_or("", |it| it.as_str());
            let head =
                sign_for((&self.region, &self.service), head, host, &body, &key, when::now())?;
            let response = self.web.fetch(head.body(())?.into_parts().0, body, LIMITS).await?;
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
