//! Requests to a URL with `reqwest`: for KMS, the destinations of workers, and the agent.
//!
//! Invariant: it connects only to the host in the URL or to an explicit proxy. It ignores the proxy variables, repeats no
//! request, and returns a redirect like any other response.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use http::header::HOST;
use http::request::Parts;
use http::{HeaderValue, Request, Response};
use reqwest::{Client, Proxy, Url, redirect};
use rustls::ClientConfig;
use tristream_boxed::boxed;

use super::{Limits, collect, trust};

const CONNECT_TIME: Duration = Duration::from_secs(10);

/// How servers are reached. The default connects directly, and trusts what [`tls`](crate::tls) trusts.
#[derive(Clone, Default)]
pub struct Web {
    tls: Option<Arc<ClientConfig>>,
    proxy: Option<Url>,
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
        Ok(Web { tls: Some(trust::only(&[path])?), proxy: None })
    }

    /// Connects through a proxy. The error does not quote the URL, which may have a password.
    pub fn through(proxy: &str) -> anyhow::Result<Web> {
        let url = Url::parse(proxy).ok().filter(is_http);
        Ok(Web { tls: None, proxy: Some(url.context("proxy must be an http or https URL")?) })
    }

    /// Sends a request on a connection of its own, because the failure of a reused one would leave its outcome unknown.
    #[boxed]
    pub async fn fetch(
        &self,
        parts: Parts,
        body: Bytes,
        limits: Limits,
    ) -> Result<Response<Bytes>, FetchError> {
        let authority = parts.uri.authority().map_or("", |it| it.as_str());
        let mut host = authority.rsplit('@').next().unwrap_or_default().to_owned();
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
            Ok(Response::from_parts(head, collect(body, limits.body_bytes).await?))
        };
        limits.in_time(exchange).await.map_err(|error| {
            let cause = anyhow::Error::msg(error.root_cause().to_string());
            match error.downcast_ref().is_some_and(reqwest::Error::is_connect) {
                true => FetchError::Unreachable(host, cause),
                false => FetchError::Interrupted(host, cause),
            }
        })
    }

    fn prepare(
        &self,
        mut request: Request<Bytes>,
        host: &str,
        limits: Limits,
    ) -> anyhow::Result<(Client, reqwest::Request)> {
        // A signature covers the host as it is written, which `reqwest` would normalize.
        request.headers_mut().entry(HOST).or_insert(HeaderValue::from_str(host)?);
        let request = reqwest::Request::try_from(request)?;
        ensure!(is_http(request.url()), "the URL must use http or https");
        let is_tls = self.proxy.iter().chain([request.url()]).any(|url| url.scheme() == "https");
        let tls = match &self.tls {
            Some(tls) => tls.clone(),
            None if is_tls => trust::shared()?,
            None => trust::only(&[])?,
        };
        let mut client = Client::builder()
            .tls_backend_preconfigured(ClientConfig::clone(&tls))
            .no_proxy()
            .redirect(redirect::Policy::none())
            .pool_max_idle_per_host(0)
            // It ends before the request's own time, so that the caller learns that nothing was sent.
            .connect_timeout(CONNECT_TIME.min(limits.time / 4 * 3));
        if let Some(proxy) = &self.proxy {
            client = client.proxy(Proxy::all(proxy.clone())?);
        }
        Ok((client.build()?, request))
    }
}

fn is_http(url: &Url) -> bool {
    matches!(url.scheme(), "http" | "https")
}
