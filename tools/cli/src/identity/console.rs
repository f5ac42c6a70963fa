//! `tristream console`: prints the link to the web console, which on a secured cluster also logs
//! in.

use std::net::IpAddr;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use serde_json::json;
use tristream_proto::wire::issue_token_request::Purpose;
use tristream_proto::wire::{ClusterStatusResponse, IssueTokenResponse};

use super::{Common, Session};
use crate::{reach, screen};

const HELP: &str = "\
On a secured cluster, open the link within a minute. The session has the permissions of your key.";

/// Arguments of `tristream console`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// URL at which a browser reaches the cluster, such as that of its load balancer. By default,
    /// the address of a node.
    #[arg(long, env = "TRISTREAM_PUBLIC_URL", value_name = "URL")]
    public_url: Option<String>,
    #[command(flatten)]
    common: Common,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let public =
        args.public_url.as_deref().filter(|url| !url.is_empty()).map(public).transpose()?;
    let session = Session::open(args.common)?;
    let status = session.client.cluster_status().await;
    let status = match status {
        Err(error) if error.is_unreachable() => return Err(session.explain(error)),
        other => other,
    };

    let public = match public {
        None if let Ok(status) = &status => endpoint_instead(&session, status).await,
        given => given,
    };

    let link = if session.client.access().is_some() {
        let issued = session.client.issue_token(Purpose::Login, Duration::ZERO).await;
        let issued = issued.map_err(|error| session.explain(error))?;
        let (link, is_private) = match public {
            Some((link, is_private)) => (format!("{link}#login={}", issued.token), is_private),
            None => login(&issued),
        };
        screen::say(if is_private {
            "open this link within a minute; it logs in with your key"
        } else {
            "warning: this link does not use TLS, and a login needs TLS or loopback: forward \
                 its port to localhost, and open the link there within a minute"
        });
        link
    } else {
        let status = status.map_err(|it| session.explain(it))?;
        let node = status.nodes.iter().find(|node| node.alive);
        let node = node.context("no node is alive: see `tristream status`")?;
        public.map_or_else(|| format!("http://{}/console/", node.kinesis), |(link, _)| link)
    };

    session.print(json!({ "url": link }), [link])?;
    Ok(ExitCode::SUCCESS)
}

/// The link at the public endpoint, if this machine reaches no node directly.
async fn endpoint_instead(
    session: &Session,
    status: &ClusterStatusResponse,
) -> Option<(String, bool)> {
    let ports = reach::cluster(&session.client, status).await;
    let port = ports.inspect_err(|error| screen::say(format!("warning: {error}"))).ok()?.pop()?;
    let is_node = status.nodes.iter().any(|node| node.kinesis == port.address);
    if is_node { None } else { public(&format!("http://{}", port.address)).ok() }
}

/// The link that logs in, and whether it uses TLS or loopback.
fn login(
    IssueTokenResponse { token, kinesis, tls_port, .. }: &IssueTokenResponse,
) -> (String, bool) {
    let host = kinesis.rsplit_once(':').map_or(&**kinesis, |(host, _)| host);
    let is_loopback = is_loopback(host);
    if is_loopback || *tls_port == 0 {
        (format!("http://{kinesis}/console/#login={token}"), is_loopback)
    } else {
        (format!("https://{host}:{tls_port}/console/#login={token}"), true)
    }
}

/// The console's link below a public URL, and whether it uses TLS or loopback.
fn public(url: &str) -> anyhow::Result<(String, bool)> {
    let uri = if url.contains(['?', '#']) { None } else { url.parse::<http::Uri>().ok() };
    let uri = uri.filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    let uri = uri.with_context(|| {
        format!(
            "--public-url (TRISTREAM_PUBLIC_URL) must be like http://127.0.0.1:4560, not {url:?}"
        )
    })?;
    let is_private = uri.scheme_str() == Some("https") || uri.host().is_some_and(is_loopback);
    Ok((format!("{}/console/", url.trim_end_matches('/')), is_private))
}

fn is_loopback(host: &str) -> bool {
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_uses_tls_beyond_loopback() {
        for (kinesis, tls_port, origin, is_private) in [
            ("127.0.0.1:1", 2, "http://127.0.0.1:1", true),
            ("[::1]:1", 2, "http://[::1]:1", true),
            ("localhost:1", 0, "http://localhost:1", true),
            ("[fd00::1]:1", 2, "https://[fd00::1]:2", true),
            ("node:1", 0, "http://node:1", false),
        ] {
            let token = "T".to_owned();
            let kinesis = kinesis.to_owned();
            let issued = IssueTokenResponse { token, kinesis, tls_port, ..Default::default() };
            assert_eq!(login(&issued), (format!("{origin}/console/#login=T"), is_private));
        }
    }
}
