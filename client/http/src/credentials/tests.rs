//! Generated profiles, and the renewal of sessions at an STS of the test's own.

use std::path::Path;
use std::sync::atomic::{AtomicU16, Ordering};

use proptest::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

fn environment(file: &Path) -> Environment {
    Environment::new(&|name| (name == "AWS_CONFIG_FILE").then(|| file.into()))
}

fn key(id: &str) -> String {
    format!("aws_access_key_id = {id}\naws_secret_access_key = s\naws_session_token = {id}\n")
}

async fn token_after(seconds: u64, source: &Source) -> Result<String, bool> {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
    source.key().await.map(|it| it.token.unwrap()).map_err(|it| it.is_passing)
}

#[tokio::test]
async fn a_file_is_followed_and_a_broken_one_keeps_the_key() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = |id| format!("\u{feff}[default]\r\n{}", key(id));
    std::fs::write(&file, text("A")).unwrap();
    let source = Source::of(environment(file.path()), Sts::default()).unwrap();
    let utf16 = Vec::from_iter(text("C").encode_utf16().flat_map(u16::to_le_bytes));
    for (bytes, token) in [(vec![], "A"), (text("B").into(), "B"), (vec![0xff], "B"), (utf16, "C")]
    {
        std::fs::write(&file, bytes).unwrap();
        assert_eq!(token_after(1, &source).await.unwrap(), token);
    }
}

#[tokio::test]
async fn a_session_is_renewed_early_and_outlasts_an_outage_of_sts() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let status = AtomicU16::new(200);
    let url = format!("http://{}", listener.local_addr().unwrap());

    let serve = async {
        for call in 1..20 {
            let mut stream = listener.accept().await.unwrap().0;
            let mut request = vec![];
            while !request.ends_with(b"RoleArn=r") {
                assert!(stream.read_buf(&mut request).await.unwrap() > 0);
            }
            let status = status.load(Ordering::Relaxed);
            let mut response = format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n");
            if status == 200 {
                let names = ["AccessKeyId", "SecretAccessKey", "SessionToken"];
                response.extend(names.map(|it| format!("<{it}>{call}</{it}>")));
            }
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    };

    let role = Role { arn: "r".into(), ..Role::default() };
    let source = Source::fixed(Key::new("A".into(), "a".into(), None).unwrap())
        .assuming(role, Sts::at(Some(url), "r", crate::Web::default()));

    let check = async {
        for (seconds, response, expected) in [
            (0, 200, Ok("1")),
            (1_000, 200, Ok("1")),
            (1_000, 200, Ok("2")),
            (2_000, 503, Ok("2")),
            (2_000, 503, Err(true)),
            (1, 403, Err(false)),
            (1, 200, Ok("6")),
            (10, 200, Ok("6")),
        ] {
            status.store(response, Ordering::Relaxed);
            assert_eq!(token_after(seconds, &source).await, expected.map(String::from));
        }
        assert!(source.refused());
        assert_eq!(token_after(0, &source).await.unwrap(), "7");
    };

    tokio::select! { () = serve => panic!("too many calls"), () = check => {} }
}

#[tokio::test(start_paused = true)]
async fn a_valid_session_does_not_wait_for_a_renewal_that_hangs() {
    let key = Key::new("A".into(), "a".into(), None).unwrap();
    let now = Instant::now();
    let sts = Sts::at(Some("http://127.0.0.1:0".into()), "r", crate::Web::default());
    let source = Source::fixed(key.clone()).assuming(Role::default(), sts);
    source.state.lock().session =
        Some(Session { key, issued: now, renewal: now, end: now + RENEWAL });
    let _hanging = source.turn.lock().await;
    assert!(tokio::time::timeout(2 * EARLY_WAIT, source.key()).await.unwrap().is_ok());
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(64)
    })]

    #[test]
    fn a_chain_of_profiles_ends_at_the_first_key_or_is_refused(
        profiles in prop::array::uniform4((0..4_usize, any::<bool>())),
    ) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let names = ["default", "a", "b", "c"];
        let text = names.iter().zip(profiles).map(|(name, (source, has_key))| {
            let source = names[source];
            let key = if has_key { key(name) } else { String::new() };
            format!("[profile {name}]\nrole_arn = {name}\nsource_profile = {source}\n{key}")
        });
        std::fs::write(&file, String::from_iter(text)).unwrap();
        let path = Vec::from_iter(std::iter::successors(Some(0), |at| Some(profiles[*at].0)).take(5));
        let end = (1..5).find(|step| profiles[path[*step]].1);
        let expected = end.map(|end| String::from_iter(path[..=end].iter().rev().map(|at| names[*at])));
        let found = environment(file.path()).recipe().ok().map(|recipe| {
            let Proof::Key(key) = recipe.proof else { panic!("a web identity") };
            String::from_iter(key.token.into_iter().chain(recipe.roles.into_iter().map(|it| it.arn)))
        });
        prop_assert_eq!(found, expected);
    }

    #[test]
    fn an_element_is_read_whole_or_not_at_all(text in "[a-z/+=.]{0,9}", end in 0..30_usize) {
        let xml = format!("<AB>x</AB><A>{text}</A>");
        let expected = (end >= xml.len()).then_some(text);
        prop_assert_eq!(crate::xml::element(&xml[..end.min(xml.len())], "A"), expected);
    }
}
