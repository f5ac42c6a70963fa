//! A key management service that speaks the protocol of AWS KMS, and why a data key can be missing.
//!
//! Invariant: a call ends within seconds, and no error contains a key. Must not know what the keys
//! encrypt.

mod http;

use std::sync::Arc;

use futures::future::BoxFuture;

use crate::world::World;

/// Why there is no data key. The request that needed it had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// A later attempt or another node may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// KMS refuses. The text is the name of Kinesis's exception, a colon, a space, and the reason.
    #[error("{0}")]
    Refused(String),
}

impl KeyError {
    /// This node's metadata lacks an epoch.
    pub fn not_received(epoch: u32) -> KeyError {
        KeyError::Unavailable(format!("this node has not received data key {epoch} yet"))
    }
}

/// The two operations that encryption needs. `stream` becomes the encryption context.
pub trait Kms: Send + Sync + 'static {
    /// GenerateDataKey: the ciphertext of a new key.
    fn generate<'a>(
        &'a self,
        key_id: &'a str,
        stream: &'a str,
    ) -> BoxFuture<'a, Result<Vec<u8>, KeyError>>;

    /// Decrypt: the key in such a ciphertext.
    fn decrypt<'a>(
        &'a self,
        ciphertext: &'a [u8],
        stream: &'a str,
    ) -> BoxFuture<'a, Result<Vec<u8>, KeyError>>;
}

/// The host and the port in the URL of a KMS, and whether it takes TLS.
pub fn parse_endpoint(url: &str) -> Result<(::http::uri::Authority, bool), &'static str> {
    let parse = || {
        let url: ::http::Uri = url.parse().ok()?;
        let is_tls = ["http", "https"].iter().position(|it| url.scheme_str() == Some(it))? == 1;
        let authority = url.authority().filter(|it| !it.as_str().contains('@'))?;
        let has_port = authority.as_str() != authority.host();
        let is_legal = !authority.host().is_empty() && authority.port_u16().is_some() == has_port;
        (is_legal && url.path() == "/" && url.query().is_none())
            .then(|| (authority.clone(), is_tls))
    };
    parse().ok_or("expected http://HOST[:PORT] or https://HOST[:PORT]")
}

/// The client for `endpoint`, with the credentials in the process's environment. It does not
/// connect yet.
pub fn client(endpoint: &str, region: &str, world: &World) -> anyhow::Result<Arc<dyn Kms>> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    Ok(Arc::new(http::Client::new(endpoint, region, world.clone(), variable)?))
}
