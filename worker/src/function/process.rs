//! One process of a function, and the Runtime API that it alone uses.
//!
//! Invariant: dropping it kills the process and its children, and so does the death of the worker.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use http::header::{HOST, ORIGIN};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tristream_cli::screen::log::Stream;
use tristream_cli::when;
use tristream_jobs::prefix::{utc, uuid};

use super::output::Relay;
use super::{Failure, Function, PAYLOAD_BYTES_MAX, Program, describe};
use crate::progress::Trouble;

/// How long a process may take to ask for an event.
const READY_TIME: Duration = Duration::from_secs(60);
/// A failure does not replace a younger process, nor one that has spent over a tenth of its life on
/// starting.
const AGE_MIN: Duration = Duration::from_secs(10);
const CONNECTIONS_MAX: usize = 16;
/// The variables of the worker that a function sees.
const INHERITED: [&str; 3] = ["PATH", "LANG", "TZ"];

pub(super) struct Process {
    /// From when on a failure of the function replaces it.
    pub(super) old_from: Instant,
    child: Child,
    _guard: Option<Child>,
    calls: mpsc::Receiver<Call>,
    /// The request for the next event, once the process has sent it.
    next: Option<Next>,
    _server: JoinSet<()>,
    _relays: Vec<Relay>,
}

type Next = oneshot::Sender<Response<Full<Bytes>>>;

/// A request of the process.
enum Call {
    Next(Next),
    /// The ID of an invocation, and its response or its error.
    Result(String, Result<Bytes, Bytes>),
    InitError(Bytes),
}

impl Process {
    /// Returns once the process has asked for its first event.
    pub(super) async fn start(
        function: &Function,
        program: &Program,
        region: &str,
    ) -> anyhow::Result<Process> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .context("cannot listen on loopback")?;
        let address = listener.local_addr()?.to_string();

        let (name, arguments) = program.command.split_first().context("the command is empty")?;
        let directory = std::path::absolute(&program.directory)?;
        let mut command =
            Command::new(if name.contains('/') { directory.join(name) } else { name.into() });
        if program.environment.is_some() {
            let inherited =
                INHERITED.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
            command
                .env_clear()
                .envs(inherited)
                .env("AWS_REGION", region)
                .env("AWS_DEFAULT_REGION", region);
        }

        let began = Instant::now();
        let day = utc(when::now()).format("%Y/%m/%d").to_string();
        let id: u128 = rand::random();
        let defaults = [
            ("AWS_LAMBDA_INITIALIZATION_TYPE", "on-demand".to_owned()),
            ("AWS_LAMBDA_LOG_GROUP_NAME", format!("/aws/lambda/{}", function.name)),
            ("AWS_LAMBDA_LOG_STREAM_NAME", format!("{day}/[$LATEST]{id:032x}")),
            ("LAMBDA_RUNTIME_DIR", directory.display().to_string()),
        ];
        // As in a container image of Lambda, the last argument names the handler.
        let defaults =
            defaults.into_iter().chain(arguments.last().map(|it| ("_HANDLER", it.clone())));
        let is_inherited = |name| program.environment.is_none() && std::env::var_os(name).is_some();
        command.envs(defaults.filter(|it| !is_inherited(it.0)));

        let mut relays = Vec::new();
        let mut relay = |stream| {
            let (relay, pipe) = Relay::open(stream).context("cannot create a pipe")?;
            relays.push(relay);
            anyhow::Ok(pipe)
        };
        if !program.prints_results {
            command.stdout(relay(Stream::Output)?);
        }

        let child = command
            .args(arguments)
            .current_dir(&directory)
            // There is no instance role, and an SDK in the handler must not look for one.
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("AWS_LAMBDA_FUNCTION_NAME", &function.name)
            .env("AWS_LAMBDA_FUNCTION_VERSION", "$LATEST")
            .env("AWS_LAMBDA_FUNCTION_MEMORY_SIZE", "1024")
            .env("LAMBDA_TASK_ROOT", &directory)
            .envs(program.environment.iter().flatten())
            .env("AWS_LAMBDA_RUNTIME_API", &address)
            .stdin(Stdio::null())
            .stderr(relay(Stream::Error)?)
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot run {name} in {}", directory.display()))?;
        let _guard = group(&child).and_then(guard);

        let mut server = JoinSet::new();
        let (sender, calls) = mpsc::channel(1);
        server.spawn(serve(listener, Arc::new(Api { address, calls: sender })));
        let old_from = began;
        let mut process = Process {
            old_from,
            child,
            _guard,
            calls,
            next: None,
            _server: server,
            _relays: relays,
        };

        process.next = Some(process.ready().await?);
        process.old_from += AGE_MIN.max(10 * began.elapsed());
        Ok(process)
    }

    pub(super) fn if_alive(mut self) -> Option<Process> {
        matches!(self.child.try_wait(), Ok(None)).then_some(self)
    }

    /// The response, or the error that the function has reported. After a `Failure` the process is
    /// useless.
    pub(super) async fn invoke(
        &mut self,
        arn: &str,
        event: Bytes,
        time: Duration,
    ) -> Result<Result<Bytes, Bytes>, Failure> {
        let id = uuid(rand::random());
        let unavailable = |error| Failure::Unavailable(Trouble::new("Lambda.NotReady", error));
        loop {
            let next = self.ready().await.map_err(unavailable)?;
            let response = Response::builder()
                .header("content-type", "application/json")
                .header("lambda-runtime-aws-request-id", &id)
                .header("lambda-runtime-deadline-ms", when::now().after(time).0)
                .header("lambda-runtime-invoked-function-arn", arn)
                .body(Full::new(event.clone()));
            // The process may have given up that request, and sent another.
            if next.send(response.map_err(|error| unavailable(error.into()))?).is_ok() {
                break;
            }
        }

        let failed = |code, why: String| Failure::Error(Trouble::new(code, why));
        let result = async {
            loop {
                match self
                    .call()
                    .await
                    .map_err(|error| failed("Lambda.RuntimeExited", error.to_string()))?
                {
                    Call::Result(of, result) if of == id => return Ok(result),
                    Call::Next(next) => self.next = Some(next),
                    _ => {}
                }
            }
        };

        let late = || {
            failed("Lambda.Timeout", format!("the function timed out after {} s", time.as_secs()))
        };
        timeout(time, result).await.unwrap_or_else(|_| Err(late()))
    }

    async fn ready(&mut self) -> anyhow::Result<Next> {
        if let Some(next) = self.next.take() {
            return Ok(next);
        }
        let next = async {
            loop {
                match self.call().await? {
                    Call::Next(next) => return Ok(next),
                    Call::InitError(body) => bail!("{}", describe(&body)),
                    Call::Result(..) => {}
                }
            }
        };
        let why = "the process has not asked AWS_LAMBDA_RUNTIME_API for an event within a minute";
        timeout(READY_TIME, next).await.ok().context(why)?
    }

    async fn call(&mut self) -> anyhow::Result<Call> {
        tokio::select! {
            biased;
            Some(call) = self.calls.recv() => Ok(call),
            status = self.child.wait() => bail!("the process has exited ({})", status?),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(group) = group(&self.child) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// The group that a process leads. Once the process has been waited for, its ID may belong to
/// another.
fn group(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.try_into().ok()?)
}

/// Starts a shell in the group, which kills the group when its pipe from the worker closes. Without
/// one, the handler still runs.
fn guard(group: Pid) -> Option<Child> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", "read line; kill -s KILL 0"]).process_group(group.as_raw_nonzero().get());
    shell.env_clear().stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()
}

struct Api {
    address: String,
    calls: mpsc::Sender<Call>,
}

async fn serve(listener: TcpListener, api: Arc<Api>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        if connections.len() < CONNECTIONS_MAX && stream.set_nodelay(true).is_ok() {
            let api = api.clone();
            let service = service_fn(move |request| {
                let api = api.clone();
                async move { Ok::<_, Infallible>(api.respond(request).await.unwrap_or_else(status)) }
            });
            let builder = hyper::server::conn::http1::Builder::new();
            connections.spawn(builder.serve_connection(TokioIo::new(stream), service));
        }
    }
}

impl Api {
    async fn respond(
        &self,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, StatusCode> {
        let (parts, body) = request.into_parts();
        // Web pages can reach loopback too.
        let is_from_page =
            parts.headers.contains_key(ORIGIN) || parts.headers.contains_key("sec-fetch-site");
        if is_from_page || parts.headers.get(HOST).is_none_or(|host| *host != *self.address) {
            return Err(StatusCode::FORBIDDEN);
        }
        let path = parts.uri.path().strip_prefix("/2018-06-01/runtime/").unwrap_or_default();
        let body =
            Limited::new(body, PAYLOAD_BYTES_MAX).collect().await.map(|body| body.to_bytes());
        let body = body
            .map_err(|_| Bytes::from_static(b"the response is incomplete, or has more than 6 MiB"));
        let (next, event) = oneshot::channel();
        let call = match (parts.method, &path.split('/').collect::<Vec<_>>()[..]) {
            (Method::GET, ["invocation", "next"]) => Call::Next(next),
            (Method::POST, ["invocation", id, "response"]) => Call::Result((*id).to_owned(), body),
            (Method::POST, ["invocation", id, "error"]) => {
                Call::Result((*id).to_owned(), body.and_then(Err))
            }
            (Method::POST, ["init", "error"]) => Call::InitError(body.unwrap_or_else(|why| why)),
            _ => return Err(StatusCode::NOT_FOUND),
        };
        let waits = matches!(call, Call::Next(_));
        self.calls.send(call).await.map_err(|_| StatusCode::GONE)?;
        if waits {
            event.await.map_err(|_| StatusCode::GONE)
        } else {
            Ok(status(StatusCode::ACCEPTED))
        }
    }
}

fn status(status: StatusCode) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::default());
    *response.status_mut() = status;
    response
}
