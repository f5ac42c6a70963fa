//! Deliveries, mappings and tables: conditions on their tags, who may use the group of a job, and
//! who sees its errors.

use prost::Message;
use tristream_client::{GroupOptions, Start};
use tristream_cluster_tests::clusters::admin;
use tristream_proto::wire;

use super::policies::assert_fails;
use super::requests::{Grpc, Http, LIMIT, Signer, kinesis, once};
use super::*;

type Outcome = Result<Value, String>;

/// A caller of the AWS services of az-a.
pub(super) struct Aws<'a>(pub(super) &'a Cluster, pub(super) Signer<'a>);

impl Aws<'_> {
    pub(super) async fn firehose(&self, operation: &str, body: Value) -> Outcome {
        let target = Some(format!("Firehose_20150804.{operation}"));
        self.send(Http::aws("firehose", "application/x-amz-json-1.1", target, body.to_string()))
            .await
    }

    async fn dynamodb(&self, operation: &str, body: Value) -> Outcome {
        let target = Some(format!("DynamoDB_20120810.{operation}"));
        self.send(Http::aws("dynamodb", "application/x-amz-json-1.0", target, body.to_string()))
            .await
    }

    /// `path` is empty, the UUID of a mapping, or `tags/UUID`.
    pub(super) async fn lambda(&self, method: &'static str, path: &str, body: Value) -> Outcome {
        let root = if path.starts_with("tags/") {
            "2017-03-31"
        } else {
            "2015-03-31/event-source-mappings"
        };
        let request = Http::rest("lambda", method, &format!("/{root}/{path}"));
        self.send(Http { body: body.to_string(), ..request }).await
    }

    async fn send(&self, request: Http) -> Outcome {
        let response = request.send(&self.0.addresses()[0], self.1).await.unwrap();
        let json = response.json().unwrap_or_default();
        if response.status < 300 { Ok(json) } else { Err(json.to_string()) }
    }
}

/// A cluster with the stream `orders`, the role `job`, and a worker that lists the function `f`.
pub(super) async fn start(is_secure: bool) -> Result<Cluster> {
    let cluster = Cluster::start(secured::options(is_secure)).await?;
    let settings = "bucket_root = '../buckets'\n[functions.f]\ncommand = ['false']\nrole = 'job'\n";
    std::fs::write(cluster.data_dir().join("worker/worker.toml"), settings)?;
    run(&cluster, "stream create orders --shards 1 --wait").await?;
    if is_secure {
        run(&cluster, "policy create all --administrator").await?;
        run(&cluster, "user create role/job --policy all").await?;
    }
    Ok(cluster)
}

pub(super) fn delivery(name: &str) -> Value {
    let role = format!("arn:aws:iam::{HOME}:role/job");
    json!({
        "DeliveryStreamName": name,
        "DeliveryStreamType": "KinesisStreamAsSource",
        "KinesisStreamSourceConfiguration": {"KinesisStreamARN": arn(HOME, "orders"), "RoleARN": role},
        "S3DestinationConfiguration":
            {"BucketARN": "arn:aws:s3:::lake", "RoleARN": role, "BufferingHints": {"IntervalInSeconds": 0}},
    })
}

pub(super) fn mapping() -> Value {
    json!({"EventSourceArn": arn(HOME, "orders"), "FunctionName": "f", "StartingPosition": "LATEST"})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run processes"]
async fn every_service_supplies_resource_and_request_tags() -> Result<()> {
    let cluster = start(true).await?;
    let deny = |condition| json!({"Effect": "Deny", "Action": "*", "Resource": "*", "Condition": condition});
    let statements = json!([
        allow("*", "*"),
        deny(json!({"StringEquals": {"aws:ResourceTag/env": "prod"}})),
        deny(json!({"StringEquals": {"aws:RequestTag/env": "secret"}})),
        deny(json!({"ForAnyValue:StringEquals": {"aws:TagKeys": "owner"}})),
    ]);
    let key = user(&cluster, "app", statements).await?;
    let app = Aws(&cluster, Signer::Key(&key));
    let denied = |result| assert_fails(result, "explicit deny");
    let with = |body: &Value, name: &str, value: Value| {
        let mut body = body.clone();
        body[name] = value;
        body
    };

    let table_arn = format!("arn:aws:dynamodb:us-east-1:{HOME}:table/leases");
    let table = json!({
        "TableName": "leases",
        "ResourceArn": table_arn,
        "IndexName": "owners",
        "AttributeDefinitions": [{"AttributeName": "k", "AttributeType": "S"}],
        "KeySchema": [{"AttributeName": "k", "KeyType": "HASH"}],
        "BillingMode": "PAY_PER_REQUEST",
    });
    let of_firehose = [
        "CreateDeliveryStream",
        "TagDeliveryStream",
        "UntagDeliveryStream",
        "PutRecord",
        "DeleteDeliveryStream",
    ];
    let of_tables = ["CreateTable", "TagResource", "UntagResource", "Scan", "DeleteTable"];
    for (body, [create, tag, untag, data, delete]) in
        [(delivery("d"), of_firehose), (table, of_tables)]
    {
        let call = async |operation, body| match create {
            "CreateTable" => app.dynamodb(operation, body).await,
            _ => app.firehose(operation, body).await,
        };
        let tagged = |key, value| with(&body, "Tags", json!([{"Key": key, "Value": value}]));
        denied(call(create, tagged("env", "secret")).await);
        call(create, tagged("env", "test")).await.unwrap();
        denied(call(tag, tagged("owner", "app")).await);
        denied(call(untag, with(&body, "TagKeys", json!(["owner"]))).await);
        call(tag, tagged("env", "prod")).await.unwrap();
        denied(call(data, body.clone()).await);
        denied(call(delete, body).await);
    }
    let mut check = cluster.tristream(&format!("policy check app dynamodb:Scan {table_arn}"));
    let explained = String::from_utf8(command::output(&mut check, PROCESS_LIMIT).await?.stdout)?;
    assert!(explained.contains("denied explicitly"), "{explained}");

    denied(app.lambda("POST", "", with(&mapping(), "Tags", json!({"env": "secret"}))).await);
    let mapped = app.lambda("POST", "", mapping()).await.unwrap();
    let uuid = mapped["UUID"].as_str().unwrap();
    let tags = format!("tags/{uuid}");
    denied(app.lambda("POST", &tags, json!({"Tags": {"owner": "app"}})).await);
    denied(app.lambda("DELETE", &format!("{tags}?tagKeys=owner&tagKeys=x"), json!({})).await);
    app.lambda("POST", &tags, json!({"Tags": {"env": "prod"}})).await.unwrap();
    denied(app.lambda("DELETE", uuid, json!({})).await);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run processes"]
async fn only_workers_use_the_group_of_a_job() -> Result<()> {
    for is_secure in [false, true] {
        let cluster = start(is_secure).await?;
        let key = secured::root_key(&cluster)?;
        let (client, grpc) = match &key {
            Some(key) => (native(&cluster, key)?, Grpc::over_tls(&cluster).await?),
            None => (
                Client::connect(cluster.peers(), Options::default())?,
                Grpc::in_the_clear(&cluster).await?,
            ),
        };
        let signer = key.as_ref().map_or(Signer::Nobody, Signer::Key);
        let orders = "orders".parse()?;
        // The name is free until a job has it. This member then loses its shard.
        let name = "firehose.d";
        let aws = Aws(&cluster, signer);
        let _earlier = client.group(&orders, name).await?;
        aws.firehose("CreateDeliveryStream", delivery("d")).await.unwrap();
        let record = json!({"StreamName": "orders", "PartitionKey": "k", "Data": "aGk="});
        let put = kinesis(&cluster, signer, "PutRecord", record).await.unwrap();
        admin::wait("the delivery of the record", LIMIT, async || {
            let report = client.job_lags().await?.pop().and_then(|it| it.job?.report);
            Ok(report.filter(|it| it.delivered == 1))
        })
        .await?;

        let mut options = GroupOptions::default();
        options.member_name = if is_secure { "worker-1" } else { "tail-1" }.to_owned();
        let group = wire::GroupSelector { name: name.to_owned(), ..Default::default() };
        let step = wire::StepRequest {
            stream: "orders".to_owned(),
            incarnation: client.describe_stream(&orders).await?.incarnation.0,
            group: name.to_owned(),
            member: format!("{}-0", options.member_name),
            ..Default::default()
        };
        for said in [
            format!("{:?}", client.group_with(&orders, name, options).await.err()),
            format!("{:?}", client.cursor(&orders, name, Start::Latest).await.err()),
            format!("{:?}", client.seek_group(&group, None, Start::Latest).await.err()),
            format!("{:?}", client.delete_group(&group, true).await.err()),
            grpc.call("ConsumerGroups/Step", signer, once(step.encode_to_vec())).await?,
        ] {
            assert!(said.contains("only workers may use it"), "{said}");
        }
        let number = put["SequenceNumber"].as_str().unwrap();
        run(&cluster, &format!("group seek {name} --to after:{number}")).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_readers_of_a_stream_see_the_errors_that_quote_its_records() -> Result<()> {
    let cluster = start(true).await?;
    let text = "card 4111";
    let root = root(&cluster);
    let observe = allow(json!(["tristream:Observe", "lambda:*"]), "*");
    let read = allow("kinesis:GetRecords", arn(HOME, "orders"));
    let reader = user(&cluster, "reader", json!([observe, read])).await?;
    let observer = user(&cluster, "observer", observe).await?;

    let mapped = Aws(&cluster, Signer::Key(&root)).lambda("POST", "", mapping()).await.unwrap();
    let uuid = mapped["UUID"].as_str().unwrap();
    let code = "Lambda.FunctionError".to_owned();
    let report = wire::JobReport {
        arn: mapped["EventSourceMappingArn"].as_str().unwrap().to_owned(),
        last_error: Some(wire::JobError { time_ms: u64::MAX, code, message: text.to_owned() }),
        blocking: Some(wire::BlockingRecord::default()),
        ..Default::default()
    };
    let work =
        wire::WorkRequest { catalog: "{}".to_owned(), reports: vec![report], ..Default::default() };
    let group = wire::GroupSelector { name: format!("lambda.{uuid}"), ..Default::default() };

    for (key, expected) in [(&reader, text), (&observer, "requires kinesis:GetRecords")] {
        let client = native(&cluster, key)?;
        let aws = Aws(&cluster, Signer::Key(key));
        admin::wait("the error in every view", LIMIT, async || {
            native(&cluster, &root)?.work(&work).await?;
            let views = [
                format!("{:?}", aws.lambda("GET", uuid, json!({})).await),
                format!("{:?}", aws.lambda("GET", "", json!({})).await),
                format!("{:?}", aws.send(Http::page("GET", "/console/api/consumers", "")).await),
                format!("{:?}", client.job_lags().await),
                format!("{:?}", client.group_lag(&group).await),
            ];
            assert!(expected == text || !views.concat().contains(text), "{views:#?}");
            Ok(views.iter().all(|view| view.contains(expected)).then_some(()))
        })
        .await?;
    }
    Ok(())
}
