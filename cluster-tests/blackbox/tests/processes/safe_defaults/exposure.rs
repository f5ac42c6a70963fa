//! Who can reach a cluster: other machines, web pages, and the holders of revoked keys.

use std::net::TcpStream;
use std::process::Stdio;
use std::time::Duration;

use anyhow::ensure;
use tokio::process::Command;
use tristream_blackbox::clients::{raw_http, sdk};
use tristream_blackbox::clusters::admin::{self, PATIENCE};
use tristream_blackbox::clusters::processes::{Cluster, Options};
use tristream_blackbox::clusters::secured::{self, Policy};
use tristream_blackbox::clusters::{binary, ports};
use tristream_blackbox::command;

use super::{run, start};

/// The settings file of one node, whose Kinesis port is open to other machines.
struct Exposed {
    dir: tempfile::TempDir,
    port: u16,
}

impl Exposed {
    fn new(more_settings: &str) -> anyhow::Result<Exposed> {
        let port = ports::free(6, None)?;
        let mut text = format!(
            "az = 'az-a'\ndata_dir = 'data'\nkinesis_listen = '0.0.0.0:{port}'\n{more_settings}\n"
        );
        for (kinesis, zone) in (port..).zip(["az-a", "az-b", "az-c"]) {
            let peer = kinesis + 3;
            text += &format!(
                "[[nodes]]\naz = '{zone}'\npeer = '127.0.0.1:{peer}'\nkinesis = '127.0.0.1:{kinesis}'\n"
            );
        }

        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join("node.toml"), text)?;
        Ok(Exposed { dir, port })
    }

    fn command(&self) -> anyhow::Result<Command> {
        let mut command = Command::new(binary::tristream()?);
        command.arg("node").arg("--config").arg(self.dir.path().join("node.toml"));
        command.stdin(Stdio::null()).kill_on_drop(true);
        Ok(command)
    }

    async fn refusal(&self) -> anyhow::Result<String> {
        let output = command::output(&mut self.command()?, Duration::from_secs(20)).await?;
        ensure!(!output.status.success());
        Ok(String::from_utf8(output.stderr)?)
    }

    /// Runs the node, and returns whether it listens on more than one address.
    async fn listens_everywhere(&self, command: &mut Command) -> anyhow::Result<bool> {
        let mut node = command.stderr(Stdio::null()).spawn()?;
        let connect = async || Ok(TcpStream::connect(("127.0.0.1", self.port)).ok());
        admin::wait("the Kinesis port", PATIENCE, connect).await?;

        let is_everywhere = TcpStream::connect(("127.0.0.2", self.port)).is_ok();
        node.kill().await?;
        Ok(is_everywhere)
    }
}

#[tokio::test]
async fn a_node_serves_the_network_without_keys_only_on_request() -> anyhow::Result<()> {
    let node = Exposed::new("")?;

    let said = node.refusal().await?;
    ensure!(said.contains("--open") && said.contains("--secret-file"), "{said}");

    ensure!(node.listens_everywhere(node.command()?.arg("--open")).await?);
    ensure!(node.listens_everywhere(node.command()?.env("TRISTREAM_OPEN", "1")).await?);
    Ok(())
}

#[tokio::test]
async fn a_flag_wins_over_the_file_and_the_file_over_a_variable() -> anyhow::Result<()> {
    let node = Exposed::new("")?;
    let loopback = format!("127.0.0.1:{}", node.port);

    ensure!(!node.listens_everywhere(node.command()?.args(["--kinesis-listen", &loopback])).await?);

    let variables = [("TRISTREAM_OPEN", "1"), ("TRISTREAM_KINESIS_LISTEN", &loopback)];
    ensure!(node.listens_everywhere(node.command()?.envs(variables)).await?);
    Ok(())
}

#[tokio::test]
async fn a_mistake_in_the_settings_does_not_show_the_fault_token() -> anyhow::Result<()> {
    for line in ["fault_token = swordfish-swordfish", "fault_token = 'swordfish-swordfish' x"] {
        let said = Exposed::new(line)?.refusal().await?;
        ensure!(said.contains("line 4") && !said.contains("swordfish"), "{said}");
    }
    Ok(())
}

/// The response to an unsigned ListStreams with one more header.
async fn list_streams(cluster: &Cluster, header: (&str, &str)) -> anyhow::Result<(u16, String)> {
    let headers = [
        ("content-type", "application/x-amz-json-1.1"),
        ("x-amz-target", "Kinesis_20131202.ListStreams"),
        header,
    ];
    let address = cluster.kinesis("az-a")?;
    let response = raw_http::send(&address, "POST", "/", &headers, b"{}", PATIENCE).await?;
    Ok((response.status, String::from_utf8_lossy(&response.body).into_owned()))
}

#[tokio::test]
async fn a_page_at_a_private_address_cannot_read_the_cluster() -> anyhow::Result<()> {
    let cluster = start("--allow-origin http://10.0.0.8").await?;

    for (origin, expected) in [
        ("http://192.168.1.20", 403),
        ("http://10.0.0.7:8080", 403),
        ("http://[fd00::1]", 403),
        ("http://10.0.0.8", 200),
        ("http://localhost:3000", 200),
        ("http://127.0.0.1:3000", 200),
    ] {
        let (status, body) = list_streams(&cluster, ("origin", origin)).await?;
        assert_eq!(status, expected, "{origin}: {body}");
    }
    Ok(())
}

#[tokio::test]
async fn an_open_node_shows_no_stream_under_a_foreign_name() -> anyhow::Result<()> {
    let up_arguments =
        ["--stream", "payroll:1", "--allow-origin", "metrics.example", "--tls-name", "tls.example"];
    let variables = vec![("TRISTREAM_PUBLIC_URL", "https://streams.example:8443")];
    let up_arguments = up_arguments.map(str::to_owned).into();
    let cluster = Cluster::start(Options { up_arguments, variables, ..Options::default() }).await?;

    let address = cluster.kinesis("az-a")?;
    let get = async |host: &str, path: &str| {
        let connection = tokio::net::TcpStream::connect(&address).await?;
        let response = raw_http::exchange(connection, host, "GET", path, &[], b"").await?;
        anyhow::Ok(String::from_utf8_lossy(&response).into_owned())
    };

    for path in ["/metrics", "/admin/v1/cluster"] {
        for host in ["rebound.example:4567", "internal.example", "localhost.example"] {
            let response = get(host, path).await?;
            ensure!(!response.contains("payroll"), "{host}{path} shows the stream");
            ensure!(response.contains(" 403 ") && response.contains("allow_origins"), "{response}");
        }
        for host in [
            "10.0.0.7:4567",
            "[fd00::1]",
            "az-a:4567",
            "host.docker.internal:4567",
            "tristream.default.svc",
            "tristream-0.tristream.default.svc.cluster.local.",
            "streams.example",
            "metrics.example:4560",
            "tls.example",
            "node1.local",
            "node1.home.arpa",
        ] {
            ensure!(get(host, path).await?.starts_with("HTTP/1.1 200"), "{host}{path}");
        }
    }
    ensure!(get("rebound.example", "/readyz").await?.contains(" 200 "));
    Ok(())
}

#[tokio::test]
async fn a_cluster_that_is_founded_secured_requires_tls_of_other_machines() -> anyhow::Result<()> {
    const PROXY: (&str, &str) = ("TRISTREAM_TRUSTED_PROXIES", "127.0.0.1");
    const FROM_AFAR: (&str, &str) = ("x-forwarded-for", "192.0.2.1");
    let requires_tls = async |cluster: &Cluster| {
        anyhow::Ok(list_streams(cluster, FROM_AFAR).await?.1.contains("only over TLS"))
    };

    let founded =
        Cluster::start(Options { variables: vec![PROXY], ..secured::options(true) }).await?;
    ensure!(requires_tls(&founded).await?);
    secured::sdk(&founded, "az-a")?.list_streams().send().await?;
    let health = [FROM_AFAR];
    let address = founded.kinesis("az-a")?;
    assert_eq!(
        raw_http::send(&address, "GET", "/readyz", &health, b"", PATIENCE).await?.status,
        200
    );
    drop(founded);

    let variables = vec![PROXY, ("TRISTREAM_ALLOW_PLAIN_HTTP", "1")];
    let exempt = Cluster::start(Options { variables, ..secured::options(true) }).await?;
    ensure!(!requires_tls(&exempt).await?);
    drop(exempt);

    // The clients of a running cluster may depend on plain HTTP.
    let later = Cluster::start(Options { variables: vec![PROXY], ..Options::default() }).await?;
    run(&later, "secure").await?;
    ensure!(!requires_tls(&later).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_node_that_is_cut_off_stops_accepting_a_revoked_key() -> anyhow::Result<()> {
    let cluster = start("--secure --enable-faults --stream s:1").await?;
    let key = secured::create_user(&cluster, "alice", &Policy::Producer("s")).await?;
    let address = format!("http://{}", cluster.kinesis("az-c")?);
    let alice = sdk::client_with(&address, &key, None, 1)?;
    alice.describe_stream_summary().stream_name("s").send().await?;

    run(&cluster, "fault partition --az az-c --for 5m").await?;
    let revoke = format!("key revoke {} --endpoint {}", key.access_key_id, cluster.peer("az-a")?);
    admin::wait("the revocation", PATIENCE, async || run(&cluster, &revoke).await.map(Some))
        .await?;

    let root = secured::sdk(&cluster, "az-c")?;
    let status = admin::wait("the end of the key", Duration::from_secs(90), async || {
        let described = alice.describe_stream_summary().stream_name("s").send().await;
        Ok(described.err().and_then(|error| Some(error.raw_response()?.status().as_u16())))
    })
    .await?;
    assert_eq!(status, 503);
    root.describe_stream_summary().stream_name("s").send().await?;
    Ok(())
}
