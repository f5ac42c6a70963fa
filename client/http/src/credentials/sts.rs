//! Assumes roles at a Security Token Service (STS).
//!
//! Invariant: a key of the cluster is never presented to AWS by default. Must not cache anything.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use http::header::CONTENT_TYPE;
use http::{Request, Uri};
use tristream_proto::domain::Timestamp;
use tristream_proto::sigv4::{OWN_REGION, escape};

use super::{Environment, Key, NoKey, Proof, Recipe};
use crate::xml::element;
use crate::{FetchError, Limits, Web};

const LIMITS: Limits = Limits::new(Duration::from_secs(10), 1 << 20);
/// The life of a session whose response names no end.
const HOUR: Duration = Duration::from_secs(3_600);

/// The input of AssumeRole.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// `RoleArn`.
    pub arn: String,
    /// `RoleSessionName`.
    pub session_name: Option<String>,
    /// `ExternalId`.
    pub external_id: Option<String>,
    /// `DurationSeconds`.
    pub seconds: Option<String>,
}

impl Role {
    fn form(&self, action: &str, default_name: &str) -> String {
        let members = [
            ("RoleSessionName", Some(self.session_name.as_deref().unwrap_or(default_name))),
            ("RoleArn", Some(self.arn.as_str())),
            ("ExternalId", self.external_id.as_deref()),
            ("DurationSeconds", self.seconds.as_deref()),
        ];
        let members = members
            .into_iter()
            .filter_map(|(name, value)| Some(format!("&{name}={}", escape(value?.as_bytes()))));
        format!("Action={action}&Version=2011-06-15{}", String::from_iter(members))
    }
}

/// Where roles are assumed.
#[derive(Clone, Default)]
pub struct Sts {
    url: Option<String>,
    region: String,
    web: Web,
}

impl Sts {
    /// At `url`, or else at AWS.
    pub fn at(url: Option<String>, region: &str, web: Web) -> Sts {
        let suffix = if region.starts_with("cn-") { ".cn" } else { "" };
        let url = url.unwrap_or_else(|| format!("https://sts.{region}.amazonaws.com{suffix}"));
        Sts { url: Some(url), region: region.to_owned(), web }
    }

    /// For the service at `endpoint`: at `AWS_ENDPOINT_URL_STS`, or else at AWS if the service is
    /// there, or else at the service's own server.
    pub fn beside(aws: &Environment, endpoint: Option<&str>, region: &str, web: Web) -> Sts {
        let is_aws = |url: Uri| {
            let domains = [".amazonaws.com", ".amazonaws.com.cn", ".api.aws"];
            domains.iter().any(|it| url.host().unwrap_or_default().ends_with(it))
        };
        let own = endpoint.filter(|it| !it.parse().is_ok_and(is_aws)).map(str::to_owned);
        Sts::at(aws.text("AWS_ENDPOINT_URL_STS").or(own), region, web)
    }

    /// For a cluster: where the AWS CLI is configured to find STS. Without that, each native call
    /// names the role.
    pub fn of_cluster(aws: &Environment) -> Sts {
        let url = aws.text("AWS_ENDPOINT_URL_STS").or_else(|| aws.text("AWS_ENDPOINT_URL"));
        let url = url.or_else(|| aws.setting("endpoint_url"));
        Sts { url, region: OWN_REGION.to_owned(), web: Web::default() }
    }

    /// The key of the last role, and the time for which it is valid.
    pub(super) async fn follow(
        &self,
        recipe: &Recipe,
        last: Option<&Role>,
    ) -> Result<(Key, Duration), NoKey> {
        let failed = |role: &Role, error: anyhow::Error| NoKey {
            message: format!("cannot assume {}: {error:#}", role.arn),
            is_passing: error.is::<FetchError>()
                || error.downcast_ref::<NoKey>().is_some_and(|it| it.is_passing),
        };
        let mut session = match &recipe.proof {
            Proof::Key(key) => (key.clone(), HOUR),
            Proof::WebIdentity(role, file) => {
                self.present(role, file).await.map_err(|it| failed(role, it))?
            }
        };
        for role in recipe.roles.iter().chain(last) {
            session = self.assume(role, session.0).await.map_err(|it| failed(role, it))?;
        }
        Ok(session)
    }

    fn url(&self) -> anyhow::Result<&str> {
        let advice = "this profile needs STS: set AWS_ENDPOINT_URL_STS to a node's Kinesis URL";
        self.url.as_deref().context(advice)
    }

    async fn assume(&self, role: &Role, key: Key) -> anyhow::Result<(Key, Duration)> {
        if [&self.url, &role.external_id, &key.token, &key.role].iter().all(|it| it.is_none()) {
            return Ok((Key { role: role.arn.rsplit('/').next().map(str::to_owned), ..key }, HOUR));
        }
        let form = role.form("AssumeRole", "tristream");
        let head =
            Request::post(self.url()?).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let parts = key.sign((&self.region, "sts"), head, form.as_bytes(), now())?;
        self.call(Request::from_parts(parts, form)).await
    }

    async fn present(&self, role: &Role, file: &str) -> anyhow::Result<(Key, Duration)> {
        let token = tokio::fs::read(file).await.with_context(|| format!("cannot read {file}"))?;
        let form = role.form("AssumeRoleWithWebIdentity", "WebIdentitySession");
        let url = format!("{}?{form}&WebIdentityToken={}", self.url()?, escape(token.trim_ascii()));
        self.call(Request::post(url).body(String::new())?).await
    }

    async fn call(&self, request: Request<String>) -> anyhow::Result<(Key, Duration)> {
        let (parts, body) = request.into_parts();
        let response = self.web.fetch(parts, body.into(), LIMITS).await?;
        let status = response.status();
        let xml = String::from_utf8_lossy(response.body());
        let [Some(id), Some(secret), Some(token)] =
            ["AccessKeyId", "SecretAccessKey", "SessionToken"].map(|it| element(&xml, it))
        else {
            let [code, why] = ["Code", "Message"].map(|it| element(&xml, it).unwrap_or_default());
            bail!(NoKey {
                message: format!("{} returned {status}: {code:.100} {why:.500}", self.url()?),
                is_passing: status.is_server_error()
                    || matches!(status.as_u16(), 408 | 429)
                    || ["Throttl", "IDPCommunication"].iter().any(|it| code.contains(it)),
            });
        };
        let end = element(&xml, "Expiration").and_then(|text| {
            u64::try_from(chrono::DateTime::parse_from_rfc3339(&text).ok()?.timestamp_millis()).ok()
        });
        let life = end.map_or(HOUR, |end| Duration::from_millis(end.saturating_sub(now().0)));
        Ok((Key::new(id, secret, Some(token))?, life.min(12 * HOUR)))
    }
}

#[allow(clippy::disallowed_methods, reason = "STS compares the signature with real time")]
fn now() -> Timestamp {
    Timestamp(0).after(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}
