//! The one endpoint of `tristream up`: it survives each kind of failure of a node, and hides no
//! client's address.

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context, ensure};
use aws_sdk_kinesis::types::PutRecordsRequestEntry;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tristream_blackbox::clients::{raw_http, sdk};
use tristream_blackbox::clusters::processes::{Cluster, Options, ZONES};
use tristream_blackbox::clusters::{admin, ports, secured};
use tristream_blackbox::command;

const LIMIT: Duration = Duration::from_secs(50);

/// A cluster, and the address of its endpoint.
async fn start(flag: &str) -> anyhow::Result<(Cluster, String)> {
    let port = ports::free(1, None)?.to_string();
    let flags = [flag, "--no-worker", "--stream", "s:3", "--endpoint-port", &port];
    let options = Options { up_arguments: flags.map(Into::into).into(), ..Options::default() };
    Ok((Cluster::start(options).await?, format!("127.0.0.1:{port}")))
}

/// Waits until the endpoint relays a connection to the node of `zone`, and returns it idle.
async fn connection_to(endpoint: &str, zone: &str) -> anyhow::Result<TcpStream> {
    let place = ZONES.iter().position(|it| *it == zone).context("no such zone")?;
    admin::wait(&format!("a connection to {zone}"), LIMIT, async || {
        let mut stream = TcpStream::connect(endpoint).await?;
        stream.write_all(b"GET /console/api/report HTTP/1.1\r\nhost: localhost\r\n\r\n").await?;
        let mut text = Vec::new();
        loop {
            ensure!(stream.read_buf(&mut text).await? > 0, "the connection was closed");
            let body = &text[text.iter().position(|it| *it == b'{').unwrap_or_default()..];
            if let Ok(report) = serde_json::from_slice::<serde_json::Value>(body) {
                return Ok((report["zone"] == place).then_some(stream));
            }
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_put_fails_or_is_stored_twice_while_each_node_fails_in_turn() -> anyhow::Result<()> {
    let (mut cluster, endpoint) = start("--enable-faults").await?;
    let client = sdk::client(&endpoint, 3);
    let put = async |call: usize| {
        let entry = |key: usize| {
            let entry = PutRecordsRequestEntry::builder().partition_key(key.to_string());
            entry.data(vec![0].into()).build()
        };
        let records = (call * 10..call * 10 + 10).map(entry).collect::<Result<_, _>>()?;
        let put = client.put_records().stream_name("s").set_records(Some(records)).send().await?;
        ensure!(put.failed_record_count() == Some(0), "{put:?}");
        Ok(())
    };
    let mut calls = 0;
    for (fault, zone) in ["partition", "pause", "kill"].into_iter().zip(ZONES) {
        let mut idle = connection_to(&endpoint, zone).await?;
        // With a time, a local pause or kill would keep the command running.
        let time = if fault == "partition" { " --for 5m" } else { "" };
        command::stdout(&mut cluster.tristream(&format!("fault {fault} --az {zone}{time}")), LIMIT)
            .await?;
        // Concurrent calls use several connections, and thus every node.
        futures::future::try_join_all((calls..calls + 9).map(&put)).await.context(fault)?;
        calls += 9;
        let end = timeout(LIMIT, idle.read_to_end(&mut vec![])).await.context("it stays open")?;
        // Some SDKs do not retry after an orderly close.
        assert_eq!(end.map_err(|it| it.kind()), Err(ErrorKind::ConnectionReset), "{fault}");
        command::stdout(&mut cluster.tristream("fault heal"), LIMIT).await?;
        admin::wait_whole(&cluster.kinesis(zone)?, LIMIT).await?;
        connection_to(&endpoint, zone).await?;
    }
    let mut keys = Vec::<usize>::new();
    for shard in sdk::shards(&client, "s").await? {
        let oldest = sdk::oldest(&client, "s", &shard).await?;
        for record in sdk::read_on(&client, &shard, oldest).await? {
            keys.push(record.key.parse()?);
        }
    }
    keys.sort_unstable();
    assert_eq!(keys, Vec::from_iter(0..calls * 10));

    // The last node still explains what is wrong.
    cluster.kill("az-a").await?;
    cluster.kill("az-b").await?;
    let new = json!({"StreamName": "late", "ShardCount": 1});
    admin::wait("az-c to give up", LIMIT, async || {
        let stream = TcpStream::connect(&endpoint).await?;
        let got =
            raw_http::kinesis_over(stream, &endpoint, "CreateStream", &new, Some("1")).await?;
        Ok(String::from_utf8(got.body)?.contains("is isolated").then_some(()))
    })
    .await?;
    admin::wait("the call in the audit log", LIMIT, async || {
        let log = std::fs::read_to_string(cluster.data_dir().join("az-c/audit/audit.jsonl"))?;
        Ok(log.lines().any(|it| it.contains("late") && it.contains("Interrupted")).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_see_the_client_and_a_taken_port_is_skipped() -> anyhow::Result<()> {
    let (mut cluster, endpoint) = start("--secure").await?;
    let io = TokioIo::new(TcpStream::connect(&endpoint).await?);
    let (mut http2, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await?;
    let check = hyper::Request::get("http://localhost/readyz?node").body(String::new())?;
    tokio::select! {
        response = http2.send_request(check) => assert_eq!(response?.status(), 200),
        end = connection => anyhow::bail!("HTTP/2 ended: {end:?}"),
    }

    let condition = json!({"IpAddress": {"aws:SourceIp": "127.0.0.1/32"}, "Bool": {"aws:SecureTransport": "true"}});
    let statement =
        json!({"Effect": "Allow", "Action": "kinesis:*", "Resource": "*", "Condition": condition});
    let policy =
        secured::Policy::Document(json!({"Version": "2012-10-17", "Statement": [statement]}));
    let key = secured::create_user(&cluster, "near", &policy).await?;
    let authority = cluster.data_dir().join("tls/ca.pem");
    let refusal = async |url: String| {
        let client =
            sdk::client_with(&url, &key, url.starts_with("https").then_some(&*authority), 3)?;
        let error = client.list_streams().send().await.err();
        anyhow::Ok(error.map(|it| sdk::code(&it).map_or(format!("{it:?}"), Into::into)))
    };
    let denied = Some("AccessDeniedException".to_owned());
    assert_eq!(refusal(format!("https://{endpoint}")).await?, None);
    assert_eq!(refusal(format!("http://{endpoint}")).await?, denied);
    // The SDK cannot choose its own address, so a relay does. Only Linux has more than one for
    // loopback.
    if cfg!(target_os = "linux") {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let relay = async {
            let mut client = listener.accept().await?.0;
            let socket = tokio::net::TcpSocket::new_v4()?;
            socket.bind("127.0.0.2:0".parse()?)?;
            let mut server = socket.connect(endpoint.parse()?).await?;
            let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
            anyhow::Ok(())
        };
        let elsewhere = refusal(format!("https://{}", listener.local_addr()?));
        assert_eq!(tokio::try_join!(elsewhere, relay)?.0, denied);
    }

    let mut console = cluster.tristream("console --secrets");
    console
        .arg(cluster.data_dir().join("secrets"))
        .env("TRISTREAM_PUBLIC_URL", format!("http://{endpoint}/"));
    let link = command::stdout(&mut console, LIMIT).await?;
    let login = link
        .trim()
        .strip_prefix(&format!("http://{endpoint}/console/#login="))
        .context(link.clone())?;
    let get = async |address: &str, page: &str, token: &str| {
        let path = format!("/console/api/{page}");
        let bearer = format!("Bearer {token}");
        raw_http::send(address, "GET", &path, &[("authorization", &bearer)], b"", LIMIT).await
    };
    for address in cluster.addresses() {
        let session = get(&address, "session", login).await?.json()?["session"].take();
        for _ in ZONES {
            assert_eq!(
                get(&endpoint, "cluster", session.as_str().context("no session")?).await?.status,
                200
            );
        }
    }

    cluster.stop().await?;
    let _taken = TcpListener::bind(&endpoint).await?;
    let refused =
        cluster.up().await.err().context("it started without the port that it was given")?;
    ensure!(refused.to_string().contains("choose another --endpoint-port"), "{refused}");
    cluster.use_up_arguments(&["--no-worker"]);
    cluster.up().await?;
    let words = cluster.last_words();
    ensure!(words.lines().any(|it| it.contains("is skipped") && it.contains(&endpoint)), "{words}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_node_sends_its_goaway_only_after_the_response() -> anyhow::Result<()> {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;
    const WINDOW_UPDATE: u8 = 8;

    let frame = |kind, flags, stream, payload: &[u8]| {
        [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream][..], payload].concat()
    };
    let read_until = async |stream: &mut TcpStream, wanted: u8| loop {
        let mut head = [0; 9];
        timeout(LIMIT, stream.read_exact(&mut head)).await??;
        stream.read_exact(&mut vec![0; u16::from_be_bytes([head[1], head[2]]).into()]).await?;
        if head[3] == wanted {
            return anyhow::Ok(());
        }
        ensure!(head[3] != GOAWAY, "the GOAWAY has overtaken the response");
    };

    let (mut cluster, _) = start("--enable-faults").await?;
    let node = cluster.kinesis("az-a")?;
    let mut stream = TcpStream::connect(&node).await?;
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await?;
    // An initial window of 0 holds back the body of the response to this GET.
    stream.write_all(&frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])).await?;
    stream.write_all(&frame(HEADERS, 5, 1, b"\x82\x86\x04\x08/metrics\x01\x09localhost")).await?;
    read_until(&mut stream, HEADERS).await?;

    let client = async {
        let refusal = async || Ok(TcpStream::connect(&node).await.err());
        admin::wait("the port to close", LIMIT, refusal).await?;
        // Longer than a node waits on a connection without calls.
        tokio::time::sleep(Duration::from_secs(1)).await;
        stream.write_all(&frame(WINDOW_UPDATE, 0, 1, &[1, 0, 0, 0])).await?;
        stream.write_all(&frame(WINDOW_UPDATE, 0, 0, &[1, 0, 0, 0])).await?;
        read_until(&mut stream, DATA).await?;
        read_until(&mut stream, GOAWAY).await?;
        Ok(stream.shutdown().await?)
    };

    tokio::try_join!(cluster.terminate("az-a"), client).map(drop)
}
