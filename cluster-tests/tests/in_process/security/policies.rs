//! What policies allow: across accounts, by conditions, through tokens, and for calls that go on.

use std::time::Duration;

use futures::{FutureExt, StreamExt};
use prost::Message;
use tristream_client::Start;
use tristream_cluster_tests::clusters::{admin, processes};
use tristream_proto::wire;

use super::requests::{Grpc, Http, LIMIT, Signer, kinesis, once};
use super::*;

const GUEST: &str = "111111111111";

#[track_caller]
pub(super) fn assert_fails(result: Result<Value, String>, with: &str) {
    assert!(
        result.as_ref().is_err_and(|error| error.contains(with)),
        "{result:?} does not fail with {with}"
    );
}

pub(super) async fn share(
    cluster: &Cluster,
    owner: Signer<'_>,
    statement: Value,
) -> Result<Value, String> {
    let policy = json!({"Version": "2012-10-17", "Statement": statement}).to_string();
    kinesis(
        cluster,
        owner,
        "PutResourcePolicy",
        json!({"ResourceARN": arn(HOME, "orders"), "Policy": policy}),
    )
    .await
}

/// A guest is shut out of `orders`, also with the owner's tokens, until the resource policy admits
/// it.
async fn a_guest_needs_an_invitation(
    cluster: &Cluster,
    owner: Signer<'_>,
    guest: Signer<'_>,
    outside: &str,
) {
    let stream = arn(HOME, "orders");
    let start = json!({"StreamARN": stream, "ShardId": "shardId-000000000000", "ShardIteratorType": "TRIM_HORIZON"});
    let iterator = kinesis(cluster, owner, "GetShardIterator", start).await.unwrap();
    let page = kinesis(cluster, owner, "ListShards", json!({"StreamARN": stream, "MaxResults": 1}))
        .await
        .unwrap();
    let calls = [
        ("PutRecord", json!({"StreamARN": stream, "PartitionKey": "k", "Data": ""}), outside),
        ("GetRecords", iterator, "no resource-based policy allows the kinesis:GetRecords action"),
        ("ListShards", json!({"NextToken": page["NextToken"]}), "AccessDeniedException"),
    ];
    for (operation, body, error) in calls.clone() {
        assert_fails(kinesis(cluster, guest, operation, body).await, error);
    }

    let invitation = json!({"Effect": "Allow", "Principal": {"AWS": GUEST}, "Action": "kinesis:*", "Resource": stream});
    share(cluster, owner, invitation).await.unwrap();
    for (operation, body, _) in calls {
        kinesis(cluster, guest, operation, body).await.unwrap();
    }
    assert_fails(
        kinesis(cluster, guest, "DeleteStream", json!({"StreamARN": stream})).await,
        outside,
    );
    assert_eq!(
        kinesis(cluster, guest, "ListStreams", json!({})).await.unwrap()["StreamNames"],
        json!([])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_an_open_cluster_only_a_resource_policy_admits_another_account() -> Result<()> {
    let cluster = Cluster::start(processes::Options::default()).await?;
    run(&cluster, "stream create orders --shards 2 --wait").await?;
    let guest =
        Credentials { access_key_id: GUEST.to_owned(), secret_access_key: "any".to_owned() };
    a_guest_needs_an_invitation(
        &cluster,
        Signer::Nobody,
        Signer::Key(&guest),
        "ResourceNotFoundException",
    )
    .await;
    Ok(())
}

/// A client that learned the plain name from an older node would take the full one for another
/// stream at the next reshard.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_first_description_spells_out_the_name_of_a_shared_stream() -> Result<()> {
    let cluster = Cluster::start(secured::options(true)).await?;
    run(&cluster, "stream create orders --shards 1 --wait").await?;
    run(&cluster, "policy create all --administrator").await?;
    run(&cluster, &format!("user create guest --account {GUEST} --policy all")).await?;
    let guest = another_key(&cluster, "guest").await?;
    let stream = arn(HOME, "orders");
    let invitation = json!({"Effect": "Allow", "Principal": {"AWS": GUEST}, "Action": "kinesis:*", "Resource": stream});
    share(&cluster, Signer::Key(&root(&cluster)), invitation).await.unwrap();

    let first = native(&cluster, &guest)?.describe_stream(&"orders".parse()?).await?;
    assert_eq!(first.name.to_string(), format!("{HOME}/us-east-1/orders"));
    let again = wire::DescribeStreamRequest {
        name: "orders".to_owned(),
        map_version_min: 1,
        ..Default::default()
    };
    let grpc = Grpc::over_tls(&cluster).await?;
    let again = once(again.encode_to_vec());
    let said = grpc.call("Tristream/DescribeStream", Signer::Key(&guest), again).await?;
    assert!(said.contains("az-b"), "{said}");
    assert!(!said.contains("/orders"), "{said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_decide_across_accounts_and_by_conditions() -> Result<()> {
    let cluster = Cluster::start(secured::options(true)).await?;
    let owner = root(&cluster);
    let stream = arn(HOME, "orders");
    let owner = Signer::Key(&owner);
    run(&cluster, "stream create orders --shards 2 --wait").await?;
    run(&cluster, "policy create all --administrator").await?;
    run(&cluster, &format!("user create guest --account {GUEST} --policy all")).await?;
    let guest = another_key(&cluster, "guest").await?;
    a_guest_needs_an_invitation(&cluster, owner, Signer::Key(&guest), "AccessDeniedException")
        .await;
    assert!(native(&cluster, &guest)?.cluster_status().await.unwrap_err().is_denied());

    let mut by_tag = allow(json!(["kinesis:PutRecord", "kinesis:CreateStream"]), "*");
    by_tag["Condition"] = json!({"StringEqualsIfExists": {"aws:ResourceTag/team": "a"}, "IpAddress": {"aws:SourceIp": "127.0.0.0/8"}});
    let key = user(&cluster, "app", by_tag).await?;
    let app = Signer::Key(&key);
    let record = json!({"StreamName": "orders", "PartitionKey": "k", "Data": ""});
    let tag = async |team| {
        kinesis(
            &cluster,
            owner,
            "AddTagsToStream",
            json!({"StreamName": "orders", "Tags": {"team": team}}),
        )
        .await
    };
    tag("b").await.unwrap();
    let denial = format!(
        "AccessDeniedException: User: arn:aws:iam::{HOME}:user/app is not authorized to perform: kinesis:PutRecord on \
         resource: {stream} because no identity-based policy allows the kinesis:PutRecord action"
    );
    assert_eq!(kinesis(&cluster, app, "PutRecord", record.clone()).await, Err(denial));
    tag("a").await.unwrap();
    kinesis(&cluster, app, "PutRecord", record.clone()).await.unwrap();
    let tagged = json!({"StreamName": "new", "Tags": {"team": "a"}});
    assert_fails(kinesis(&cluster, app, "CreateStream", tagged).await, "kinesis:AddTagsToStream");
    let long = json!({"StreamName": "orders", "TagKeys": ["a".repeat(1 << 20)]});
    assert_fails(kinesis(&cluster, app, "RemoveTagsFromStream", long).await, "too long");

    let mut only_tls =
        json!({"Effect": "Deny", "Principal": "*", "Action": "kinesis:*", "Resource": stream});
    only_tls["Condition"] = json!({"Bool": {"aws:SecureTransprot": "false"}});
    assert_fails(share(&cluster, owner, only_tls.clone()).await, "aws:SecureTransprot");
    only_tls["Condition"] = json!({"Bool": {"aws:SecureTransport": "false"}});
    share(&cluster, owner, only_tls).await.unwrap();
    assert_fails(
        kinesis(&cluster, app, "PutRecord", record.clone()).await,
        "explicit deny in a resource-based policy",
    );
    kinesis(&cluster, owner, "PutRecord", record).await.unwrap();

    let power =
        user(&cluster, "power", json!({"Effect": "Allow", "NotAction": "iam:*", "Resource": "*"}))
            .await?;
    let new_key = wire::change_access_request::Change::CreateKey("guest".to_owned());
    assert!(native(&cluster, &power)?.change_access(new_key).await.unwrap_err().is_denied());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_key_loses_its_subscriptions_tokens_and_waiting_calls() -> Result<()> {
    let cluster = Cluster::start(secured::options(true)).await?;
    run(&cluster, "stream create orders --shards 1 --wait").await?;
    let key = user(&cluster, "admin", allow("*", "*")).await?;
    let address = &cluster.addresses()[0];
    let client = native(&cluster, &key)?;

    let status = async |path, token: &str| {
        Http::page("GET", path, "").send(address, Signer::Bearer(token)).await.unwrap().status
    };
    let token = |purpose| client.issue_token(purpose, Duration::from_secs(600));
    let observe = token(wire::issue_token_request::Purpose::Observe).await?.token;
    let login = token(wire::issue_token_request::Purpose::Login).await?.token;
    let session = Http::page("GET", "/console/api/session", "")
        .send(address, Signer::Bearer(&login))
        .await?
        .json()?;
    let session = session["session"].as_str().unwrap();
    let records = "/console/api/records?stream=orders";
    let renew = "/console/api/session";
    assert_eq!(
        [
            status("/metrics", &observe).await,
            status(records, &observe).await,
            status(renew, &observe).await
        ],
        [200, 403, 401]
    );
    assert_eq!(
        [
            status(records, session).await,
            status(renew, session).await,
            status(records, &login).await
        ],
        [200, 401, 401]
    );
    assert_fails(
        kinesis(&cluster, Signer::Bearer(session), "ListStreams", json!({})).await,
        "IncompleteSignature",
    );

    let register = json!({"StreamARN": arn(HOME, "orders"), "ConsumerName": "c"});
    let consumer =
        kinesis(&cluster, Signer::Key(&key), "RegisterStreamConsumer", register).await.unwrap();
    let sdk = tristream_cluster_tests::clients::sdk::client_with(
        &format!("http://{address}"),
        &key,
        None,
        1,
    )?;
    let latest =
        aws_sdk_kinesis::types::StartingPosition::builder().r#type("LATEST".into()).build()?;
    let subscribe =
        sdk.subscribe_to_shard().shard_id("shardId-000000000000").starting_position(latest);
    let mut pushed = subscribe
        .consumer_arn(consumer["Consumer"]["ConsumerARN"].as_str().unwrap())
        .send()
        .await?
        .event_stream;
    let mut subscription = client.subscribe(&"orders".parse()?, 0.into(), Start::Latest).await?;
    subscription.next().await?;
    // These calls send their headers now, and their messages after the revocation.
    let grpc = Grpc::over_tls(&cluster).await?;
    let (release, released) = tokio::sync::oneshot::channel::<()>();
    let released = released.map(drop).shared();
    let late = |message: Vec<u8>| released.clone().map(|()| message).into_stream().boxed();
    let change = Some(wire::change_access_request::Change::CreateKey("admin".to_owned()));
    let create = grpc.call(
        "Security/ChangeAccess",
        Signer::Key(&key),
        late(wire::ChangeAccessRequest { change }.encode_to_vec()),
    );
    let delete = wire::DeleteStreamRequest { name: "orders".to_owned() }.encode_to_vec();
    let delete = grpc.call("Tristream/DeleteStream", Signer::Key(&key), late(delete));
    grpc.call("Peer/Probe", Signer::Key(&key), once(vec![])).await?;

    run(&cluster, &format!("key revoke {}", key.access_key_id)).await?;
    drop(release);
    for said in [create.await?, delete.await?] {
        assert!(said.contains("security token included in the request is invalid"), "{said}");
    }
    assert_eq!([status("/metrics", &observe).await, status(records, session).await], [401, 401]);
    tokio::time::timeout(LIMIT, async {
        while pushed.recv().await.is_ok_and(|it| it.is_some()) {}
    })
    .await?;
    let end = async {
        loop {
            if let Err(error) = subscription.next().await {
                return error;
            }
        }
    };
    assert!(tokio::time::timeout(LIMIT, end).await?.is_denied());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run processes"]
async fn control_calls_are_audited_and_copied_into_a_stream() -> Result<()> {
    let audit_stream =
        |settings: &mut toml::Table| drop(settings.insert("audit_stream".into(), "trail".into()));
    let cluster = Cluster::start_with(secured::options(true), audit_stream).await?;
    run(&cluster, "stream create trail --shards 1 --wait").await?;
    let key = user(&cluster, "app", allow("kinesis:*", "*")).await?;
    let app = Signer::Key(&key);
    let create = json!({"StreamName": "orders", "ShardCount": 1});
    kinesis(&cluster, app, "CreateStream", create.clone()).await.unwrap();
    assert_fails(kinesis(&cluster, app, "CreateStream", create).await, "ResourceInUseException");

    let sdk = secured::sdk(&cluster, "az-a")?;
    let events = admin::wait("both calls in the stream", LIMIT, async || {
        let start = sdk.get_shard_iterator().stream_name("trail").shard_id("shardId-000000000000");
        let start = start.shard_iterator_type("TRIM_HORIZON".into()).send().await?;
        let page = sdk.get_records().set_shard_iterator(start.shard_iterator).send().await?;
        let events = page
            .records
            .iter()
            .map(|it| serde_json::from_slice::<Value>(it.data.as_ref()).unwrap());
        let events: Vec<Value> =
            events.filter(|event| event["userIdentity"]["userName"] == "app").collect();
        Ok((events.len() == 2).then_some(events))
    })
    .await?;
    let first = &events[0];
    let identity = &events[0]["userIdentity"];
    assert_eq!(
        (&first["eventSource"], &first["eventName"]),
        (&json!("kinesis.amazonaws.com"), &json!("CreateStream"))
    );
    assert_eq!(first["requestParameters"], json!({"streamName": "orders", "shardCount": 1}));
    assert_eq!(
        (&identity["type"], &identity["accessKeyId"]),
        (&json!("IAMUser"), &json!(key.access_key_id))
    );
    assert_eq!(
        (first.get("errorCode"), &events[1]["errorCode"]),
        (None, &json!("ResourceInUseException"))
    );
    let logged = secured::audit_events(&cluster).await?;
    assert!(events.iter().all(|event| logged.contains(event)));
    Ok(())
}
