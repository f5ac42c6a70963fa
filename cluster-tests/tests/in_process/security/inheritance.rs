//! What is inherited: a stream's Deny by its consumers, groups and jobs, but no grant by a later
//! user of the same name.

use tristream_client::Start;
use tristream_client::wire::GroupSelector;

use super::jobs::{Aws, delivery, mapping, start};
use super::policies::{assert_fails, share};
use super::requests::{Signer, kinesis};
use super::*;

async fn register(cluster: &Cluster, owner: Signer<'_>) -> Value {
    let consumer = json!({"StreamARN": arn(HOME, "orders"), "ConsumerName": "c"});
    let registered = kinesis(cluster, owner, "RegisterStreamConsumer", consumer).await;
    registered.unwrap()["Consumer"]["ConsumerARN"].take()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run processes"]
async fn a_deny_on_a_stream_covers_its_consumers_groups_and_jobs() -> Result<()> {
    let cluster = start(true).await?;
    let root = root(&cluster);
    let key = user(&cluster, "app", allow("*", "*")).await?;
    let owner = Signer::Key(&root);
    let app = Aws(&cluster, Signer::Key(&key));
    let consumer = register(&cluster, owner).await;
    let client = native(&cluster, &key)?;
    let orders = "orders".parse()?;
    app.firehose("CreateDeliveryStream", delivery("d")).await.unwrap();
    let mapped = app.lambda("POST", "", mapping()).await.unwrap();
    let uuid = mapped["UUID"].as_str().unwrap();
    client.cursor(&orders, "g", Start::Latest).await?;

    let only_from = |network| {
        json!({"Effect": "Deny", "Principal": "*", "Action": "kinesis:*", "Resource": arn(HOME, "orders"),
            "Condition": {"NotIpAddress": {"aws:SourceIp": network}}})
    };
    // The shard does not exist, so an admitted subscription ends at once.
    let subscription = json!({"ConsumerARN": consumer, "ShardId": "shardId-000000000009", "StartingPosition": {"Type": "LATEST"}});
    let call = |operation| kinesis(&cluster, app.1, operation, subscription.clone());
    share(&cluster, owner, only_from("127.0.0.0/8")).await.unwrap();
    assert_fails(call("SubscribeToShard").await, "ResourceNotFoundException");
    share(&cluster, owner, only_from("10.0.0.0/8")).await.unwrap();
    for result in [
        call("SubscribeToShard").await,
        call("DeregisterStreamConsumer").await,
        app.firehose("CreateDeliveryStream", delivery("e")).await,
        app.firehose("DeleteDeliveryStream", delivery("d")).await,
        app.lambda("PUT", uuid, json!({"Enabled": false})).await,
        app.lambda("DELETE", uuid, json!({})).await,
    ] {
        assert_fails(result, "explicit deny in a resource-based policy");
    }

    // The shard map stays visible, so these calls get as far as the group.
    let mut no_reads = only_from("10.0.0.0/8");
    no_reads["Action"] = "kinesis:GetRecords".into();
    share(&cluster, owner, no_reads).await.unwrap();
    // This command waits until every node has the metadata.
    run(&cluster, "user create other").await?;
    let group = GroupSelector { name: "g".to_owned(), ..GroupSelector::default() };
    for error in [
        client.group(&orders, "h").await.err(),
        client.cursor(&orders, "g", Start::Latest).await.err(),
        client.seek_group(&group, None, Start::Latest).await.err(),
        client.delete_group(&group, true).await.err(),
    ] {
        assert!(error.as_ref().is_some_and(|it| it.is_denied()), "{error:?}");
    }
    let mut check = cluster.tristream("policy check app tristream:UseGroup orders/group/g");
    let explained = String::from_utf8(command::output(&mut check, PROCESS_LIMIT).await?.stdout)?;
    assert!(explained.contains("a Deny on a stream"), "{explained}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run processes"]
async fn a_recreated_user_or_role_inherits_no_grants() -> Result<()> {
    let cluster = start(true).await?;
    let root = root(&cluster);
    let owner = Signer::Key(&root);
    let resources = [json!(arn(HOME, "orders")), register(&cluster, owner).await];
    let principals =
        ["user/ann", "role/ann", "user/bob"].map(|it| format!("arn:aws:iam::{HOME}:{it}"));
    let grant = json!({"Statement": {"Effect": "Allow", "Principal": {"AWS": principals}, "Action": "kinesis:*"}});
    let put = async || {
        for resource in &resources {
            let policy = json!({"ResourceARN": resource, "Policy": grant.to_string()});
            kinesis(&cluster, owner, "PutResourcePolicy", policy).await.unwrap();
        }
    };
    let grants_of = async |name: &str| {
        let mut count = 0;
        for resource in &resources {
            let check =
                format!("policy check {name} kinesis:TagResource {}", resource.as_str().unwrap());
            let output = command::output(&mut cluster.tristream(&check), PROCESS_LIMIT).await;
            count +=
                String::from_utf8(output.unwrap().stdout).unwrap().matches("is allowed").count();
        }
        count
    };

    run(&cluster, "user create bob").await?;
    put().await;
    for name in ["ann", "role/ann"] {
        run(&cluster, &format!("user create {name}")).await?;
        assert_eq!(grants_of(name).await, 2);
        run(&cluster, &format!("user delete {name}")).await?;
        run(&cluster, &format!("user create {name}")).await?;
        assert_eq!((grants_of(name).await, grants_of("bob").await), (0, 2), "{name}");
    }

    let key = another_key(&cluster, "ann").await?;
    let list =
        || kinesis(&cluster, Signer::Key(&key), "ListShards", json!({"StreamName": "orders"}));
    assert_fails(list().await, "AccessDeniedException");
    put().await;
    list().await.unwrap();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run processes"]
async fn a_deny_on_a_delivery_covers_its_own_stream() -> Result<()> {
    let cluster = start(true).await?;
    let root = root(&cluster);
    let owner = Aws(&cluster, Signer::Key(&root));
    for name in ["prod", "test"] {
        let direct = json!({"DeliveryStreamName": name, "Tags": [{"Key": "env", "Value": name}],
            "S3DestinationConfiguration": delivery(name)["S3DestinationConfiguration"]});
        owner.firehose("CreateDeliveryStream", direct).await.unwrap();
    }

    let by_tag = |action| {
        json!({"Effect": "Deny", "Action": action, "Resource": "*",
        "Condition": {"StringEquals": {"aws:ResourceTag/env": "prod"}}})
    };
    let by_arn = json!({"Effect": "Deny", "Action": "firehose:*",
        "Resource": format!("arn:aws:firehose:us-east-1:{HOME}:deliverystream/prod")});
    let body = |name| json!({"StreamName": format!("tristream.firehose.{name}"), "PartitionKey": "k", "Data": ""});

    for (name, deny) in
        [("ann", by_tag("kinesis:*")), ("bob", by_tag("firehose:*")), ("eve", by_arn)]
    {
        let key = user(&cluster, name, json!([allow("*", "*"), deny])).await?;
        let signer = Signer::Key(&key);
        kinesis(&cluster, signer, "PutRecord", body("test")).await.unwrap();
        for operation in ["PutRecord", "ListShards", "DeleteStream"] {
            assert_fails(kinesis(&cluster, signer, operation, body("prod")).await, "explicit deny");
        }
        let error =
            native(&cluster, &key)?.group(&"tristream.firehose.prod".parse()?, "g").await.err();
        assert!(error.as_ref().is_some_and(|it| it.is_denied()), "{error:?}");
        let mut check = cluster
            .tristream(&format!("policy check {name} kinesis:GetRecords tristream.firehose.prod"));
        let explained =
            String::from_utf8(command::output(&mut check, PROCESS_LIMIT).await?.stdout)?;
        assert!(explained.contains("a Deny on a delivery"), "{explained}");
    }

    kinesis(&cluster, owner.1, "DeleteStream", body("prod")).await.unwrap();
    let record = json!({"DeliveryStreamName": "prod", "Record": {"Data": ""}});
    assert_fails(owner.firehose("PutRecord", record).await, "was deleted");
    Ok(())
}
