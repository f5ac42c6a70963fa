//! The console of nodes that have the variables of `docker-compose.yml`.

use anyhow::ensure;
use tristream_blackbox::clusters::processes::{Cluster, Options};

use super::Browser;
use super::logs::press;

const HEAL_ALL: &str = "#log-actions [data-action=heal]";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium: .ci/run console"]
async fn commands_and_advice_name_compose_and_the_token_is_kept() -> anyhow::Result<()> {
    let variables = vec![("TRISTREAM_ENABLE_FAULTS", "1")];
    let cluster = Cluster::start(Options { as_compose: true, variables, ..Options::default() });
    let (mut cluster, mut page) = tokio::try_join!(cluster, Browser::start())?;
    page.open(&format!("http://{}/console/#logs", cluster.kinesis("az-a")?)).await?;
    let command = "docker compose run --rm -T shell tristream stream create playground --shards 4";
    page.wait("#create code", &format!("it.textContent == '{command}'")).await?;
    page.click("#create button").await?;

    // A node asks nobody on its own machine for the token, so the test opens the field itself.
    page.wait("#log-body", "it.querySelector('#log-token-field').hidden = false, true").await?;
    page.sees("#log-token-field", "shell tristream fault token").await?;
    let token = std::fs::read_to_string(cluster.data_dir().join("secrets/fault-token"))?;
    page.write("#log-token", token.trim()).await?;
    page.value("document.body.hidden = true, location.reload()").await?;
    let note_token = "(send => fetch = (to, how) =>
        (window.shown ??= how.headers.authorization, send(to, how)))(fetch), true";
    page.wait("#log-body", note_token).await?;
    press(&mut page, "az-c", "slow").await?;
    page.sees("[data-node=az-c] .who", "slow disk").await?;
    assert_eq!(page.value("shown").await?, format!("Bearer {}", token.trim()));

    cluster.kill("az-b").await?;
    page.click(HEAL_ALL).await?;
    page.sees("#log-error", "docker compose start az-b").await?;
    ensure!(page.value("document.body.innerText.includes('os error')").await? == false);
    cluster.restart("az-b")?;
    page.wait("#log-body", "!it.querySelector('#log-error').textContent").await
}
