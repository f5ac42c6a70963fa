//! An error names its cause, and goes away with it.

use anyhow::ensure;
use tristream_blackbox::clusters::processes::ZONES;

use super::Browser;
use super::endpoint::{Session, faults_of};

const AGREE: &str = "#confirm [name=go]";
const SPLIT: &str = "[data-action=split]";

async fn check_advice_to_heal(page: &mut Browser, output: &str, fault: &str) -> anyhow::Result<()> {
    page.sees(output, "majority").await?;
    let error = page.text(output).await?;
    for words in ["heal the faults", fault, "Nothing was changed"] {
        ensure!(error.contains(words), "{error}");
    }
    ensure!(!error.contains("recover"), "{error}");
    Ok(())
}

async fn wait_until_gone(page: &mut Browser, output: &str) -> anyhow::Result<()> {
    page.wait("body", &format!("!it.querySelector('{output}').textContent")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn the_slow_motions_of_two_pages_do_not_add_up() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:1"], "logs").await?;
    let mut other = session.second_browser("logs").await?;
    for page in [&mut session.page, &mut other] {
        page.sees("#log-words", "has committed").await?;
    }

    tokio::try_join!(session.page.click(SPLIT), other.click(SPLIT))?;
    tokio::try_join!(session.page.click(AGREE), other.click(AGREE))?;
    session.page.sees("#log-puts", "acknowledged").await?;
    for zone in ZONES {
        let faults = faults_of(&session.cluster, zone).await?;
        ensure!(faults.len() <= 1, "{zone} has {faults:?}");
    }

    // One page splits, and the other is told so.
    let note_error =
        "window.told ||= document.querySelector('#log-error').textContent, !it.ariaBusy";
    tokio::try_join!(session.page.wait(SPLIT, note_error), other.wait(SPLIT, note_error))?;
    let mut errors =
        [session.page.value("told").await?, other.value("told").await?].map(|it| it.to_string());
    errors.sort();
    assert_eq!(errors[0], r#""""#);
    ensure!(
        errors[1].contains("busy with another change") || errors[1].contains("is closed"),
        "{errors:?}"
    );

    for page in [&mut session.page, &mut other] {
        page.sees("#log-step", "A reader must finish").await?;
        if errors[1].contains("busy") {
            wait_until_gone(page, "#log-error").await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn without_a_majority_the_advice_is_to_heal() -> anyhow::Result<()> {
    let mut session = Session::start(&["--stream=s:1"], "stream").await?;
    session.page.sees("#shape", "has 1 open shard").await?;
    session.run("fault partition --az az-b,az-c --for 10m").await?;
    session.page.sees("#alert", "puts wait").await?;
    session.page.confirm("#split button").await?;
    check_advice_to_heal(&mut session.page, "#confirm output", "az-b: no message").await?;

    // One node is enough to bring the majority back.
    session.run("fault heal --az az-b").await?;
    wait_until_gone(&mut session.page, "#confirm output").await?;
    session.page.click("#cancel").await?;
    session.run("fault heal").await?;

    session.visit("logs").await?;
    session.page.sees("#log-words", "has committed").await?;
    session.run("fault kill --az az-b,az-c").await?;
    session.page.confirm(SPLIT).await?;
    check_advice_to_heal(&mut session.page, "#log-error", "az-c is dead").await?;
    ensure!(faults_of(&session.cluster, "az-a").await?.is_empty(), "slow motion has begun");
    assert_eq!(session.page.text("#log-puts").await?, "");

    session.page.click("#log-actions [data-action=heal]").await?;
    session.page.sees("#log-words", "has committed").await?;
    wait_until_gone(&mut session.page, "#log-error").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn a_refusal_names_the_limit_and_comes_before_any_put() -> anyhow::Result<()> {
    let mut session = Session::start(&[], "stream").await?;
    session.page.write("#create [name=shards]", "100000").await?;
    session.page.click("#create button").await?;
    session.page.sees("#create output", "10000").await?;
    let error = session.page.text("#create output").await?;
    for words in ["would exceed the limit of 10000 open shards", "Nothing was changed: use fewer"] {
        ensure!(error.contains(words), "{error}");
    }
    session.page.write("#create [name=shards]", "1").await?;
    assert_eq!(session.page.text("#create output").await?, "");

    session.run("stream create s --mode on-demand --wait").await?;
    session.open("logs?stream=s").await?;
    session.page.sees("#log-words", "has committed").await?;
    session.page.confirm(SPLIT).await?;
    session.page.sees("#log-error", "on demand").await?;
    for zone in ZONES {
        ensure!(faults_of(&session.cluster, zone).await?.is_empty(), "slow motion has begun");
    }
    assert_eq!(session.run("tail s --from trim-horizon --no-follow --raw").await?, "");
    Ok(())
}
