//! Where TLS is required, the fault token does not cross the network without it.

use std::fs;
use std::sync::{Arc, Mutex};

use anyhow::{Context, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tristream_blackbox::clients::raw_http;
use tristream_blackbox::clusters::admin::PATIENCE;
use tristream_blackbox::clusters::processes::{Cluster, Options, ZONES};

use super::run;

const TOKEN: &str = "swordfish-swordfish-swordfish";

type Recording = Arc<Mutex<Vec<u8>>>;

async fn start(variables: Vec<(&'static str, &'static str)>) -> anyhow::Result<Cluster> {
    let up_arguments = ["--secure", "--enable-faults", "--fault-token", TOKEN].map(str::to_owned);
    Cluster::start(Options { up_arguments: up_arguments.into(), variables, ..Options::default() })
        .await
}

/// Passes connections on to `node`, and records what their callers send.
async fn relay(listener: TcpListener, node: String, recording: Recording) {
    let mut connections = JoinSet::new();
    while let Ok((caller, _)) = listener.accept().await {
        connections.spawn(pass_on(caller, node.clone(), recording.clone()));
    }
}

async fn pass_on(mut caller: TcpStream, node: String, recording: Recording) -> anyhow::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    let (mut from_caller, mut to_caller) = caller.split();
    let (mut from_node, mut to_node) = node.split();

    let requests = async {
        let mut buffer = vec![0; 4096];
        while let count @ 1.. = from_caller.read(&mut buffer).await? {
            recording.lock().expect("no writer panics").extend_from_slice(&buffer[..count]);
            to_node.write_all(&buffer[..count]).await?;
        }
        to_node.shutdown().await
    };
    let responses = async {
        tokio::io::copy(&mut from_node, &mut to_caller).await?;
        to_caller.shutdown().await
    };
    tokio::try_join!(requests, responses)?;
    Ok(())
}

/// Restarts the nodes so that they advertise these addresses for their Kinesis ports.
async fn advertise(cluster: &mut Cluster, addresses: &[String]) -> anyhow::Result<()> {
    cluster.stop().await?;
    for zone in ZONES {
        let path = cluster.data_dir().join(zone).join("node.toml");
        let mut settings: toml::Table = fs::read_to_string(&path)?.parse()?;
        settings.insert("kinesis_listen".to_owned(), cluster.kinesis(zone)?.into());

        let nodes = settings["nodes"].as_array_mut().context("no nodes")?;
        for (node, address) in nodes.iter_mut().zip(addresses) {
            node["kinesis"] = address.as_str().into();
        }
        fs::write(path, settings.to_string())?;
    }
    cluster.start_by_hand().await
}

/// Puts a relay before the Kinesis port of each node. The relays end when the set is dropped.
async fn eavesdrop(cluster: &mut Cluster, recording: &Recording) -> anyhow::Result<JoinSet<()>> {
    let mut relays = JoinSet::new();
    let mut addresses = Vec::new();
    for node in cluster.addresses() {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        // A command takes any name for another machine.
        addresses.push(format!("localhost:{}", listener.local_addr()?.port()));
        relays.spawn(relay(listener, node, recording.clone()));
    }

    advertise(cluster, &addresses).await?;
    Ok(relays)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn commands_send_the_fault_token_over_tls() -> anyhow::Result<()> {
    let mut cluster = start(Vec::new()).await?;
    let recording = Recording::default();
    let _relays = eavesdrop(&mut cluster, &recording).await?;

    for line in [
        "fault delay --az az-a --by 1ms",
        "fault list",
        "fault heal",
        "chaos --faults delay --minutes 0.05",
    ] {
        recording.lock().unwrap().clear();
        let mut command = cluster.tristream(line);
        command.env("TRISTREAM_FAULT_TOKEN", TOKEN).current_dir(cluster.data_dir());
        tristream_blackbox::command::stdout(&mut command, PATIENCE).await?;

        let sent = recording.lock().unwrap();
        ensure!(!sent.is_empty(), "`{line}` has passed the relays by");
        ensure!(
            memchr::memmem::find(&sent, TOKEN.as_bytes()).is_none(),
            "`{line}` shows the token"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_console_forwards_the_fault_token_over_tls() -> anyhow::Result<()> {
    let mut cluster = start(Vec::new()).await?;
    let recording = Recording::default();
    let _relays = eavesdrop(&mut cluster, &recording).await?;

    let address = cluster.kinesis("az-a")?;
    let token = format!("Bearer {TOKEN}");
    let headers = [("authorization", &*token)];
    let order = br#"{"do":"inject","az":"az-b","order":{"fault":"slow_disk","delay_ms":1}}"#;
    let response =
        raw_http::send(&address, "POST", "/console/api/fault", &headers, order, PATIENCE).await?;
    ensure!(response.status == 200, "{}", String::from_utf8_lossy(&response.body));

    let sent = recording.lock().unwrap();
    ensure!(!sent.is_empty(), "the console has passed the relays by");
    ensure!(memchr::memmem::find(&sent, TOKEN.as_bytes()).is_none(), "the console shows the token");
    Ok(())
}

#[tokio::test]
async fn a_node_refuses_the_fault_token_from_another_machine_without_tls() -> anyhow::Result<()> {
    let cluster = start(vec![("TRISTREAM_TRUSTED_PROXIES", "127.0.0.1")]).await?;
    let address = cluster.kinesis("az-a")?;
    let token = format!("Bearer {TOKEN}");
    run(&cluster, "status").await?;

    for (client, scheme, expected) in
        [("192.0.2.1", "http", 403), ("192.0.2.1", "https", 200), ("127.0.0.1", "http", 200)]
    {
        let headers = [
            ("authorization", &*token),
            ("x-forwarded-for", client),
            ("x-forwarded-proto", scheme),
        ];
        for method in ["GET", "DELETE"] {
            let response =
                raw_http::send(&address, method, "/admin/v1/faults", &headers, b"", PATIENCE)
                    .await?;
            let body = String::from_utf8_lossy(&response.body);
            assert_eq!(response.status, expected, "{method} from {client} with {scheme}: {body}");
        }
    }
    Ok(())
}
