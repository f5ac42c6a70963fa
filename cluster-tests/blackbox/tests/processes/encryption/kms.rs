//! A cluster whose data keys are in a mock KMS, which disables a key and fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use anyhow::{Context, ensure};
use aws_sdk_kinesis::primitives::Blob;
use aws_sdk_kinesis::types::PutRecordsRequestEntry;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tristream_blackbox::clients::sdk;
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, Options, PROCESS_LIMIT};

use super::{FIRST_SHARD, STREAM, options, put, read_all, root, start};

const ENABLED: u8 = 0;
const DISABLED: u8 = 1;
const BROKEN: u8 = 2;

/// Serves one call. It knows the key `good`, and its ciphertext is the data key with each bit
/// flipped.
async fn serve(mut stream: TcpStream, state: u8) -> anyhow::Result<()> {
    let mut request = Vec::new();
    let input: Value = loop {
        ensure!(stream.read_buf(&mut request).await? > 0);
        let body = str::from_utf8(&request)?.split_once("\r\n\r\n").unwrap_or_default().1;
        if let Ok(input) = serde_json::from_str(body) {
            break input;
        }
    };
    let error = |status, kind: &str| (status, json!({"__type": kind, "message": "of the mock"}));
    let (status, output) = match (state, input["KeyId"].as_str()) {
        _ if !str::from_utf8(&request)?.contains("Credential=node/") => {
            error(400, "AccessDeniedException")
        }
        (BROKEN, _) => error(500, "KMSInternalException"),
        (DISABLED, _) => error(400, "DisabledException"),
        (_, Some("good")) => (200, json!({"CiphertextBlob": STANDARD.encode([7; 32])})),
        (_, Some(_)) => error(400, "NotFoundException"),
        (_, None) => {
            let blob = STANDARD.decode(input["CiphertextBlob"].as_str().context("no blob")?)?;
            let key: Vec<u8> = blob.iter().map(|byte| !byte).collect();
            (200, json!({"Plaintext": STANDARD.encode(key)}))
        }
    };
    let body = output.to_string();
    let response = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    Ok(stream.write_all(response.as_bytes()).await?)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_key_that_kms_withholds_stops_puts_and_reads_and_loses_nothing() -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let state = Arc::new(AtomicU8::new(ENABLED));
    let mut server = tokio::task::JoinSet::new();
    let seen = state.clone();
    server.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            // The node reports a call that fails.
            let _ = serve(stream, seen.load(Ordering::Relaxed)).await;
        }
    });
    let variables = vec![("AWS_ACCESS_KEY_ID", "node"), ("AWS_SECRET_ACCESS_KEY", "secret")];
    let options = Options { variables, ..options(&["--secure", "--kms-endpoint", &url]) };
    let mut cluster = Cluster::start(options).await?;
    let client = root(&cluster, 0)?;
    sdk::create_stream(&client, STREAM, 1).await?;
    let refused = format!("{:?}", start(&client, "unknown").await);
    ensure!(refused.contains("KMSNotFoundException"), "{refused}");
    ensure!(!put(&client, "a").await?);
    start(&client, "good").await?;
    ensure!(put(&client, "b").await?);

    state.store(DISABLED, Ordering::Relaxed);
    ensure!(put(&client, "c").await?, "the key is cached");
    cluster.stop().await?;
    cluster.up().await?;
    let entry =
        PutRecordsRequestEntry::builder().partition_key("k").data(Blob::new("d")).build()?;
    for node in 0..3 {
        let client = root(&cluster, node)?;
        let refused = format!("{:?}", put(&client, "refused").await);
        ensure!(refused.contains("KMSDisabledException"), "{refused}");
        let refused = client.put_records().stream_name(STREAM).records(entry.clone()).send().await;
        ensure!(refused.is_err_and(|error| sdk::code(&error) == Some("KMSDisabledException")));
    }
    let client = root(&cluster, 0)?;
    let oldest = sdk::oldest(&client, STREAM, FIRST_SHARD).await?;
    let page = client.get_records().shard_iterator(oldest).send().await?;
    ensure!(page.records().len() == 1 && page.millis_behind_latest() > Some(0), "{page:?}");
    let read_on = client.get_records().set_shard_iterator(page.next_shard_iterator);
    for (now, code) in [
        (DISABLED, Some("KMSDisabledException")),
        (BROKEN, Some("ServiceUnavailableException")),
        (ENABLED, None),
    ] {
        state.store(now, Ordering::Relaxed);
        admin::wait(&format!("{code:?}"), PROCESS_LIMIT, async || {
            let read = read_on.clone().send().await;
            Ok((read.as_ref().err().and_then(sdk::code) == code).then_some(()))
        })
        .await?;
    }
    admin::wait("a put", PROCESS_LIMIT, async || Ok(put(&client, "d").await.ok())).await?;
    let expected = [("a", false), ("b", true), ("c", true), ("d", true)];
    ensure!(read_all(&client).await? == expected.map(|(name, it)| (name.to_owned(), it)));
    Ok(())
}
