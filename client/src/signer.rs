//! Provides the key for each signed request. Must not know where a key comes from.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::future::{BoxFuture, ok};
use tonic::Status;
use tonic::codegen::http::HeaderMap;
use tonic::codegen::http::request::Builder;
use tristream_proto::sigv4::Credentials;

/// A key, and the headers that go with it, such as a session token.
type Key = BoxFuture<'static, Result<(Credentials, HeaderMap), Status>>;
type Find = dyn Fn(Option<&str>) -> Key + Send + Sync;

/// Provides the access key for each request. It may return a different key each time, as when a
/// temporary key expires.
#[doc(hidden)]
#[derive(Clone)]
pub struct Signer(Arc<AssertUnwindSafe<Box<Find>>>);

impl Signer {
    /// Makes a signer that calls `find` for the key of each request. `find` receives the address of
    /// a Kinesis port, or `None` for a native call. It must fail with `Unavailable` if a retry can
    /// succeed.
    pub fn new(find: impl Fn(Option<&str>) -> Key + Send + Sync + 'static) -> Signer {
        Signer(Arc::new(AssertUnwindSafe(Box::new(find))))
    }

    /// A signer that always provides the same key.
    pub fn fixed(key: Credentials) -> Signer {
        Signer::new(move |_| Box::pin(ok((key.clone(), HeaderMap::new()))))
    }

    /// Returns the key for a request to the Kinesis port at `address`, and adds the key's headers
    /// to `head`.
    pub async fn prepare(&self, address: &str, head: &mut Builder) -> std::io::Result<Credentials> {
        let found = (self.0.0)(Some(address)).await;
        let (key, headers) = found.map_err(|it| std::io::Error::other(it.message()))?;
        if let Some(all) = head.headers_mut() {
            all.extend(headers);
        }
        Ok(key)
    }

    pub(crate) async fn native(&self) -> Result<(Credentials, HeaderMap), NoKey> {
        (self.0.0)(None).await.map_err(|status| NoKey {
            message: status.message().to_owned(),
            is_passing: status.code() == tonic::Code::Unavailable,
        })
    }
}

/// A call was not sent, because there is no key for it.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct NoKey {
    pub(crate) message: String,
    pub(crate) is_passing: bool,
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Signer")
    }
}
