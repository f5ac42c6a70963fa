//! Calls to stores that are slow, stalled or unreliable.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures::future::join_all;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::*;

const STALL: Duration = Duration::from_secs(2);
const PIECES: usize = 64;

/// An S3 server that does what the last part of the key says.
async fn serve(stream: TcpStream) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    for served in 0.. {
        let mut head = String::new();
        while stream.read_line(&mut head).await? > 2 {}
        let Some(key) = head.split(' ').nth(1).and_then(|it| it.rsplit('/').next()) else { break };
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(0, |it| it.parse().unwrap())];
        let pause = STALL * 2 / PIECES as u32;
        let piece_bytes = body.len().div_ceil(PIECES).max(1);
        for piece in body.chunks_mut(piece_bytes) {
            stream.read_exact(piece).await?;
            sleep(pause).await;
        }
        let (status, piece, pieces) = match (key, key.split_once('-')) {
            ("hang", _) => std::future::pending().await,
            ("close" | "412-close", _) if served > 0 => break,
            ("slow", _) => ("200", "x".repeat(16 << 10), PIECES),
            ("trickle", _) => ("200", "x".to_owned(), 100 * PIECES),
            (_, Some((status, code))) => (status, format!("<Code>{code}</Code>"), 1),
            _ => ("200", served.to_string(), 1),
        };
        let length = piece.len() * pieces;
        let head = format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n");
        stream.write_all(head.as_bytes()).await?;
        for _ in 0..pieces {
            sleep(pause).await;
            stream.write_all(piece.as_bytes()).await?;
        }
    }
    Ok(())
}

async fn bucket(deadline: Duration) -> (Archive, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut server = JoinSet::new();
    let url = format!("http://{}", listener.local_addr().unwrap());
    server.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            connections.spawn(serve(stream));
        }
    });
    let key = s3::Credentials::Key("a".to_owned(), "b".to_owned(), None);
    let store = Arc::new(s3::S3::new("bucket", Some(&url), "here", key).unwrap());
    (Archive::new(Settings { deadline, ..Settings::new(url, store) }, None, Tasks::new()), server)
}

#[tokio::test]
async fn a_transfer_times_out_only_without_progress() {
    let (archive, _server) = bucket(STALL).await;
    let (buffered, large, slow, unanswered, hung, trickled) = tokio::join!(
        // The socket takes this one at once, long before it arrives.
        archive.create("buffered", vec![0; 3 << 20].into()),
        archive.create("large", vec![0; 16 << 20].into()),
        archive.read("slow", None),
        archive.create("hang", MARKER),
        archive.read("hang", None),
        archive.read("trickle", None),
    );
    assert_eq!((buffered, large, slow.map(|it| it.len())), (Ok(true), Ok(true), Ok(1 << 20)));
    for error in [unanswered.err(), hung.err(), trickled.err()] {
        assert!(matches!(error, Some(Error::Unavailable(why)) if why.contains("timed out")));
    }
}

#[tokio::test]
async fn connections_are_reused_and_one_that_closes_is_replaced() {
    let (archive, _server) = bucket(Duration::from_secs(60)).await;
    for (key, served_before) in [("a", "0"), ("b", "1"), ("close", "0"), ("c", "0")] {
        assert_eq!(archive.read(key, None).await.unwrap(), served_before);
    }
    let unknown = archive.create("412-close", "x".into()).await;
    assert!(matches!(unknown, Err(Error::Unavailable(_))), "{unknown:?}");
}

#[tokio::test]
async fn a_response_decides_the_kind_of_error() {
    let (archive, _server) = bucket(Duration::from_secs(60)).await;
    for (key, expected) in [
        ("301-PermanentRedirect", "cannot be used"),
        ("400-RequestTimeout", "unavailable"),
        ("403-AccessDenied", "cannot be used"),
        ("403-InvalidObjectState", "offline storage class"),
        ("404-NoSuchBucket", "cannot be used"),
        ("404-NoSuchKey", "lacks the object"),
        ("409-ConditionalRequestConflict", "unavailable"),
        ("416-InvalidRange", "too short"),
        ("501-NotImplemented", "cannot be used"),
        ("503-SlowDown", "unavailable"),
    ] {
        let error = archive.read(key, None).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert!(archive.create(key, "x".into()).await.is_err(), "{key}");
    }
    assert_eq!(archive.create("412-PreconditionFailed", "x".into()).await, Ok(false));
}

/// Its uploads share a link, and it shows no progress, like a proxy that buffers whole requests.
#[derive(Default)]
struct Link {
    bytes_per_second: AtomicUsize,
    /// Each running upload holds a clone.
    users: Arc<()>,
    users_max: AtomicUsize,
    sent: AtomicUsize,
    /// Each bit says whether one of the next calls fails.
    failures: AtomicUsize,
    keys: Mutex<std::collections::BTreeSet<String>>,
}

impl Link {
    fn archive() -> (Archive, Arc<Link>) {
        let link = Arc::new(Link { bytes_per_second: 10_000.into(), ..Link::default() });
        (Archive::new(Settings::new(String::new(), link.clone()), None, Tasks::new()), link)
    }

    fn respond<T>(&self, response: T) -> Result<T> {
        let fails = self.failures.swap(self.failures.load(Relaxed) >> 1, Relaxed) & 1 == 1;
        if fails { Err(Error::Unavailable("503".to_owned())) } else { Ok(response) }
    }
}

#[async_trait::async_trait]
impl Store for Link {
    async fn create(&self, key: &str, body: Bytes) -> Result<bool> {
        let user = self.users.clone();
        let mut left = body.len();
        while left > 0 {
            sleep(Duration::from_secs(1)).await;
            let users = Arc::strong_count(&user) - 1;
            let share = left.min(self.bytes_per_second.load(Relaxed) / users);
            self.users_max.fetch_max(users, Relaxed);
            self.sent.fetch_add(share, Relaxed);
            left -= share;
        }
        self.respond(self.keys.lock().insert(key.to_owned()))
    }

    async fn read(&self, _: &str, _: Option<Range<u64>>) -> Result<Bytes> {
        self.respond(MARKER)
    }

    async fn list(&self, _: &str) -> Result<Vec<String>> {
        self.respond(self.keys.lock().iter().cloned().collect())
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.keys.lock().remove(key);
        self.respond(())
    }
}

#[tokio::test(start_paused = true)]
async fn fewer_uploads_run_after_a_timeout_and_all_again_on_a_fast_link() {
    for (shards, bytes) in (4..=16).flat_map(|it| [(it, 70_000), (it, 170_000), (it, 500_000)]) {
        let (archive, link) = Link::archive();
        let body = Bytes::from(vec![0; bytes]);
        let shard = || async {
            for _ in 0..10 {
                while archive.create("key", body.clone()).await.is_err() {
                    let sent = link.sent.load(Relaxed);
                    assert!(sent < 15 * shards * bytes, "{shards} shards, objects of {bytes}");
                }
            }
        };
        join_all((0..shards).map(|_| shard())).await;
        link.bytes_per_second.store(usize::MAX, Relaxed);
        link.users_max.store(0, Relaxed);
        join_all((0..shards).map(|_| shard())).await;
        assert_eq!(link.users_max.load(Relaxed), shards);
    }
}

#[tokio::test(start_paused = true)]
async fn the_probe_survives_any_five_failures_but_not_an_outage() {
    for failures in (0..1024_usize).filter(|it| it.count_ones() <= 5).chain([usize::MAX]) {
        let (archive, link) = Link::archive();
        link.failures.store(failures, Relaxed);
        let is_clean = archive.probe(1).await.is_ok() && link.keys.lock().is_empty();
        assert_eq!(is_clean, failures != usize::MAX, "{failures:b}");
    }
}
