//! A node takes a stream of forwarded puts only if it is the one that the stream is meant for, and
//! no put that comes too late.

use futures::{TryStreamExt, stream};
use tonic::Code;
use tristream_client::wire::peer_client::PeerClient;
use tristream_client::wire::{ForwardedPut, Hello, ProbeRequest};
use tristream_cluster_tests::clusters::in_process::{Cluster, Storage};

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_for_another_node_or_cluster_is_refused_and_a_late_put_ends_it()
-> anyhow::Result<()> {
    let cluster = Cluster::start(Storage::Simulated).await?;
    let mut peer = PeerClient::new(
        tonic::transport::Endpoint::new(format!("http://{}", cluster.config(0).nodes[0].peer))?
            .connect()
            .await?,
    );
    let it = peer.probe(ProbeRequest::default()).await?.into_inner();
    let node = it.founders.iter().find(|founder| founder.az == it.az).expect("a founder").node;
    let mut answered = async |cluster: &str, to| {
        let hello = Some(Hello { cluster: cluster.to_owned(), to, ..Default::default() });
        let puts = [
            ForwardedPut { hello, ..Default::default() },
            ForwardedPut { id: 7, sent_ms: 3_600_000, ..Default::default() },
            // Its time was over when the stream began.
            ForwardedPut { id: 8, ..Default::default() },
        ];
        let answers = peer.forward_puts(stream::iter(puts)).await.map_err(|it| it.code())?;
        answers.into_inner().map_ok(|it| it.id).map_err(|it| it.code()).try_collect().await
    };
    assert_eq!(answered(&it.cluster, node).await, Ok(vec![7]));
    assert_eq!(answered(&it.cluster, node + 1).await, Err(Code::FailedPrecondition));
    assert_eq!(answered("another", node).await, Err(Code::FailedPrecondition));
    Ok(())
}
