//! Requests to a URL with `reqwest`: for KMS, the destinations of workers, and the agent.
//!
//! Invariant: it connects only to the host in the URL or to an explicit proxy. It ignores the proxy
//! variables, repeats no request, and returns a redirect like any other response.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::Bytes;
use http::header::HOST;
use http::request::Parts;
use http::{HeaderValue, Request, Response};
use http_body_util::BodyExt;
use reqwest::{Client, Proxy, Url, redirect};
use rustls::ClientConfig;
use tristream_boxed::boxed;

use super::s3::STALL_TIME;
use super::transfer::{Progress, Upload, Window};
use super::{Limits, collect, trust};

const CONNECT_TIME: Duration = Duration::from_secs(10);
/// Amazon S3 closes an idle connection after about 20 s.
const IDLE_TIME: Duration = Duration::from_secs(15);
const IDLE_CONNECTIONS_MAX: usize = 64;
/// The most that Linux allows. They take half an hour, which is longer than any of our timeouts.
const KEEPALIVE_PROBES: u32 = 127;

/// How servers are reached. The default connects directly, and trusts what [`tls`](crate::tls)
/// trusts.
#[derive(Clone, Default)]
pub struct Web {
    tls: Option<Arc<ClientConfig>>,
    proxy: Option<Url>,
    pool: Option<Arc<OnceLock<Client>>>,
    deliveries: Arc<Window>,
}

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// Nothing was sent.
    #[error("cannot connect to {0}: {1:#}")]
    Unreachable(String, anyhow::Error),
    /// The server may have received the request.
    #[error("no complete response from {0}: {1:#}")]
    Interrupted(String, anyhow::Error),
}

/// Sends a request, whose URI must be absolute, on a connection of its own.
#[boxed]
pub async fn fetch(
    mut parts: Parts,
    body: Bytes,
    limits: Limits,
) -> Result<Response<Bytes>, FetchError> {
    parts.headers.remove(HOST);
    Web::default().fetch(parts, body, limits).await
}

impl Web {
    /// Trusts only the authorities in a PEM file.
    pub fn trusting(path: &str) -> anyhow::Result<Web> {
        Ok(Web { tls: Some(trust::only(trust::authorities(path)?)?), ..Web::default() })
    }

    /// Connects through a proxy. The error does not quote the URL, which may have a password.
    pub fn through(proxy: &str) -> anyhow::Result<Web> {
        let url = Url::parse(proxy).ok().filter(is_http);
        Ok(Web {
            proxy: Some(url.context("proxy must be an http or https URL")?),
            ..Web::default()
        })
    }

    /// Reuses connections. Its requests must be safe to repeat, and all have the same server and
    /// limits.
    pub(crate) fn pooled(self) -> Web {
        Web { pool: Some(Arc::default()), ..self }
    }

    /// Like [`Web::fetch`], but after a timeout this value and its clones send fewer large requests
    /// at once.
    #[boxed]
    pub async fn deliver(
        &self,
        parts: Parts,
        body: Bytes,
        limits: Limits,
    ) -> Result<Response<Bytes>, FetchError> {
        let has_succeeded = |result: &Result<Response<Bytes>, FetchError>| {
            result.as_ref().is_ok_and(|response| response.status().is_success())
        };
        let bytes = body.len();
        let time = limits.time.min(STALL_TIME);
        self.deliveries.run(bytes, time, self.fetch(parts, body, limits), has_succeeded).await
    }

    /// Sends a request on a connection of its own, because the failure of a reused one would leave
    /// its outcome unknown.
    #[boxed]
    pub async fn fetch(
        &self,
        parts: Parts,
        body: Bytes,
        limits: Limits,
    ) -> Result<Response<Bytes>, FetchError> {
        let authority = parts.uri.authority().map_or("", |it| it.as_str());
        let mut host = authority.rsplit('@').next().unwrap_or_default().to_owned();
        let progress = Progress::new(limits.time);
        let body = reqwest::Body::wrap(Upload::new(body, progress.clone()));

        let prepared = self.prepare(Request::from_parts(parts, body), &host, limits);
        if self.proxy.is_some() {
            host += " through the proxy";
        }
        let (client, request) =
            prepared.map_err(|error| FetchError::Unreachable(host.clone(), error))?;

        let exchange = async {
            // A query may hold a secret.
            let response = client.execute(request).await.map_err(reqwest::Error::without_url)?;
            let (head, body) = Response::<reqwest::Body>::from(response).into_parts();
            progress.advance();
            let mut received = progress.receiver();
            let body = body.map_frame(move |frame| {
                received(frame.data_ref().map_or(0, Bytes::len));
                frame
            });
            Ok(Response::from_parts(head, collect(body, limits.body_bytes).await?))
        };

        let stalled = || Err(anyhow!("the request timed out without progress"));
        let result = if limits.is_total {
            limits.in_time(exchange).await
        } else {
            progress.watch(exchange).await.unwrap_or_else(stalled)
        };

        result.map_err(|error| {
            let cause = anyhow::Error::msg(error.root_cause().to_string());
            if error.downcast_ref().is_some_and(reqwest::Error::is_connect) {
                FetchError::Unreachable(host, cause)
            } else {
                FetchError::Interrupted(host, cause)
            }
        })
    }

    fn prepare(
        &self,
        mut request: Request<reqwest::Body>,
        host: &str,
        limits: Limits,
    ) -> anyhow::Result<(Client, reqwest::Request)> {
        // A signature covers the host as it is written, which `reqwest` would normalize.
        request.headers_mut().entry(HOST).or_insert(HeaderValue::from_str(host)?);
        let request = reqwest::Request::try_from(request)?;
        ensure!(is_http(request.url()), "the URL must use http or https");

        if let Some(client) = self.pool.as_ref().and_then(|pool| pool.get()) {
            return Ok((client.clone(), request));
        }

        let is_tls = self.proxy.iter().chain([request.url()]).any(|url| url.scheme() == "https");
        let tls = match &self.tls {
            Some(tls) => tls.clone(),
            None if is_tls => trust::shared()?,
            None => trust::only(Vec::new())?,
        };

        let mut client = Client::builder()
            .tls_backend_preconfigured(ClientConfig::clone(&tls))
            .no_proxy()
            .redirect(redirect::Policy::none())
            .pool_max_idle_per_host(if self.pool.is_some() { IDLE_CONNECTIONS_MAX } else { 0 })
            .pool_idle_timeout(IDLE_TIME)
            .tcp_keepalive_retries(KEEPALIVE_PROBES)
            // It ends before the request's own time, so that the caller learns that nothing was
            // sent.
            .connect_timeout(CONNECT_TIME.min(limits.time / 4 * 3));
        if let Some(proxy) = &self.proxy {
            client = client.proxy(Proxy::all(proxy.clone())?);
        }
        // By default, the kernel would end a request that the server does not read for 30 s,
        // whatever its limits.
        #[cfg(target_os = "linux")]
        let client = client.tcp_user_timeout(None);

        let client = client.build()?;
        let shared = self.pool.as_ref().map(|pool| pool.get_or_init(|| client.clone()).clone());
        Ok((shared.unwrap_or(client), request))
    }
}

fn is_http(url: &Url) -> bool {
    matches!(url.scheme(), "http" | "https")
}
