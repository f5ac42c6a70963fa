//! A program that uses the stable API of the client, which `README.md` lists, still compiles.
//!
//! If it does not, a change breaks programs that follow the user docs. It is never run, because it
//! needs a cluster.

#![expect(dead_code, reason = "it is only compiled")]

use std::time::Duration;

use tristream_client::domain::{Effect, Retry, SequenceNumber};
use tristream_client::{
    Access, Client, Commit, Connection, Connector, Credentials, Cursor, Error, GroupOptions,
    Options, Record, Start, StreamName,
};

const NODES: [&str; 3] = ["127.0.0.1:5567", "127.0.0.1:5568", "127.0.0.1:5569"];

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

fn show(_: impl std::fmt::Display) {}

fn process(_key: &str, _data: &[u8]) {}

fn connect() -> Outcome<Client> {
    let connector = Connector::new(|address: String| async move {
        let connection: Connection = Box::new(tokio::net::TcpStream::connect(address).await?);
        Ok(connection)
    });
    let deadline = Duration::from_secs(30);
    let options = Options { deadline, connector: Some(connector), ..Options::default() };
    Ok(Client::connect(NODES, options)?)
}

fn connect_secure(authority: &str, key: String, secret: String) -> Outcome<Client> {
    let credentials = Credentials { access_key_id: key, secret_access_key: secret };
    let access = Access::new(authority, credentials)?;
    Ok(Client::connect_secure(NODES, Options::default(), access)?)
}

async fn create(client: &Client) -> Outcome<StreamName> {
    let stream: StreamName = "orders".parse()?;
    match client.create_stream(&stream, Some(4)).await {
        Ok(()) | Err(Error::AlreadyExists(_)) => {}
        Err(error) => return Err(error.into()),
    }
    client.wait_until_active(&stream, Duration::from_secs(30)).await?;
    Ok(stream)
}

async fn put(client: &Client, stream: &StreamName) -> Outcome<SequenceNumber> {
    let number = client.put(stream, Record::new("alice", "one coffee")?).await?;
    show(number);
    show(number.shard);
    Ok(number)
}

async fn produce(client: &Client, stream: &StreamName) -> Outcome {
    let producer = client.producer(stream).await?;
    let receipt = producer.send(Record::new(format!("customer-{}", 1), format!("order {}", 1))?);
    show(receipt.await.await?);
    producer.finish().await?;
    Ok(())
}

async fn consume(client: &Client, stream: &StreamName) -> Outcome {
    let mut consumer = client.consumer(stream, Start::Latest).await?;
    if let Some(event) = consumer.next().await {
        let event = event?;
        show(event.shard);
        for record in event.records {
            process(record.partition_key.as_str(), &record.data);
        }
    }

    while let Some(event) = consumer.next_unpacked().await {
        for record in event?.user_records() {
            show(record.sequence_number);
            show(record.subsequence_number);
            process("", &record.data);
        }
    }
    Ok(())
}

async fn subscribe(client: &Client, stream: &StreamName, number: SequenceNumber) -> Outcome {
    let mut subscription = client.subscribe(stream, number.shard, Start::At(number)).await?;
    if let Some(event) = subscription.next().await? {
        show(event.records.len());
    }
    while let Some(event) = subscription.next_unpacked().await? {
        show(event.user_records().count());
    }
    Ok(())
}

async fn join(client: &Client, stream: &StreamName) -> Outcome {
    client.group(stream, "mail").await?;

    let mut options = GroupOptions::default();
    options.start = Start::TrimHorizon;
    let mut member = client.group_with(stream, "billing", options).await?;
    loop {
        let batch = member.next().await?;
        show(batch.id);
        show(batch.shard);
        for record in &batch.records {
            process(record.partition_key.as_str(), &record.data);
        }
        if batch.commit().await? == Commit::Fenced {
            return Ok(());
        }
    }
}

async fn claim(client: &Client, stream: &StreamName) -> Outcome {
    let mut cursor: Cursor = client.cursor(stream, "report", Start::TrimHorizon).await?;
    show(&cursor.note);
    let positions = Vec::from_iter(cursor.positions.values().copied());
    cursor.store(&positions, "a note").await?;
    Ok(())
}

fn may_repeat(error: &Error) -> bool {
    let is_final = error.is_denied() || error.retry() == Retry::Never;
    let is_full = matches!(error, Error::StorageFull(_));
    !is_final && !is_full && error.effect() == Effect::None
}
