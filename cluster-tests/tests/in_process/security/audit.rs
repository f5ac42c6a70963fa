//! The audit log has one line for each call of every operation, with its real outcome and its
//! resource.

use super::entry_points::{EntryPoint, Request, entry_points, knock, source};
use super::requests::{Grpc, Signer};
use super::*;

/// Whether the node has carried out a call, by its response.
fn has_succeeded(entry_point: &EntryPoint, said: &str) -> bool {
    let Request::Grpc(method, _) = &entry_point.request else { return said.starts_with('2') };
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../proto/v1")).unwrap();
    let protos: String = files.map(|it| source(it.unwrap().path().to_str().unwrap())).collect();
    let after = |text: &str, start: &str| Some(text.split_once(start)?.1.to_owned());
    let (service, method) = method.split_once('/').unwrap();
    let rpc = [format!("service {service} {{"), format!("rpc {method}("), "returns (".to_owned()];
    let rpc = rpc.iter().fold(protos.clone(), |text, start| after(&text, start).unwrap());
    let response = rpc.trim_start_matches("stream ").split(')').next().unwrap();
    let fields = after(&protos, &format!("message {response} {{")).unwrap();
    let number = after(fields.split("\n}").next().unwrap(), "Refusal refusal = ");
    // A refused call's message has only that field, whose key follows the five bytes of the frame's
    // header.
    let key = number.map(|it| char::from((it.as_bytes()[0] - b'0') << 3 | 2));
    let is_fenced = response == "StepResponse" && said.chars().nth(5) == Some('\u{8}');
    !said.starts_with("status ") && !is_fenced && (key.is_none() || said.chars().nth(5) != key)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_operation_is_audited_once_with_its_outcome_and_resource() -> Result<()> {
    let mut options = secured::options(true);
    options.up_arguments.push("--enable-faults".to_owned());
    options.variables.push(("TRISTREAM_AUDIT_DATA_CALLS", "1"));
    let mut cluster = Cluster::start(options).await?;
    let entry_points = entry_points(&cluster, "target").await?;
    let grpc = Grpc::over_tls(&cluster).await?;
    let mut expected = Vec::new();
    for (name, action) in [("denied", "s3:*"), ("observer", "tristream:Observe"), ("allowed", "*")]
    {
        let key = user(&cluster, name, allow(action, "*")).await?;
        for entry_point in &entry_points {
            let (said, _) = knock(&cluster, &grpc, entry_point, Signer::Key(&key)).await?;
            expected.push((
                name.to_owned(),
                entry_point.name.clone(),
                has_succeeded(entry_point, &said),
            ));
        }
    }
    drop(grpc);
    cluster.stop().await?;

    let mut extra = Vec::new();
    assert!(expected.iter().filter(|it| it.2).count() > 50, "{expected:?}");
    for line in std::fs::read_to_string(cluster.data_dir().join("az-a/audit/audit.jsonl"))?.lines()
    {
        let event: Value = serde_json::from_str(line)?;
        let Some(user) = event["userIdentity"]["userName"].as_str() else { continue };
        let name = event["eventName"].as_str().unwrap();
        // Some operations of other services are named like one of Kinesis.
        let mut namesakes =
            entry_points.iter().filter(|it| it.name == name).map(|it| it.is_of_stream);
        let is_of_stream = match event["eventSource"].as_str().unwrap() {
            "kinesis.amazonaws.com" => namesakes.any(|it| it),
            _ => namesakes.all(|it| it),
        };
        assert!(!is_of_stream || event["resources"].to_string().contains("/target"), "{line}");
        let outcome = (user.to_owned(), name.to_owned(), event["errorCode"].is_null());
        for _ in 0..event["additionalEventData"]["count"].as_u64().unwrap() {
            match expected.iter().position(|it| *it == outcome) {
                Some(at) => drop(expected.swap_remove(at)),
                None => extra.push(outcome.clone()),
            }
        }
    }
    assert!(expected.is_empty(), "missing: {expected:?}\nfalse: {extra:?}");
    assert!(extra.is_empty(), "missing: {expected:?}\nfalse: {extra:?}");
    Ok(())
}
