//! The clients through which producers put records. Each repeats a call as its kind does, and
//! reports the outcome of every record.
//!
//! The producers, the native client and plain HTTP are those of `tristream chaos`.
//!
//! | client | file |
//! |---|---|
//! | boto3, in a process of its own | `clients/boto3.rs`, `clients/boto3_client.py` |
//! | the AWS SDK for Rust | `clients/rust_sdk.rs` |
//!
//! | Contents | File |
//! |---|---|
//! | readers of all generations of a stream's shards | `generations.rs` |
//! | connections that break when the answer to a put arrives | `response_cutter.rs` |
//! | the AWS SDK and the AWS CLI for a node | `sdk.rs`, `aws_cli.rs` |
//! | a table of leases; a queue with a dead letter | `leases.rs`, `queues.rs` |

pub mod aws_cli;
pub mod boto3;
pub mod generations;
pub mod leases;
pub mod queues;
pub mod response_cutter;
pub mod rust_sdk;
pub mod sdk;

use std::time::Duration;

use tristream_chaos::load::all;
pub use tristream_chaos::load::{
    Failure, Outcome, Put, PutClient, is_retryable, native, producers, raw,
};
pub use tristream_raw_http::{self as raw_http, event_stream};

use crate::clusters::processes::Cluster;

/// Which client a producer uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The native client.
    Native,
    /// HTTP by hand, up to five attempts.
    Http,
    /// The native client, with a deadline that outlasts any failover on a busy machine.
    PatientNative,
    /// HTTP by hand, as patient. It also repeats a call of which some records failed.
    PatientHttp,
    /// The AWS SDK for Rust, with so many attempts.
    RustSdk(u32),
    /// boto3 in its standard mode: up to three attempts.
    Boto3,
}

impl Kind {
    /// What the names of such producers begin with.
    pub fn prefix(self) -> &'static str {
        match self {
            Kind::Native | Kind::PatientNative => "native-",
            Kind::Http | Kind::PatientHttp => "http-",
            Kind::RustSdk(_) => "rust-sdk-",
            Kind::Boto3 => "boto3-",
        }
    }

    /// The client of the producer with this number: each number begins at another node.
    pub async fn start(
        self,
        cluster: &Cluster,
        number: usize,
    ) -> anyhow::Result<Box<dyn PutClient>> {
        let addresses = cluster.addresses();
        Ok(match self {
            Kind::Native | Kind::PatientNative => {
                let mut options = tristream_client::Options::default();
                if self == Kind::PatientNative {
                    options.deadline = Duration::from_secs(60);
                }
                let client = tristream_client::Client::connect(cluster.peers(), options)?;
                Box::new(native::Native(client))
            }
            Kind::Http => Box::new(raw::Raw::new(&addresses, number, 5)),
            Kind::PatientHttp => Box::new(raw::Raw::new(&addresses, number, 20).repeating_parts()),
            Kind::RustSdk(attempts) => {
                Box::new(rust_sdk::RustSdk::new(&addresses, number, attempts))
            }
            Kind::Boto3 => Box::new(boto3::Boto3::start(&addresses, number, 3).await?),
        })
    }
}
